//! A process outside the command writes the state, as a container does. The test plays that process.

use std::fs::{self, File};

use cairn_tests::agent::{Agent, words};
use cairn_tests::lines::{assert_refused, cairn};
use cairn_tests::{Shared, mounts};
use rustix::process::Signal;

static CLUSTER: Shared = Shared::new(2, 0);

fn keeps_the_name_while_a_file_is_open(capture: &str) {
    let cluster = CLUSTER.get();
    let state = |node: &str| cluster.scratch().join(format!("{capture}-on-{node}/"));
    let flags = ["--standby", "--replicas", "1", "--lease", "5m", "--capture", capture];
    let start = |node| Agent::start(cluster.command(node, words(capture, &state(node), &flags, "exec sleep 1000")));
    let open = || File::options().write(true).open(state("n1").join("data")).unwrap();
    fs::create_dir(state("n1")).unwrap();
    fs::write(state("n1").join("data"), "1").unwrap();
    let mut owner = start("n1");
    owner.until("started");
    let mut standby = start("n2");
    standby.until("standing_by");

    let file = open();
    let moved = cairn(&cluster, "n1", &format!("move {capture} --to n2"));
    assert_refused(moved, 4, &format!("process {} ", std::process::id()));
    assert_eq!(owner.count("started"), 1);
    drop(file);
    owner.until("started");

    let _file = open();
    owner.signal(Signal::TERM);
    assert_refused(owner.end(), 1, "open for writing");
    assert_eq!(cairn(&cluster, "n1", &format!("show {capture}")).json()["owner"], "n1");
}

#[test]
fn open_file_fails_a_move_and_a_stop() {
    keeps_the_name_while_a_file_is_open("auto");
}

#[test]
fn open_file_on_a_closed_mount_fails_a_move_and_a_stop() {
    if mounts::can_use_fuse() {
        keeps_the_name_while_a_file_is_open("mount");
    }
}
