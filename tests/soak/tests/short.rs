//! A short run of each soak test that needs no special disk. `.ci/long soak` runs longer ones.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::process::Command;
use std::sync::{Mutex, PoisonError};

use cairn_tests::{Run, bins, skipped};
use serde_json::Value;

/// Serialises the soak runs, because each keeps two cores busy.
static SERIAL: Mutex<()> = Mutex::new(());

/// Exit code of `soak` when it cannot run on this machine.
const SKIPPED: i32 = 77;

/// Runs `soak` and returns its report, or `None` if it cannot run on this machine.
#[track_caller]
fn soak(words: &[&str]) -> Option<Value> {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let mut command = Command::new(env!("CARGO_BIN_EXE_soak"));
    command.args(["-o", "json", "--programs"]).arg(bins::folder()).args(words);
    let run = Run::of(&mut command);
    if run.code == SKIPPED {
        skipped(format_args!("{words:?}: {}", run.json()["skipped"]));
        return None;
    }
    assert_eq!(run.code, 0, "{}\n{}", run.stderr, run.text());
    Some(run.json())
}

fn count(report: &Value, what: &str) -> u64 {
    let counts = report["counts"].as_array().unwrap();
    let found = counts.iter().find(|count| count["what"] == what);
    found.map_or(0, |count| count["count"].as_u64().unwrap())
}

/// Asserts that the run exercised the code paths that the simulation does not cover.
#[track_caller]
fn assert_real_paths(report: &Value) {
    for what in ["MiB by O_DIRECT", "patched copies", "  saves acknowledged", "loads of acknowledged versions"] {
        assert!(count(report, what) > 0, "no {what}: {report}");
    }
}

#[test]
fn nothing_acknowledged_is_lost_when_nodes_are_killed() {
    let report = soak(&["kill", "--open", "--kills", "10", "--seconds", "40"]).unwrap();
    assert!(count(&report, "kills") > 0 && count(&report, "MiB by sendfile") > 0, "{report}");
    assert_real_paths(&report);
}

#[test]
fn nothing_acknowledged_is_lost_when_nodes_abort_at_crash_points() {
    // Each run samples different crash points.
    const POINTS: usize = 8;
    let sample = POINTS.to_string();
    let Some(report) = soak(&["crash", "--hits", "1", "--sample", &sample]) else { return };
    let hits = report["counts"].as_array().unwrap().iter();
    let hit = hits.filter(|count| count["what"].as_str().unwrap().starts_with("hits of ") && count["count"] != 0);
    assert_eq!(hit.count(), POINTS, "{report}");
    // A run this short may save too little to cover every IO path. The long runs check that.
    assert!(count(&report, "audits") > 0 && count(&report, "  saves acknowledged") > 0, "{report}");
}

#[test]
fn nothing_acknowledged_is_lost_when_the_power_is_cut() {
    let Some(report) = soak(&["power", "--rounds", "3", "--fs", "ext4", "--seconds", "60"]) else { return };
    assert!(count(&report, "cuts on ext4") > 0, "{report}");
    assert_real_paths(&report);
}

#[test]
fn nothing_acknowledged_is_lost_when_nodes_stall() {
    let report = soak(&["stall", "--rounds", "2", "--seconds", "40"]).unwrap();
    assert!(count(&report, "rounds") > 0, "{report}");
}

#[test]
fn nothing_acknowledged_is_lost_in_a_network_partition() {
    let Some(report) = soak(&["partition", "--rounds", "2", "--seconds", "40"]) else { return };
    assert!(count(&report, "rounds") > 0, "{report}");
}

#[test]
fn application_survives_repeated_node_failures() {
    let report = soak(&["failover", "--rounds", "2", "--lease", "4s"]).unwrap();
    let rounds =
        count(&report, "rounds in which a follower was lost") + count(&report, "rounds in which the leader was lost");
    assert!(rounds == 2 && count(&report, "answers to the client") > 0, "{report}");
}

#[test]
fn audit_interval_of_zero_is_a_usage_error() {
    for kind in ["kill", "crash", "stall"] {
        let run = Run::of(Command::new(env!("CARGO_BIN_EXE_soak")).args([kind, "--audit-every", "0"])).expect(2);
        assert!(run.stderr.contains("invalid value '0' for '--audit-every"), "{kind}: {run:?}");
    }
}
