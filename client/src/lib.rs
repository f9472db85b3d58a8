//! The client library for a Cairn cluster.
//!
//! To save, an application writes a file into the spool of its local node and asks that node to save it. The request
//! carries only the file's name, not its content. A load puts a verified copy into the node's local storage and
//! delivers it to the application. Start with [`dial::Client`].
//!
//! - [`api`]: the public contract: the tarpc service with its requests, replies and errors.
//! - [`wire`]: the opening frames of every connection, and the frames of the data plane. [`introduction`]: the
//!   opening frame added in 0.2.0.
//! - [`codec`]: size-limited encoding of tarpc messages.
//! - [`dial`]: connecting to nodes, with endpoint failover and one shared connection.
//! - [`retry`]: the deadline of a retried request. `backoff`: the delays of every retry loop.
//! - [`ask`]: the short requests, one method each. `growing`: the requests added since 0.2.0.
//! - [`request`]: request ids.
//! - [`spool`], [`source`]: the directory into which local applications write, and the inputs that are placed in it.
//! - [`save`], [`load`], [`fetch`], [`deliver`]: saving and loading versions. [`observe`]: their progress.
//! - `poll`, `blocking`: long-running work on a node and on this machine.
//! - [`claim`], [`lease`]: ownership, and the lease holder's clock.
//! - [`watch`]: following committed changes. [`standby`]: keeping a node's copy up to date with them.
//! - [`backup`]: backing up a cluster's metadata and restoring it into another cluster.
//! - `part`: atomic creation of files and directories. `aside`: backup copies of what they replace.
//! - [`tree`]: packing a directory into a tar stream and unpacking it.
//! - `status`: the file through which a failover agent reports unsaved state to its node.
//! - `database`: recognising SQLite databases. `writers`: detecting files that are open for writing.
//! - [`fault`]: errors from requests and from local files.
//! - [`hangup`]: handling of SIGHUP.

#[doc(hidden)]
pub mod agent;
pub mod api;
#[doc(hidden)]
pub mod aside;
pub mod ask;
#[doc(hidden)]
pub mod backoff;
pub mod backup;
mod blocking;
pub mod claim;
pub mod codec;
#[doc(hidden)]
pub mod database;
pub mod deliver;
pub mod dial;
pub mod fault;
pub mod fetch;
pub mod hangup;
pub mod introduction;
mod json_calls;
pub mod lease;
pub mod load;
pub mod observe;
mod part;
mod poll;
pub mod request;
pub mod retry;
pub mod save;
pub mod source;
pub mod spool;
pub mod standby;
#[doc(hidden)]
pub mod status;
pub mod tree;
pub mod watch;
pub mod wire;
#[doc(hidden)]
pub mod writers;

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
