//! The interface for applications, exported at the crate's root. Its types wrap those of release 0.1.0, which are
//! frozen. They have private fields and non-exhaustive enums, so they can grow.
//!
//! - `client`: the client, with one method for each operation.
//! - `save`, `load`, `claim`: the options and results of these operations.
//! - `patch`: the source of a save that has only the changes.
//! - `segment`: the results of `show` and `list`. `watch`: the stream of changes.
//! - `error`: the error type. `value`: the small types that all of these share.

mod claim;
mod client;
mod error;
mod load;
mod patch;
mod save;
mod segment;
mod value;
mod watch;

pub use claim::{ClaimOptions, Claimed};
pub use client::Client;
pub use error::{Error, ErrorKind};
pub use load::{LoadOptions, Loaded};
pub use patch::Patch;
pub use save::{Ack, Archive, SaveOptions, Saved, Source};
pub use segment::{Segment, SegmentSummary, VersionInfo};
pub use value::{Digest, Epoch, Kind, Version};
pub use watch::{Change, Event, Update, Watch};
