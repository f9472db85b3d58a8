//! Two forbidden operations are detected: starting a copy of a running node's data directory, and restoring an older
//! data directory.

use std::path::Path;
use std::process::{Command, Stdio};

use cairn_tests::{Cluster, Run, bins, files, ports, tied};

/// Returns a command that starts a node from this data directory.
fn start(folder: &Path) -> Command {
    let mut command = Command::new(bins::cairnd());
    command.arg("start").arg("--config").arg(folder.join("cairnd.toml")).stdin(Stdio::null());
    command
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[test]
fn node_started_from_a_copy_of_a_running_nodes_directory_exits() {
    let mut cluster = Cluster::start(3, 0);
    let (theirs, ours) = (cluster.node("n3"), cluster.scratch().join("copy"));
    cluster.kill("n3");
    copy(&theirs.dir, &ours);
    cluster.revive("n3");
    let mut copied = start(&ours);
    for (what, port) in ["rpc", "data", "http"].into_iter().zip(ports::reserve(3)) {
        copied.args(["--set", &format!("listen.{what}=127.0.0.1:{port}")]);
    }
    let ended = Run::of(&mut copied).expect(1);
    let expected = format!("another process runs as this node, at {}", theirs.endpoint);
    assert!(ended.stderr.contains(&expected), "{}", ended.stderr);
    let nodes = cluster.cairn("n1", ["node", "ls"]).expect(0).json();
    assert!(
        nodes["nodes"].as_array().unwrap().iter().any(|node| node["endpoint"] == theirs.endpoint.as_str()),
        "{nodes}"
    );
}

#[test]
fn restored_older_data_directory_is_detected() {
    let mut cluster = Cluster::start(3, 0);
    let (theirs, older) = (cluster.node("n3").dir, cluster.scratch().join("older"));
    cluster.kill("n3");
    copy(&theirs, &older);
    cluster.revive("n3");
    cluster.until_state("n1", "n3", "up");

    // n3 will lose the entries that it commits with n1 now, and n2 never receives them.
    cluster.kill("n2");
    let file = files::random(&cluster.scratch(), "state", 1000, 5);
    for _ in 0..2 {
        Run::of(cluster.command("n1", ["save", "app/state", "--replicas", "1"]).arg(&file)).expect(0);
    }
    cluster.kill("n1");
    cluster.kill("n3");
    std::fs::remove_dir_all(&theirs).unwrap();
    copy(&older, &theirs);
    let mut restored = start(&theirs);
    restored.stdout(Stdio::null()).stderr(Stdio::null());
    let mut restored = tied::spawn(restored);
    cluster.revive("n2");
    Run::of(cluster.command("n2", ["save", "app/other", "--replicas", "1"]).arg(&file)).expect(0);

    let ended = Run::of(&mut start(&cluster.node("n1").dir)).expect(1);
    restored.kill().unwrap();
    restored.wait().unwrap();
    // In a debug build an assertion in openraft detects it first.
    let detected =
        ["a voter has lost what it had acknowledged", "raft has stopped"].map(|text| ended.stderr.contains(text));
    assert!(detected.contains(&true), "{}", ended.stderr);
}
