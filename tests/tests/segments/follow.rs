//! `cairn follow` keeps a node's copy, and optionally a path, at the newest version.

use std::fs;

use cairn_tests::follower::Follower;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, run};
use serde_json::{Value, json};

#[test]
fn follower_brings_new_versions_to_its_node_and_path() {
    let cluster = Cluster::start(4, 0);
    let out = cluster.scratch().join("copy");
    let follow = |node: &str| {
        let mut command = cluster.command(node, ["follow", "app/state", "--out"]);
        command.arg(&out);
        Follower::start(command)
    };
    // The name does not exist yet.
    let follower = follow("n4");
    let save = |number: u64| {
        let file = files::random(&cluster.scratch(), "state", 1000 + number, number);
        let mut command = cluster.command("n1", ["save", "app/state", "--replicas", "1", "--keep", "1"]);
        Run::of(command.arg(&file)).expect(0).json()
    };
    let first = save(1);
    let line = follower.until(1);
    let path = out.to_str().unwrap();
    let wanted = json!([first["name"], 1, 1, 1, 1, 1, "n1", "n4", path]);
    let keys = ["name", "version", "epoch", "head", "received", "applied", "owner", "node", "path"];
    assert_eq!(json!(keys.map(|key| line[key].clone())), wanted);
    assert_eq!(files::digest(&out), first["digest"].as_str().unwrap());

    // The bytes are transferred only once: a later load on that node uses the local copy.
    for number in 2..=6 {
        save(number);
    }
    follower.until(6);
    let loaded = cluster.cairn("n4", ["load", "app/state"]).expect(0).json();
    assert_eq!(loaded["sources"], json!([{"node": "n4", "bytes": 1006}]));
    // The follower's copies of removed versions are deleted too.
    until("old copies are collected", || (cluster.copies("n4").len() == 1).then_some(()));

    // A name that is registered again starts at version 1.
    cluster.cairn("n2", ["rm", "app/state", "--yes"]).expect(0);
    let recreated = save(9);
    let line = follower.next();
    assert_eq!((&line["version"], &line["epoch"]), (&json!(1), &recreated["epoch"]));
    assert_eq!(files::digest(&out), recreated["digest"].as_str().unwrap());
}

#[test]
fn follower_continues_after_the_leader_is_killed() {
    let cluster = Cluster::start(4, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    let leader = cluster.leader("n1");
    let others: Vec<String> =
        ["n1", "n2", "n3", "n4"].map(str::to_owned).into_iter().filter(|n| *n != leader).collect();
    let save = || Run::of(cluster.command(&others[0], ["save", "app/state", "--replicas", "1"]).arg(&file)).expect(0);
    save();
    let follower = Follower::start(cluster.command(&others[1], ["follow", "app/state"]));
    assert_eq!(follower.until(1)["applied"], Value::Null);
    cluster.kill(&leader);
    save();
    follower.until(2);
}

#[test]
fn follower_replaces_an_existing_file_only_with_force() {
    let cluster = Cluster::start(1, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "0"]).arg(&file)).expect(0);
    let out = cluster.scratch().join("copy");
    fs::write(&out, "precious").unwrap();
    let command = |more: &[&str]| {
        let mut command = cluster.command("n1", ["follow", "app/state", "--out"]);
        command.arg(&out).args(more);
        command
    };
    let error = Run::of(&mut command(&[])).expect(2).error();
    assert!(error["hint"].as_str().unwrap().contains("--force"), "{error}");
    assert_eq!(fs::read(&out).unwrap(), b"precious");
    Follower::start(command(&["--force"])).until(1);
    files::same(&out, &file);
}

#[test]
fn follower_waits_for_its_node() {
    let mut cluster = Cluster::start(3, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "1"]).arg(&file)).expect(0);
    cluster.kill("n3");
    let follower = Follower::start(cluster.command("n3", ["follow", "app/state"]));
    let message = follower.next_stderr_line();
    assert!(message.starts_with("waiting for a reply: "), "{message}");
    cluster.revive("n3");
    follower.until(1);
}

