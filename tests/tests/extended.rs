//! The tests with real processes that are slow or need other people's programs. `.ci/run` runs them, and a plain
//! `cargo test` does not.
//!
//! `cargo test --workspace --test extended programs::` runs one file.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod compat;
mod external;
mod global;
mod manual;
mod reftest;
mod scale;
