//! Stops, crashes and failed restarts of a command whose files are open: nothing is lost in silence.

use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, bins};
use rustix::process::Signal;
use serde_json::json;

/// Appends to a log that stays open, unless the file `fail` exists beside the state. Prints the lines that it finds.
/// It stops writing once the file `idle` exists.
const LOGGER: &str = r#"
    echo "begins with $(cat "$CAIRN_STATE/log" | wc -l)"
    [ ! -e "$CAIRN_STATE.fail" ] || exit 1
    exec 3>> "$CAIRN_STATE/log"
    trap 'exit 0' TERM
    until [ -e "$CAIRN_STATE.idle" ]; do echo line >&3; sleep 0.05; done
    echo idle
    while :; do sleep 0.05; done
"#;

/// Returns a new state directory with an empty log.
fn directory(cluster: &Cluster, name: &str) -> PathBuf {
    let path = cluster.scratch().join(name);
    fs::create_dir(&path).unwrap();
    fs::write(path.join("log"), "").unwrap();
    path
}

fn start(cluster: &Cluster, node: &str, path: &Path, more: &[&str], script: &str) -> Agent {
    let flags = [&["--every", "200ms", "--replicas", "0", "--pause-max", "1m"], more].concat();
    Agent::start(cluster.command(node, words("app", path, &flags, script)))
}

fn until_cuts(agent: &Agent, cuts: usize) {
    let count = || agent.all().iter().filter(|line| line.to_string().contains("after a pause")).count();
    until("cuts are saved", || (count() >= cuts).then_some(()));
}

/// Returns the number of lines that each run of [`LOGGER`] began with.
fn beginnings(output: &str) -> Vec<usize> {
    output.lines().filter_map(|line| line.strip_prefix("begins with ")?.trim().parse().ok()).collect()
}

#[test]
fn failing_command_keeps_the_state_of_a_stop_and_never_returns_to_the_run_before_a_cut() {
    for (is_lost, is_idle) in [(false, false), (false, true), (true, false)] {
        let cluster = Cluster::start(1, 0);
        let first = directory(&cluster, "first");
        let mut agent = start(&cluster, "n1", &first, &["--lease", "1m"], LOGGER);
        until_cuts(&agent, 3);
        if is_idle {
            // The stop then finds the state of the last cut.
            fs::write(first.with_extension("idle"), "").unwrap();
            agent.until_output("idle");
            let loaded = cluster.scratch().join("loaded");
            until("the last line is saved", || {
                cluster.cairn("n1", ["load", "app", "--force", "--out", loaded.to_str().unwrap()]).expect(0);
                (fs::read(loaded.join("log")).unwrap() == fs::read(first.join("log")).unwrap()).then_some(())
            });
        }
        if is_lost {
            agent.kill();
        } else {
            agent.signal(Signal::TERM);
            agent.end().expect(0);
        }
        let written = fs::read_to_string(first.join("log")).unwrap().lines().count();

        let second = cluster.scratch().join("second");
        fs::write(second.with_extension("fail"), "").unwrap();
        let ended = start(&cluster, "n1", &second, &["--lease", "1m"], LOGGER).end().expect(1);
        let began = beginnings(&ended.text());
        // Version 1, with an empty log, is pinned and would be the last resort.
        let least = if is_lost { 1 } else { written };
        assert!(began.len() == 6 && began.iter().all(|lines| *lines >= least), "{began:?} of {written}");
    }
}

#[test]
fn expiring_lease_stops_the_command_with_its_stop_signal() {
    let cluster = Cluster::start(1, 0);
    let script = r#"trap 'echo "stopped by USR1"; exit 0' USR1; echo ready; while :; do sleep 0.05; done"#;
    let flags = ["--lease", "8s", "--stop-signal", "USR1"];
    let agent = start(&cluster, "n1", &directory(&cluster, "state"), &flags, script);
    agent.until_output("ready");
    cluster.kill("n1");
    assert_eq!(agent.until_output("stopped by "), "USR1");
}

