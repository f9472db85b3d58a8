//! One node of a Cairn cluster.
//!
//! ```text
//! application ──spool──► service::save ──plan::place──► raft (Register)
//!                            │                            ▲
//!                            ├──data::push──► data::receive ──disk──► receipt
//!                            └──plan::enough──► raft (Commit) ──► reply
//!
//! application ◄──file── service::load ◄──data::pull── data::serve (best source first, block by block)
//! ```
//!
//! The modules form layers. A module imports only modules that are listed before it.
//!
//! **Foundations**
//! - [`catalogue`]: the index of local copies;
//! - [`mod@env`]: clock, randomness, ids, tasks, network, disk and catalogue, all of which the simulation replaces;
//! - [`identity`]: the node's cluster, id and incarnation; [`limits`]: its limits; [`stop`]: shutdown and faults;
//! - [`keyring`]: the node's secret keys; [`encrypted`]: connections inside TLS; [`shares`]: limits for each caller;
//! - [`metrics`]: counters; [`space`]: free disk space; [`agents`]: status of the failover agents on this machine;
//! - [`jobs`]: work that outlives its request; [`name_locks`]: per-name locks; [`versions`]: sets of versions with
//!   work in progress; [`repair_jobs`]: the leader's running repairs; `pieces`: splits records into frames;
//! - [`planning`]: the planners' view of the replicated state;
//! - [`raft`]: the log, the state machine, and the contract between members; [`admit`]: admission of connections.
//!
//! **Parts**, which own their data and their methods
//! - [`cluster`]: proposals, reads, and connections to other members;
//! - [`gate`]: who is calling, and what it may do;
//! - [`storage`]: local storage: room, creation and verification of copies, and handling of disk errors;
//! - [`tier`]: this node's access to global storage;
//! - [`data`]: the data plane and its permits; [`fetch`]: gets a version into local storage; [`archive`]: gets a
//!   version into global storage;
//! - [`errand`]: tasks that one member runs for another.
//!
//! **The running node**
//! - [`mod@core`]: the parts, assembled;
//! - [`service`]: request handlers; [`work`]: background loops that execute plans;
//! - [`listen`]: incoming connections; [`http`]: health and metrics endpoints;
//! - [`node`]: starts and stops a node; [`config`]: its configuration;
//! - [`mod@fsck`]: the check of a stopped node's data directory.

pub mod admit;
pub mod agents;
pub mod archive;
pub mod catalogue;
pub mod cluster;
pub mod config;
pub mod core;
pub mod data;
pub mod encrypted;
pub mod env;
pub mod errand;
pub mod fetch;
pub mod fsck;
pub mod gate;
pub mod http;
pub mod identity;
pub mod jobs;
pub mod keyring;
pub mod limits;
pub mod listen;
pub mod metrics;
pub mod name_locks;
pub mod node;
mod pieces;
pub mod planning;
pub mod raft;
pub mod repair_jobs;
pub mod service;
pub mod shares;
pub mod space;
pub mod stop;
pub mod storage;
pub mod tier;
pub mod versions;
pub mod work;
