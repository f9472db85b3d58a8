//! The whole cluster in one deterministic process: real nodes on simulated machines.
//!
//! ```text
//! main ──a process for each seed──► world::run ──turmoil──► machines n1 n2 n3 …: the real Node::start
//!                                       │                     │ env: clock, rng, net, disk, log, catalogue
//!                                       ├─ oracle after each step     (in memory, of this crate)
//!                                       └─ scenario, as a client of the cluster
//! ```
//!
//! - [`world`]: builds, steps, crashes and restarts machines. Its oracle checks them after each step.
//! - [`cluster`]: a scenario's interface for saves, loads, crashes and partitions. It records acknowledged saves.
//! - [`agent`]: failover agents and their applications, on simulated machines.
//! - [`scenarios`]: fixed scenarios, one per file. [`chaos`]: random runs.
//! - [`history`]: the clients' requests and replies. [`expect`]: the versions that must exist according to the
//!   history. [`chronicle`]: the committed changes.
//! - [`invariants`], [`linear`]: the checks on the history and the chronicle.
//! - The simulated implementations of `cairn_node::env`: [`clock`], [`rng`], [`spawn`], [`net`], [`disk`], [`log`],
//!   [`catalogue`], [`objects`].
//! - [`files`]: the file system beneath the real `Disk` in [`disk`]. It decides what survives a power failure.
//! - [`patches`]: small random changes of a state.
//! - [`trace`]: a hash of all events. The same seed gives the same hash.
//!
//! Each process runs one seed. A seed diverges if it runs twice in one process, because some libraries keep
//! process-wide counters and hash keys.

// The flag belongs to tokio, so Cargo does not know it.
#![expect(unexpected_cfgs, reason = "tokio_unstable is set in .cargo/config.toml")]

#[cfg(not(tokio_unstable))]
compile_error!("turmoil seeds tokio's randomness only under `--cfg tokio_unstable`: see .cargo/config.toml");

pub mod agent;
pub mod catalogue;
pub mod chaos;
pub mod chronicle;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod expect;
pub mod files;
pub mod history;
pub mod invariants;
pub mod linear;
pub mod log;
pub mod net;
pub mod objects;
pub mod patches;
pub mod rng;
pub mod scenarios;
pub mod spawn;
pub mod trace;
pub mod world;
