//! The interface of release 0.1.0, under its paths of that release. Cairn itself does not use it.

pub use cairn_client_files::{source, tree};
pub use cairn_client_protocol::{api, codec, fault, hangup, lease, request_id as request, wire};
pub use cairn_client_requests::connection::retry;
pub use cairn_client_requests::v0_1::{dial, save};
pub use cairn_client_requests::{
    backup, claim, deliver, fetch, load, progress as observe, short as ask, spool, standby, watch,
};
