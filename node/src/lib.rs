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
//! - [`node`]: assembles and starts a node; [`config`]: its configuration; [`identity`]: its cluster, id and
//!   incarnation;
//! - [`mod@env`]: clock, randomness, ids, tasks, network, disk and catalogue, all of which the simulation replaces;
//! - [`mod@core`]: state shared by all parts of a running node; [`stop`]: shutdown and faults;
//! - [`listen`], [`admit`]: incoming connections; [`links`]: connections to other members; [`contact`]: their
//!   reachability;
//! - [`raft`]: consensus; [`data`]: the data plane; [`service`]: request handlers; [`work`]: background loops that
//!   execute plans;
//! - [`planning`]: the planners' view of the replicated state;
//! - [`tier`]: this node's access to global storage;
//! - [`mod@fsck`]: the check of a stopped node's data directory;
//! - [`agents`]: status of the failover agents on this machine;
//! - [`http`]: health and metrics endpoints; [`metrics`]: their counters;
//! - [`jobs`]: work that outlives its request; [`name_locks`]: per-name locks; [`versions`]: sets of versions with work in
//!   progress;
//! - [`storage`]: local storage: free space, creation of copies, and handling of disk errors; [`catalogue`]: the
//!   index of local copies;
//! - [`fetch`]: fetches a version into local storage for a load or a repair; [`errand`]: tasks that the leader
//!   assigns to members.

pub mod admit;
pub mod agents;
pub mod catalogue;
pub mod config;
pub mod contact;
pub mod core;
pub mod data;
pub mod env;
pub mod errand;
pub mod fetch;
pub mod fsck;
pub mod http;
pub mod identity;
pub mod jobs;
pub mod links;
pub mod listen;
pub mod metrics;
pub mod name_locks;
pub mod node;
pub mod planning;
pub mod raft;
pub mod service;
pub mod stop;
pub mod storage;
pub mod tier;
pub mod versions;
pub mod work;
