//! `cairn rollback --files` makes given files the state.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::Duration;

use cairn_tests::lines::cairn;
use cairn_tests::{Cluster, Run};
use rustix::process::Signal;

use super::safety_pins::{directory, pins, start};

const IDLE: &str = r#"trap 'exit 0' TERM; echo "found $(cat "$CAIRN_STATE/data" 2> /dev/null || echo nothing)"
    while :; do sleep 0.05; done"#;

fn give(cluster: &Cluster, node: &str, path: &Path) -> Run {
    Run::of(cluster.command(node, ["rollback", "app", "--files"]).arg(path))
}

#[test]
fn unmarked_files_of_a_standby_replace_those_of_a_wrong_first_machine() {
    let cluster = Cluster::start(3, 0);
    let (wrong, right) = (directory(&cluster, "wrong", "fresh"), directory(&cluster, "right", "ten years"));
    let mut owner = start(&cluster, "n1", &wrong, &[], IDLE);
    owner.until("started");
    let mut standby = start(&cluster, "n2", &right, &["--standby"], IDLE);
    standby.until("standing_by");

    let done = give(&cluster, "n2", &right).expect(0).json();
    assert!(done["by_agent"] == true && done["from"] == 0, "{done}");
    owner.until_output("found ten years");
    assert_eq!(pins(&cluster), [(done["version"].as_u64().unwrap() - 1, "given_files".into())]);
    cairn(&cluster, "n1", "show app.given-files").expect(3);
    owner.signal(Signal::TERM);
    assert_eq!(standby.until_output("found "), "ten years");
}

#[test]
fn files_of_a_killed_agent_do_not_continue_over_the_given_ones() {
    let cluster = Cluster::start(2, 0);
    let state = directory(&cluster, "state", "old");
    let mut agent = start(&cluster, "n1", &state, &["--lease", "2s"], IDLE);
    agent.until("started");
    agent.kill();
    fs::write(state.join("data"), "unsaved").unwrap();
    cairn_tests::wait::until("the lease ends", || cluster.show("n1", "app")["lease"].is_null().then_some(()));

    assert_eq!(give(&cluster, "n2", &directory(&cluster, "backup", "given")).expect(0).json()["by_agent"], false);
    assert_eq!(start(&cluster, "n1", &state, &[], IDLE).until_output("found "), "given");
    assert_eq!(fs::read_to_string(state.with_extension("replaced").join("data")).unwrap(), "unsaved");
}

#[test]
fn name_without_a_version_takes_a_directory() {
    let cluster = Cluster::start(2, 0);
    let mut agent = start(&cluster, "n1", &cluster.scratch().join("state"), &[], IDLE);
    agent.until("started");
    assert_eq!(give(&cluster, "n2", &directory(&cluster, "backup", "given")).expect(0).json()["version"], 1);
    agent.until_output("found given");
}

#[test]
fn path_that_is_missing_empty_of_the_other_kind_or_being_written_changes_nothing() {
    let cluster = Cluster::start(2, 0);
    let mut agent = start(&cluster, "n1", &directory(&cluster, "state", "old"), &[], IDLE);
    agent.until("started");
    let (empty, busy) = (directory(&cluster, "empty", ""), directory(&cluster, "busy", "half"));
    let file = directory(&cluster, "other", "a file").join("data");
    let _writer = File::options().append(true).open(busy.join("data")).unwrap();
    let cases = [
        (cluster.scratch().join("missing"), 1, "cannot read"),
        (empty, 2, "is empty"),
        (file, 2, "is a file, but app holds a directory"),
        (busy, 2, "open for writing"),
    ];
    for (path, code, cause) in cases {
        let error = give(&cluster, "n1", &path).expect(code).error();
        assert!(error["message"].as_str().unwrap().contains(cause) && error["hint"].is_string(), "{error}");
    }
    let appended = directory(&cluster, "appended", "0");
    let refused = thread::scope(|scope| {
        let giving = scope.spawn(|| give(&cluster, "n1", &appended));
        while !giving.is_finished() {
            File::options().append(true).open(appended.join("data")).unwrap().write_all(b"1").unwrap();
            thread::sleep(Duration::from_millis(200));
        }
        giving.join().unwrap()
    });
    assert!(refused.expect(2).error()["hint"].to_string().contains("stop the process"));
    assert_eq!((cluster.show("n1", "app")["head"].as_u64(), agent.count("started")), (Some(1), 1));
    cairn(&cluster, "n1", "show app.given-files").expect(3);
}
