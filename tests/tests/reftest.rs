//! The reference test: random file operations run under the real agent, and on a plain directory beside its state.
//!
//! Each operation must have the same result in both. Whenever the agent reports that a version matches the state, an
//! fsync returns under `--sync`, or the agent exits with 0, the loaded version must equal the plain directory.
//!
//! ```text
//! operation ──► the program, or an outsider ──► the state ──► the agent ──► the loaded version
//!     └───────► its twin ─────────────────────► the reference ◄── compared ──────┘
//! ```
//!
//! `trial` runs one seed in one mode. `operation` chooses the operations, `actor` executes them, and `tree` compares
//! directories. `disk` has the file systems, and `launcher` starts the agent as a child or as a systemd unit.
//!
//! A seed repeats the operations, but not the instants at which the agent saves between them.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the test prints its seeds, and the steps of a failure"
)]

mod actor;
mod disk;
mod launcher;
mod operation;
mod tree;
mod trial;

use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

use cairn_tests::{Run, Shared, bins, mounts};

use disk::Kind;
use launcher::{Launcher, MODES, Mode};

/// The first seed. By default each file system and mode has a fixed seed of its own.
const SEED_VARIABLE: &str = "CAIRN_TEST_SEED";
/// The time for which each test goes on with further seeds.
const SECONDS_VARIABLE: &str = "CAIRN_TEST_SECONDS";
/// The name of the only mode to run.
const MODE_VARIABLE: &str = "CAIRN_TEST_MODE";
/// Set by `reftest/machines.sh` on the machine that has the package.
const INSTALLED_VARIABLE: &str = "CAIRN_TEST_INSTALLED";
/// The distance between the first seeds of two modes, so that they try different operations.
const SEEDS_APART: u64 = 1_000_001;

static CLUSTER: Shared = Shared::new(1, 1);

#[test]
fn on_ext4() {
    run_as_child(Kind::Ext4);
}

#[test]
fn on_xfs() {
    run_as_child(Kind::Xfs);
}

#[test]
fn on_btrfs() {
    run_as_child(Kind::Btrfs);
}

#[test]
fn on_tmpfs() {
    run_as_child(Kind::Tmpfs);
}

#[test]
fn on_overlayfs_of_one_file_system() {
    run_as_child(Kind::Overlay);
}

#[test]
fn on_overlayfs_of_two_file_systems() {
    run_as_child(Kind::SplitOverlay);
}

/// Boots two machines with the package, and runs itself on the first.
#[test]
fn under_the_shipped_unit() {
    if env::var_os(INSTALLED_VARIABLE).is_some() {
        return run_modes(Kind::StateDirectory, &Launcher::Unit);
    }
    let dir = tempfile::tempdir().unwrap();
    let states = dir.path().join("states");
    let Some(_disk) = mounts::can_use_fuse().then(|| disk::ext4(&states)).flatten() else { return };
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reftest/machines.sh"));
    script.args([bins::folder(), states, env::current_exe().unwrap()]);
    println!("{}", Run::of(script.args(["--exact", "--nocapture", &test_name()])).expect(0).text());
}

fn run_as_child(kind: Kind) {
    if mounts::can_use_fuse() {
        run_modes(kind, &Launcher::Child(&CLUSTER.alone()));
    }
}

/// Runs the modes side by side, because each mostly waits for its agent.
fn run_modes(kind: Kind, launcher: &Launcher<'_>) {
    let only = env::var(MODE_VARIABLE).ok();
    let is_chosen = |mode: &Mode| only.as_ref().is_none_or(|only| only == mode.name);
    assert!(MODES.iter().any(is_chosen), "{MODE_VARIABLE} must be one of {:?}", MODES.map(|mode| mode.name));
    thread::scope(|scope| {
        for (mode, fixed_seed) in MODES.into_iter().zip(kind as u64 * 100..).filter(|(mode, _)| is_chosen(mode)) {
            let offset = if only.is_some() { 0 } else { fixed_seed * SEEDS_APART };
            let first = number(SEED_VARIABLE).map_or(fixed_seed, |seed| seed + offset);
            let run = move || run_seeds(kind, mode, launcher, first);
            thread::Builder::new().name(test_name()).spawn_scoped(scope, run).unwrap();
        }
    });
}

fn run_seeds(kind: Kind, mode: Mode, launcher: &Launcher<'_>, first: u64) {
    let end = Instant::now() + Duration::from_secs(number(SECONDS_VARIABLE).unwrap_or(0));
    let mut versions = 0;
    for seed in first.. {
        let replay = format!(
            "{SEED_VARIABLE}={seed} {MODE_VARIABLE}={} cargo test-all --test extended {}",
            mode.name,
            test_name()
        );
        let Some(compared) = trial::run(kind, mode, launcher, seed, replay) else { return };
        versions += compared;
        if Instant::now() >= end {
            return println!("{kind:?}, {}: seeds {first}..={seed}, {versions} equal versions", mode.name);
        }
    }
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

fn test_name() -> String {
    thread::current().name().unwrap().to_owned()
}
