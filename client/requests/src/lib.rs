//! The operations of a client, each with its work on local files.
//!
//! - [`connection`]: sends a request to whichever node replies. The other modules add methods to its `Client`;
//! - [`save`]: saves a version; [`spool`]: the directory through which it reaches the local node;
//! - [`commit_log`]: appends patches, which the nodes later turn into versions;
//! - [`load`]: loads a version; [`fetch`]: reads it from a node's data plane; [`deliver`]: writes it to the caller's
//!   output; [`progress`]: reports on saves and loads;
//! - [`claim`]: ownership; [`orders`]: rules, moves and rollbacks; [`given`]: a rollback to files;
//!   `apps`: the status of applications;
//! - [`watch`]: follows committed changes; [`standby`]: keeps a node's copy up to date with them;
//! - [`history`]: takes, reads and releases a history in global storage;
//! - [`backup`]: backs up a cluster's metadata, and restores it; `keys`: manages keys;
//! - [`short`]: the remaining requests, one method each; [`v0_1`]: the methods of release 0.1.0.

mod apps;
pub mod backup;
pub mod claim;
pub mod commit_log;
pub mod connection;
pub mod deliver;
pub mod fetch;
pub mod given;
pub mod history;
pub(crate) mod keys;
pub mod load;
pub mod orders;
pub mod progress;
pub mod save;
pub mod short;
pub mod spool;
pub mod standby;
pub mod v0_1;
pub mod watch;
