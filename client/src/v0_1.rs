//! The interface of release 0.1.0, under its paths of that release. Cairn itself does not use it.

pub mod dial;
pub mod save;

pub use crate::connection::retry;
pub use crate::files::{source, tree};
pub use crate::protocol::{api, codec, fault, lease, request_id as request, wire};
pub use crate::requests::{
    backup, claim, deliver, fetch, load, progress as observe, short as ask, spool, standby, watch,
};
