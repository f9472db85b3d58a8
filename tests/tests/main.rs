//! Behaviour tests with real processes, one file for each behaviour. They form a single test binary, so they are
//! linked once and tests from different files can run in parallel.
//!
//! `cargo test -p cairn-tests takeover::` runs one file.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod addresses;
mod bad_agents;
mod bad_disk;
mod bad_names;
mod bad_outputs;
mod bad_sources;
mod bad_wire;
mod bench;
mod commands;
mod compatibility;
mod connection_limit;
mod copied_data_dir;
mod crash_all;
mod data_dir;
mod databases;
mod dead_clients;
mod demo;
mod dev;
mod examples;
mod failover;
mod follow;
mod fsck;
mod global;
mod global_damage;
mod global_recovery;
mod hooks;
mod http;
mod in_memory;
mod interrupted;
mod kubernetes;
mod leases;
mod load_elsewhere;
mod manual;
mod manual_setup;
mod members;
mod memory;
mod no_quorum;
mod node_down;
mod ocf;
mod operations;
mod partial_states;
mod pipes;
mod placement;
mod readme;
mod real_input;
mod recipe;
mod recovery;
mod released_data;
mod repair;
mod replaced;
mod replication;
mod request_tracing;
mod rolling;
mod s3;
mod soak;
mod spool;
mod sqlite;
mod state_origin;
mod storage_only;
mod systemd;
mod takeover;
mod ten_nodes;
mod terminal;
mod tidy;
mod trees;
mod unique_names;
mod unsaved;
mod upgrade;
mod verification;
mod versions;
mod watch;
