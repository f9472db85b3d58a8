//! The client library of Cairn, a replicated checkpoint store.
//!
//! An application saves its state under a name, through the node on its own machine. Cairn copies the state to other
//! nodes and replies once the copies are durable. After a failure, the application loads it on any node.
//!
//! ```no_run
#![doc = include_str!("../examples/quickstart.rs")]
//! ```
//!
//! To run this program, start a local cluster with `cairnd dev`, create a file `state.db`, and run
//! `cargo run -p cairn-client --example quickstart`. An application needs these dependencies:
//!
//! ```toml
//! [dependencies]
//! cairn-client = { path = "../cairn/client", default-features = false }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! # Concepts
//!
//! - A *segment* is a named state: a file or a directory tree. A name has at most 255 bytes, and consists of letters,
//!   digits, `.`, `_` and `-`, with `/` between its parts.
//! - Each [save](Client::save) commits an immutable [`Version`]. A [load](Client::load) verifies every byte of it.
//! - Only the node that *owns* a segment can save it. A [claim](Client::claim) changes the owner and raises the
//!   [`Epoch`], which fences the previous owner.
//! - A *lease* keeps other nodes from claiming the name until it expires. Its holder [renews](Client::renew) it.
//!
//! All operations are methods of [`Client`] and fail with an [`Error`]. The example `tour` shows more of them, and
//! `primes` is a whole application that survives the loss of its node.
//!
//! The modules of release 0.1.0, such as `cairn_client::dial`, still work but are hidden from this documentation.

// The modules:
//
// - `facade`: the interface for applications, exported here. It wraps the modules below, which the programs use too.
// - `api`: the contract: the tarpc service with its requests, replies and errors. `codec`: its size-limited encoding.
// - `wire`: the opening frames of every connection, and the frames of the data plane. `introduction`: the opening
//   frame added in 0.2.0.
// - `dial`: connecting to nodes, with endpoint failover and one shared connection.
// - `retry`: the deadline of a retried request. `backoff`: the delays of every retry loop. `request`: request ids.
// - `ask`: the short requests, one method each. `json_calls`: the requests added since 0.2.0.
// - `key`: secret keys and their files. `tls`: the handshake. `access`: the requests that manage keys.
// - `spool`, `source`: the directory into which local applications write, and the inputs that are placed in it.
// - `save`, `load`, `fetch`, `deliver`: saving and loading versions. `observe`: their progress.
// - `poll`, `blocking`: long-running work on a node and on this machine.
// - `claim`, `lease`: ownership, and the lease holder's clock.
// - `watch`: following committed changes. `standby`: keeping a node's copy up to date with them.
// - `agent`: the state machine of the failover agent. `status`: the file in which it reports unsaved state.
// - `steer`: rules, moves and rollbacks. `views`: the JSON documents and tables of `cairn` and of the HTTP port.
// - `backup`: backing up a cluster's metadata and restoring it into another cluster.
// - `part`: atomic creation of files and directories. `aside`: backup copies of what they replace.
// - `temporary`: the names and the removal of temporary files.
// - `tree`: packing a directory into a tar stream and unpacking it. `files`: basic file system operations.
// - `database`: recognising and recovering SQLite files. `writers`: detecting files that are open for writing.
// - `fault`: errors from requests and from local files. `hangup`: handling of SIGHUP.

mod access;
#[doc(hidden)]
pub mod agent;
#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod aside;
#[doc(hidden)]
pub mod ask;
#[doc(hidden)]
pub mod backoff;
#[doc(hidden)]
pub mod backup;
mod blocking;
#[doc(hidden)]
pub mod claim;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod cut;
#[doc(hidden)]
pub mod database;
#[doc(hidden)]
pub mod deliver;
#[doc(hidden)]
pub mod dial;
#[doc(hidden)]
pub mod durable;
mod facade;
#[doc(hidden)]
pub mod fault;
#[doc(hidden)]
pub mod fcntl;
#[doc(hidden)]
pub mod fetch;
mod files;
#[doc(hidden)]
pub mod hangup;
#[doc(hidden)]
pub mod introduction;
mod json_calls;
#[doc(hidden)]
pub mod key;
#[doc(hidden)]
pub mod lease;
#[doc(hidden)]
pub mod load;
#[doc(hidden)]
pub mod observe;
mod part;
mod poll;
#[doc(hidden)]
pub mod request;
#[doc(hidden)]
pub mod retry;
#[doc(hidden)]
pub mod save;
#[doc(hidden)]
pub mod source;
#[doc(hidden)]
pub mod spool;
#[doc(hidden)]
pub mod standby;
#[doc(hidden)]
pub mod status;
#[doc(hidden)]
pub mod steer;
mod temporary;
#[doc(hidden)]
pub mod tls;
#[doc(hidden)]
pub mod tree;
#[doc(hidden)]
pub mod views;
#[doc(hidden)]
pub mod watch;
#[doc(hidden)]
pub mod wire;
#[doc(hidden)]
pub mod writers;

pub use facade::{
    Ack, Archive, Change, ClaimOptions, Claimed, Client, Digest, Epoch, Error, ErrorKind, Event, Kind, LoadOptions,
    Loaded, SaveOptions, Saved, Segment, SegmentSummary, Source, Update, Version, VersionInfo, Watch,
};

/// Version of this build, with its commit if that is known.
#[doc(hidden)]
pub const BUILD: &str = env!("CAIRN_BUILD");
/// Commit of this build. Empty if unknown.
#[doc(hidden)]
pub const COMMIT: &str = env!("CAIRN_BUILD_COMMIT");

/// Compiles the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
pub struct Readme;
