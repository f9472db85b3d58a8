//! The client library of Cairn, a replicated checkpoint store.
//!
//! An application saves its state under a name, through the node on its own machine. Cairn copies the state to other
//! nodes and replies once the copies are durable. After a failure, the application loads it on any node.
//!
//! ```no_run
#![doc = include_str!("../examples/quickstart.rs")]
//! ```
//!
//! To run this program, start a local cluster with `cairnd dev`, create a file `state.db`, and run
//! `cargo run -p cairn-client --example quickstart`. An application needs these dependencies:
//!
//! ```toml
//! [dependencies]
//! cairn-client = { path = "../cairn/client", default-features = false }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! # Concepts
//!
//! - A *segment* is a named state: a file or a directory tree. A name has at most 255 bytes, and consists of letters,
//!   digits, `.`, `_` and `-`, with `/` between its parts.
//! - Each [save](Client::save) commits an immutable [`Version`]. A [load](Client::load) verifies every byte of it.
//! - Only the node that *owns* a segment can save it. A [claim](Client::claim) changes the owner and raises the
//!   [`Epoch`], which fences the previous owner.
//! - A *lease* keeps other nodes from claiming the name until it expires. Its holder [renews](Client::renew) it.
//!
//! All operations are methods of [`Client`] and fail with an [`Error`]. The example `tour` shows more of them, and
//! `primes` is a whole application that survives the loss of its node.
//!
//! The modules of release 0.1.0, such as `cairn_client::dial`, still work but are hidden from this documentation.

// The work is done by the crates below this one, which ARCHITECTURE.md maps.
//
// - `facade`: the interface for applications, exported here.
// - `v0_1`, `v0_2`: the paths under which those releases offered the modules of the crates below.

mod facade;
mod v0_1;
mod v0_2;

pub use facade::{
    Ack, Archive, Change, ClaimOptions, Claimed, Client, Digest, Epoch, Error, ErrorKind, Event, Kind, LoadOptions,
    Loaded, Patch, SaveOptions, Saved, Segment, SegmentSummary, Source, Update, Version, VersionInfo, Watch,
};
#[doc(hidden)]
pub use {v0_1::*, v0_2::*};

/// Version of this build, with its commit if that is known.
#[doc(hidden)]
pub const BUILD: &str = env!("CAIRN_BUILD");
/// Commit of this build. Empty if unknown.
#[doc(hidden)]
pub const COMMIT: &str = env!("CAIRN_BUILD_COMMIT");

/// Compiles the manual's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust.md")]
pub struct Manual;
