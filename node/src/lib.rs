//! One node of a Cairn cluster.
//!
//! ```text
//! application ──spool──► service::save ──plan::place──► raft (Register)
//!                            │                            ▲
//!                            ├──transfer::push──► transfer::receive ──disk──► receipt
//!                            └──plan::enough──► raft (Commit) ──► reply
//!
//! application ◄──file── service::load ◄──transfer::pull── transfer::serve (best source first, block by block)
//! ```
//!
//! The modules form layers. A module imports only modules that are listed before it.
//!
//! **Foundations**
//! - [`mod@env`]: clock, randomness, ids, tasks, network, disk and catalogue, all of which the simulation replaces;
//! - [`support`]: limits, metrics, jobs and shutdown;
//! - [`raft`]: the log, the state machine, and the contract between members.
//!
//! **Parts**, which own their data and their methods
//! - [`cluster`]: this node's identity and keys; proposals, reads, and connections to other members;
//! - [`access`]: admission of connections, and the rights of callers;
//! - [`storage`]: local storage: room, creation and verification of copies, and handling of disk errors;
//! - [`commit_log`]: the logs that make the fsyncs of `--sync` durable;
//! - [`global`]: this node's access to global storage;
//! - [`history`]: writes and imports the histories in global storage;
//! - [`transfer`]: the data plane, which moves versions between nodes and global storage.
//!
//! **The running node**
//! - [`mod@core`]: the parts, assembled;
//! - [`service`]: incoming connections and their requests; [`background`]: loops that execute plans;
//! - [`node`]: starts and stops a node; [`config`]: its configuration;
//! - [`mod@fsck`]: the check of a stopped node's data directory.

pub mod access;
pub mod background;
pub mod cluster;
pub mod commit_log;
pub mod config;
pub mod core;
pub mod env;
pub mod fsck;
pub mod global;
pub mod history;
pub mod node;
pub mod raft;
pub mod service;
pub mod storage;
pub mod support;
pub mod transfer;

/// Version of this build, with its commit if that is known.
pub const BUILD: &str = env!("CAIRN_BUILD");