#[test]
fn move_warns_if_the_newest_version_is_a_snapshot_from_before_the_stop() {
    let cluster = Cluster::start(2, 0);
    let flags = ["--standby", "--lease", "1m", "--snapshot", r#"echo memory > "$CAIRN_SNAPSHOT""#];
    let script = r#"trap '[ ! -e "$CAIRN_STATE.flush" ] || echo last > "$CAIRN_STATE"; exit 0' TERM
        echo ready; while :; do sleep 0.05; done"#;
    let paths = ["one", "two"].map(|name| cluster.scratch().join(name));
    fs::write(paths[1].with_extension("flush"), "").unwrap();
    let mut first = start(&cluster, "n1", &paths[0], &flags, script);
    first.until("saved");
    first.until_output("ready");
    let mut second = start(&cluster, "n2", &paths[1], &flags, script);
    second.until("applied");
    let warns = |node| cluster.cairn(node, ["move", "app", "--to", node]).expect(0).stderr.contains("snapshot");
    assert!(warns("n2"));
    second.until_output("ready");
    first.until("standing_by");
    assert!(!warns("n1"), "the command has written its state at its exit");
}

#[test]
fn open_file_beside_a_single_file_state_is_reported() {
    let cluster = Cluster::start(1, 0);
    let script = r#"echo main > "$CAIRN_STATE"; exec 3>> "$CAIRN_STATE.wal"; echo row >&3; exec sleep 1000"#;
    let agent = start(&cluster, "n1", &cluster.scratch().join("db"), &[], script);
    let warning = until("the agent warns", || agent.all().iter().find_map(|line| line.as_str().map(str::to_owned)));
    assert!(warning.contains("db.wal belongs to the state and is not saved: name the directory"), "{warning}");
}

#[test]
fn side_file_that_no_save_has_seen_declines_a_move_and_is_not_replayed_onto_a_newer_version() {
    let cluster = Cluster::start(2, 0);
    let script = r#"echo "in epoch $CAIRN_EPOCH" >> "$CAIRN_STATE"; echo row >> "$CAIRN_STATE.wal"
        echo ready; exec sleep 1000"#;
    let flags = ["--standby", "--every", "1h", "--replicas", "1"];
    let paths = ["one", "two"].map(|name| cluster.scratch().join(name));
    let start = |node, path| Agent::start(cluster.command(node, words("app", path, &flags, script)));
    let first = start("n1", &paths[0]);
    first.until_output("ready");
    let mut second = start("n2", &paths[1]);
    second.until("standing_by");
    let error = cluster.cairn("n1", ["move", "app", "--to", "n2"]).expect(4).error();
    assert!(error["message"].as_str().unwrap().contains("a file beside it"), "{error}");

    until("the command runs again", || (first.output().len() == 2).then_some(()));
    first.signal(Signal::TERM);
    first.end().expect(1);
    second.until_output("ready");
    second.signal(Signal::USR1);
    second.until("saved");
    start("n1", &paths[0]).until("applied");
    assert!(!paths[0].with_extension("wal").exists());
    assert_eq!(fs::read_to_string(paths[0].with_extension("wal.replaced")).unwrap(), "row\nrow\n");
}

#[test]
fn database_without_a_journal_is_not_saved_in_the_middle_of_a_transaction() {
    let cluster = Cluster::start(1, 0);
    let path = cluster.scratch().join("db");
    let database = rusqlite::Connection::open(&path).unwrap();
    database.execute_batch("PRAGMA journal_mode = memory; PRAGMA cache_size = 1; CREATE TABLE t (b)").unwrap();
    let mut agent = start(&cluster, "n1", &path, &["--lease", "1m"], "exec sleep 1000");
    agent.until("started");
    database.execute_batch("BEGIN; INSERT INTO t VALUES (randomblob(500000))").unwrap();
    let failed = ["no cut", "locked"]
        .map(|text| until(text, || agent.all().into_iter().find(|line| line.to_string().contains(text))));
    assert!(failed[0].to_string().contains("has no journal"), "{failed:?}");
    assert_eq!(cluster.show("n1", "app")["head"], 1);
    database.execute_batch("COMMIT").unwrap();
    assert_eq!(agent.until("saved")["version"], 2);
}

#[test]
fn guard_whose_lease_ends_before_the_start_reports_that_and_starts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut agent, guard) = UnixStream::pair().unwrap();
    let boot = json!({ "secs": 0, "nanos": 1 });
    writeln!(agent, "{}", json!({ "until": { "stop": boot, "kill": boot } })).unwrap();
    let args = ["guard", "--lock", "lock", "--", "touch", "ran"];
    Command::new(bins::cairn()).args(args).current_dir(&dir).stdin(OwnedFd::from(guard)).status().unwrap();
    let reports = io::read_to_string(agent).unwrap();
    assert_eq!(reports.lines().next(), Some(r#"{"command":"stopping"}"#));
    assert!(!dir.path().join("ran").exists());
}
