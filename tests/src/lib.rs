//! Harness for the tests under `tests/`, which use real processes, files and faults.
//!
//! - [`bins`]: the executables, built once;
//! - [`cluster`]: a cluster of `cairnd` processes on free loopback ports, in a temporary directory;
//! - [`prepared`]: clusters with per-node settings; [`ports`]: ports that no other test uses;
//! - [`store`]: global storage in a directory, or on an S3 server with fault injection;
//! - [`bucket`]: a store and a key for the commands with `--to` and `--from`;
//! - [`mounts`]: small and read-only file systems, and files with a bad sector;
//! - [`confined`]: runs a command in namespaces of its own, or under `strace`;
//! - [`account`]: runs a command as an ordinary user;
//! - [`run`]: the exit code and output of a program; [`released`]: the interfaces of the releases;
//! - [`agent`]: the failover agent and its events; [`follower`]: `cairn follow` and its output;
//! - [`peer`]: other people's programs; [`browser`]: a page in Chromium; [`http`]: single requests;
//! - [`line`](mod@line): a slow line to a server, which drops;
//! - [`probe`]: the HTTP port of a node; [`lines`]: commands with their arguments as one line;
//! - [`files`]: realistic input, such as SQLite databases and random files;
//! - [`site`]: a cluster with individually controlled nodes, as soaks need it; [`chance`]: seeded random numbers;
//! - [`shared`]: one cluster for several test functions; [`savers`]: applications that save in a loop;
//! - [`skipped`]: reports tests that cannot run on this machine; [`tied`]: daemons that exit with the test process;
//! - [`terminal`]: runs a command on a terminal; [`killed`]: kills a command at each step;
//! - [`walk`]: runs the commands in a document;
//! - [`wait`]: waits for a condition instead of a fixed time.
//!
//! Helpers panic on failure, because only tests and the `soak` program use this crate.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

// Cargo.toml says why these are dependencies.
use {cairn_client as _, proptest as _};

pub mod account;
pub mod agent;
pub mod bins;
pub mod browser;
pub mod bucket;
pub mod chance;
pub mod cluster;
pub mod confined;
pub mod files;
pub mod follower;
pub mod http;
pub mod images;
pub mod killed;
pub mod line;
pub mod lines;
pub mod mounts;
pub mod peer;
pub mod ports;
pub mod prepared;
pub mod probe;
pub mod released;
pub mod run;
pub mod savers;
pub mod shared;
pub mod site;
pub mod store;
pub mod terminal;
pub mod tied;
pub mod wait;
pub mod walk;

pub use cairn_skip::skipped;
pub use cluster::{Cluster, NodeProcess};
pub use run::Run;
pub use shared::Shared;
