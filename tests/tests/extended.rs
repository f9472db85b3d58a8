//! The tests with real processes that are slow or need other people's programs. A plain `cargo test-all` leaves them out.
//! `.ci/run` runs all that `.ci/parts.sh` does not give to a part of `.ci/long`.
//!
//! `cargo test-all --test extended programs::` runs one file.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod compat;
mod external;
mod global;
mod manual;
mod reftest;
mod scale;