#[test]
fn follower_waits_while_its_path_cannot_be_written() {
    let cluster = Cluster::start(1, 0);
    let save = |seed: u64| {
        let file = files::random(&cluster.scratch(), "state", 1000, seed);
        Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "0"]).arg(&file)).expect(0);
    };
    let folder = cluster.scratch().join("volume");
    let follow = || {
        let mut command = cluster.command("n1", ["follow", "app/state", "--out"]);
        command.arg(folder.join("copy"));
        command
    };
    save(1);
    // An error at start-up is fatal.
    let error = Run::of(&mut follow()).expect(1).error();
    assert_eq!(error["code"], "io", "{error}");

    fs::create_dir(&folder).unwrap();
    let follower = Follower::start(follow());
    follower.until(1);
    let away = cluster.scratch().join("away");
    fs::rename(&folder, &away).unwrap();
    save(2);
    let message = follower.next_stderr_line();
    assert!(message.starts_with("waiting to try again: cannot write to"), "{message}");
    fs::rename(&away, &folder).unwrap();
    assert_eq!(follower.until(2)["applied"], 2);
    files::same(&folder.join("copy"), &cluster.scratch().join("state"));
    assert_eq!(follower.stderr_lines(), [""; 0], "the error must be reported only once");
}

#[test]
fn storage_only_node_refuses_to_follow() {
    let cluster = Cluster::start(1, 1);
    let file = files::random(&cluster.scratch(), "state", 10, 1);
    Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "0"]).arg(&file)).expect(0);
    let error = cluster.cairn("s1", ["follow", "app/state"]).expect(4).error();
    assert!(error["message"].as_str().unwrap().contains("storage-only"), "{error}");
}

#[test]
fn follower_moves_to_another_endpoint_when_its_node_is_lost() {
    let cluster = Cluster::start(3, 1);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    let save = || Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "0"]).arg(&file)).expect(0);
    save();
    // The storage-only node cannot load, so the follower skips it.
    let endpoints = ["n3", "s1", "n2"].map(|node| cluster.node(node).endpoint).join(",");
    let follower = Follower::start(run::cairn(&endpoints, ["follow", "app/state"]));
    assert_eq!(follower.until(1)["node"], "n3");
    cluster.kill("n3");
    assert_eq!(follower.until(1)["node"], "n2");
    save();
    assert_eq!(follower.until(2)["node"], "n2");
}

#[test]
fn follow_and_watch_time_out_when_the_quorum_is_lost() {
    let cluster = Cluster::start(3, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    Run::of(cluster.command("n1", ["save", "app/state"]).arg(&file)).expect(0);
    let followers = [&["follow", "app/state"][..], &["watch", "--from", "1"]].map(|args| {
        let mut command = cluster.command("n1", args);
        command.args(["--timeout", "5s"]);
        let follower = Follower::start(command);
        assert_eq!(follower.next()["name"], "app/state");
        follower
    });
    cluster.kill("n2");
    cluster.kill("n3");
    for follower in followers {
        let report: Value = serde_json::from_str(&follower.next_stderr_line()).unwrap();
        assert_eq!(report["error"]["code"], "unavailable", "{report}");
    }
}

#[test]
fn follower_without_a_time_out_waits_for_a_quorum() {
    let mut cluster = Cluster::start(3, 0);
    let file = files::random(&cluster.scratch(), "state", 1000, 1);
    let save = |cluster: &Cluster| {
        Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "0"]).arg(&file)).expect(0);
    };
    save(&cluster);
    let early = Follower::start(cluster.command("n1", ["follow", "app/state"]));
    early.until(1);
    cluster.kill("n2");
    cluster.kill("n3");
    until("the quorum is lost", || (cluster.cairn("n1", ["ls", "--timeout", "1s"]).code == 5).then_some(()));
    let late = Follower::start(cluster.command("n1", ["follow", "app/state"]));
    let message = late.next_stderr_line();
    assert!(message.starts_with("waiting for a reply: "), "{message}");

    cluster.revive("n2");
    late.until(1);
    save(&cluster);
    early.until(2);
    late.until(2);
}
