//! The commands that `cairnd dev` suggests work for every cluster size.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use cairn_tests::bins;
use cairn_tests::run::Run;
use cairn_tests::wait::until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// A running `cairnd dev`. Dropping it kills the process and its nodes.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a `cairnd dev` command.
fn command(dir: &Path, nodes: &str, storage: &str) -> Command {
    let mut command = Command::new(bins::cairnd());
    command.args(["dev", "--base-port", "0", "--nodes", nodes, "--storage-nodes", storage, "--dir"]).arg(dir);
    command.stdin(Stdio::null());
    command
}

/// Starts a cluster and collects the lines that it prints before `ready`.
fn start_and_read_output(mut command: Command) -> (Dev, Vec<String>) {
    let mut dev = Dev(command.stdout(Stdio::piped()).spawn().unwrap());
    let lines: Vec<String> = BufReader::new(dev.0.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok)
        .take_while(|line| line != "ready")
        .collect();
    (dev, lines)
}

/// Starts a cluster and returns the commands that it suggests.
fn start(command: Command) -> (Dev, Vec<String>) {
    let (dev, lines) = start_and_read_output(command);
    let commands = lines.iter().skip_while(|line| !line.contains("try out")).filter(|line| line.starts_with("  "));
    (dev, commands.map(|line| line.trim().to_owned()).collect())
}

#[test]
fn json_output_matches_the_cluster_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = command(dir.path(), "1", "0");
    command.args(["-o", "json"]);
    let (mut dev, lines) = start_and_read_output(command);
    let written = || std::fs::read_to_string(dir.path().join("cluster.json")).unwrap();
    let [printed, recorded] = [lines.concat(), written()].map(|text| serde_json::from_str::<Value>(&text).unwrap());
    assert_eq!(printed, recorded);
    assert!(printed["nodes"][0]["name"] == "n1" && printed["nodes"][0]["pid"].is_u64(), "{printed}");
    // The pid of a stopped node is cleared, because another process may reuse it.
    kill_process(Pid::from_child(&dev.0), Signal::TERM).unwrap();
    assert!(dev.0.wait().unwrap().success());
    let ended: Value = serde_json::from_str(&written()).unwrap();
    assert!(ended["nodes"][0]["name"] == "n1" && ended["nodes"][0]["pid"].is_null(), "{ended}");
}

#[test]
fn suggested_commands_work() {
    for (nodes, storage) in [("1", "0"), ("1", "1"), ("2", "0"), ("3", "0")] {
        let (dir, here) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(here.path().join("README.md"), "hello").unwrap();
        let (_dev, commands) = start(command(dir.path(), nodes, storage));
        assert!(commands.len() >= 4, "{commands:?}");
        let path = format!("{}:{}", bins::cairn().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("sh");
        shell.arg("-euc").arg(commands.join("\n")).current_dir(here.path()).env("PATH", path);
        Run::of(shell.env_remove("CAIRN_EPOCH")).expect(0);
        assert_eq!(std::fs::read(here.path().join("hello.md")).unwrap(), b"hello", "{nodes} and {storage}");
    }
}

#[test]
fn set_applies_to_all_nodes_and_rejects_per_node_keys() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let dev = |dir: &Path, set: &str| {
        let mut command = command(dir, "2", "0");
        command.args(["--set", set]);
        command
    };
    // By default the first snapshot is taken after 20,000 entries.
    let (_dev, _) = start(dev(dir.path(), "raft.snapshot_every=1"));
    for node in ["n1", "n2"] {
        let snapshot = dir.path().join(node).join("snapshots/state");
        until(&format!("{node} has a snapshot"), || snapshot.exists().then_some(()));
    }
    for (wrong, code, expected) in [
        ("node.name=x", 2, "per-node setting"),
        (" listen.rpc=127.0.0.1:1", 2, "per-node setting"),
        ("repair.rate=1KiB", 78, "repair.rate"),
        ("repair.speed=1", 78, "repair.speed"),
    ] {
        let refused = Run::of(&mut dev(other.path(), wrong)).expect(code);
        assert!(refused.stderr.contains(expected), "{wrong}: {refused:?}");
    }
}
