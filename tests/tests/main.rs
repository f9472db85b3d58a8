//! The core tests with real processes: one folder for each subject, and one file for each behaviour. They form a single
//! test binary, so they are linked once and tests from different files can run in parallel.
//!
//! `cargo test-all --test behaviour takeover::` runs one file. The slower tests are in `extended.rs`.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod access;
mod agent;
mod cluster;
mod data;
mod segments;
mod tidy;
