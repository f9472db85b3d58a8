//! Fuzz targets: every parser of untrusted input, wrapped in a function that takes bytes.
//!
//! `tests/fuzz` runs each target with input from libFuzzer. This crate's tests run each target on the saved inputs in
//! `tests/corpus`. A target panics if the parser panics, or if a parsed value lacks a property that the parser
//! guarantees.
//!
//! - [`frames`]: data plane frames, and the handshake of every connection;
//! - [`calls`]: tarpc messages of clients and members; [`authority`]: a kubelet's requests;
//! - [`toc`]: a copy's block table; [`journal`]: small copies; [`stack`]: patches; [`commit_log`]: its records;
//! - [`snapshot`], [`backup`]: the replicated state; [`log`]: the Raft log on disk;
//! - [`names`]: names and ids; [`config`]: a node's configuration; [`identity`]: its `node.toml`;
//! - [`values`]: sizes, durations, times, addresses, paths and secrets;
//! - [`run_command`]: the command of a container; [`env_file`]: the variables of a Compose project;
//! - [`key`]: key files and tokens; [`keyring`]: a node's secret keys;
//! - [`status`]: the status file of a failover agent; [`fanotify`]: the events below its mount; [`proc`]: other processes;
//! - [`sqlite`]: the rollback journal and the write-ahead log of a database;
//! - [`tier`]: keys, manifests and the marker object in global storage; [`history`]: the patches there;
//! - [`tree`]: unpacking a directory from a tar stream or an image;
//! - `crc`: corrects checksums, so that the fuzzer reaches the code behind them.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a fuzz target reports a failure"
)]

pub mod authority;
pub mod backup;
pub mod calls;
pub mod commit_log;
pub mod config;
mod crc;
pub mod env_file;
pub mod fanotify;
pub mod frames;
pub mod history;
pub mod identity;
pub mod journal;
pub mod key;
pub mod keyring;
pub mod log;
pub mod names;
pub mod proc;
pub mod run_command;
pub mod snapshot;
pub mod sqlite;
pub mod stack;
pub mod status;
pub mod tier;
pub mod toc;
pub mod tree;
pub mod values;

use std::path::PathBuf;

use bincode::Options;
use peak_alloc::PeakAlloc;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

/// Memory limit for one input, in bytes: the longest record, plus the same amount for decoding it.
const MEMORY_BYTES_MAX: usize = 160 << 20;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Name of the target and of its file in `tests/corpus`.
    pub name: &'static str,
    /// Function that parses one input.
    pub run: fn(&[u8]),
    /// Function that returns the named seed inputs.
    pub seeds: fn() -> Vec<(String, Vec<u8>)>,
}

/// All fuzz targets.
pub const TARGETS: [Target; 27] = [
    Target { name: "frames", run: frames::run, seeds: frames::seeds },
    Target { name: "client_calls", run: calls::client, seeds: calls::client_seeds },
    Target { name: "member_calls", run: calls::member, seeds: calls::member_seeds },
    Target { name: "toc", run: toc::run, seeds: toc::seeds },
    Target { name: "journal", run: journal::run, seeds: journal::seeds },
    Target { name: "stack", run: stack::run, seeds: stack::seeds },
    Target { name: "snapshot", run: snapshot::run, seeds: snapshot::seeds },
    Target { name: "backup", run: backup::run, seeds: backup::seeds },
    Target { name: "log_file", run: log::file, seeds: log::file_seeds },
    Target { name: "log_entry", run: log::entry, seeds: log::entry_seeds },
    Target { name: "names", run: names::run, seeds: names::seeds },
    Target { name: "tree", run: tree::run, seeds: tree::seeds },
    Target { name: "config", run: config::run, seeds: config::seeds },
    Target { name: "status", run: status::run, seeds: status::seeds },
    Target { name: "identity", run: identity::run, seeds: identity::seeds },
    Target { name: "tier", run: tier::run, seeds: tier::seeds },
    Target { name: "key", run: key::run, seeds: key::seeds },
    Target { name: "keyring", run: keyring::run, seeds: keyring::seeds },
    Target { name: "sqlite", run: sqlite::run, seeds: sqlite::seeds },
    Target { name: "values", run: values::run, seeds: values::seeds },
    Target { name: "authority", run: authority::run, seeds: authority::seeds },
    Target { name: "fanotify", run: fanotify::run, seeds: fanotify::seeds },
    Target { name: "proc", run: proc::run, seeds: proc::seeds },
    Target { name: "commit_log", run: commit_log::run, seeds: commit_log::seeds },
    Target { name: "run_command", run: run_command::run, seeds: run_command::seeds },
    Target { name: "env_file", run: env_file::run, seeds: env_file::seeds },
    Target { name: "history", run: history::run, seeds: history::seeds },
];

/// Runs the target named `target` under the memory limit. Memory that is allocated but never touched counts too.
pub fn run(target: &str, bytes: &[u8]) {
    let found = TARGETS.iter().find(|known| known.name == target).expect("a target of that name");
    bounded(|| (found.run)(bytes));
}

fn bounded(run: impl FnOnce()) {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    run();
    let used = MEMORY.peak_usage().saturating_sub(before);
    assert!(used < MEMORY_BYTES_MAX, "the input needed {used} bytes of memory, limit {MEMORY_BYTES_MAX}");
}

/// Asserts that a decoded value survives a round trip. The bytes may differ from the original input, because an
/// integer has several encodings.
fn assert_round_trip<T: Serialize + DeserializeOwned, O: Options>(options: impl Fn() -> O, value: &T) {
    let bytes = options().serialize(value).expect("a decoded value encodes");
    let again: T = options().deserialize(&bytes).expect("an encoded value decodes");
    assert!(options().serialize(&again).ok() == Some(bytes), "the value changed in a round trip");
}

/// Returns true for one in `count` inputs. Expensive checks run only on those, to keep the fuzzer fast.
fn one_of(count: u32, bytes: &[u8]) -> bool {
    crc32c::crc32c(bytes).is_multiple_of(count)
}

/// Creates a temporary directory, in memory if possible, because fuzzing creates millions of files in it.
fn scratch() -> TempDir {
    let shared = PathBuf::from("/dev/shm");
    let place = if shared.is_dir() { shared } else { std::env::temp_dir() };
    tempfile::Builder::new().prefix("cairn-parsers-").tempdir_in(place).expect("a temporary directory")
}

fn named(seeds: impl IntoIterator<Item = (&'static str, Vec<u8>)>) -> Vec<(String, Vec<u8>)> {
    seeds.into_iter().map(|(name, bytes)| (name.into(), bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the input needed 1677")]
    fn allocation_above_the_memory_limit_panics() {
        bounded(|| drop(std::hint::black_box(vec![0_u8; MEMORY_BYTES_MAX])));
    }
}
