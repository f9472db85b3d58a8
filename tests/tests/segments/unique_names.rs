//! A name is unique in the cluster, even under concurrent requests on different nodes.

use std::fs;
use std::process::{Child, Stdio};
use std::sync::{Mutex, PoisonError};

use cairn_tests::{Cluster, Run};

const CLIENTS: usize = 100;

/// Serialises these tests to limit the load.
static SERIAL: Mutex<()> = Mutex::new(());

/// One of many clients that try to register the same name.
struct Client {
    number: usize,
    node: String,
    process: Child,
}

impl Client {
    fn start(cluster: &Cluster, number: usize, node: &str, name: &str) -> Self {
        let mut command = Self::command(cluster, number, node, name);
        let process = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Self { number, node: node.into(), process }
    }

    /// Returns the save command, which is identical for the first attempt and for a retry.
    fn command(cluster: &Cluster, number: usize, node: &str, name: &str) -> std::process::Command {
        let file = cluster.scratch().join(format!("client-{number}"));
        fs::write(&file, format!("the state of client {number}")).unwrap();
        let id = format!("{name} by client {number}");
        let words = ["save", "--if-version", "0", "--replicas", "1", "--timeout", "80s", "--request-id", &id, name];
        let mut command = cluster.command(node, words);
        command.arg(file);
        command
    }

    fn end(self) -> (usize, String, Run) {
        (self.number, self.node, self.process.wait_with_output().unwrap().into())
    }
}

/// Asserts that exactly one client got the name and that all others got a conflict.
fn assert_one_winner(cluster: &Cluster, name: &str, ended: Vec<(usize, String, Run)>) {
    assert_eq!(ended.len(), CLIENTS);
    let (won, lost): (Vec<_>, Vec<_>) = ended.into_iter().partition(|(.., run)| run.code == 0);
    for (number, node, run) in lost {
        assert_eq!(run.code, 4, "client {number} on {node}: {} {}", run.text(), run.stderr);
        let error = run.error();
        assert_eq!((&error["code"], &error["retryable"]), (&"conflict".into(), &false.into()), "{error}");
        assert!(error["message"].as_str().unwrap().contains(name), "{error}");
        assert!(!error["hint"].is_null(), "{error}");
    }
    assert_eq!(won.len(), 1, "{won:?}");

    let (number, node, run) = &won[0];
    let saved = run.json();
    let digest = blake3::hash(format!("the state of client {number}").as_bytes()).to_hex().to_string();
    assert_eq!((&saved["version"], &saved["owner"]), (&1.into(), &node.as_str().into()));
    assert_eq!(saved["digest"], digest);
    let shown = cluster.show(node, name);
    assert_eq!((&shown["head"], &shown["owner"]), (&1.into(), &node.as_str().into()));
    assert_eq!((&shown["segment"], &shown["versions"][0]["digest"]), (&saved["segment"], &digest.into()));

    // A retry by the winner, as after a lost reply, returns the same result and not a conflict.
    let again = Run::of(&mut Client::command(cluster, *number, node, name)).expect(0).json();
    for key in ["segment", "version", "epoch", "digest", "owner", "size", "ack", "replicas"] {
        assert_eq!(again[key], saved[key], "{key}");
    }
    let listed = cluster.cairn(node, ["ls", name]).expect(0).json();
    assert_eq!(listed["segments"].as_array().unwrap().len(), 1);
}

#[test]
fn exactly_one_of_a_hundred_racing_clients_gets_the_name() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = Cluster::start(3, 0);
    let nodes = ["n1", "n2", "n3"];
    let start = |number: usize| Client::start(&cluster, number, nodes[number % nodes.len()], "the/only");
    let clients: Vec<_> = (0..CLIENTS).map(start).collect();
    assert_one_winner(&cluster, "the/only", clients.into_iter().map(Client::end).collect());
}

#[test]
fn exactly_one_racing_client_gets_the_name_when_the_leader_dies() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let mut cluster = Cluster::start(3, 1);
    let leader = cluster.leader("n1");
    let nodes: Vec<_> = ["n1", "n2", "n3"].into_iter().filter(|name| *name != leader).collect();
    let start = |number: usize| Client::start(&cluster, number, nodes[number % nodes.len()], "the/only");
    let mut clients: Vec<_> = (0..CLIENTS / 2).map(start).collect();
    cluster.kill(&leader);
    clients.extend((CLIENTS / 2..CLIENTS).map(start));
    let ended: Vec<_> = clients.into_iter().map(Client::end).collect();
    assert_one_winner(&cluster, "the/only", ended);

    // The restarted leader learns the result. The cluster still has the winner's reply after the owner restarts.
    cluster.revive(&leader);
    let shown = cluster.show(&leader, "the/only");
    let owner = shown["owner"].as_str().unwrap().to_owned();
    let refused = Run::of(&mut Client::command(&cluster, CLIENTS, &leader, "the/only")).expect(4).error();
    assert_eq!(refused["code"], "conflict");
    cluster.kill(&owner);
    cluster.revive(&owner);
    let won = |number: &usize| {
        let digest = blake3::hash(format!("the state of client {number}").as_bytes()).to_hex().to_string();
        shown["versions"][0]["digest"] == digest
    };
    let winner = (0..CLIENTS).find(won).unwrap();
    let again = Run::of(&mut Client::command(&cluster, winner, &owner, "the/only")).expect(0).json();
    assert_eq!((&again["version"], &again["segment"]), (&1.into(), &shown["segment"]));
}

#[test]
fn name_is_free_after_a_failed_first_save_and_after_removal() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = Cluster::start(2, 0);
    let file = cluster.scratch().join("file");
    fs::write(&file, "state").unwrap();
    let save = |node: &str, replicas: &str| {
        let mut command = cluster.command(node, ["save", "name", "--if-version", "0", "--replicas", replicas]);
        Run::of(command.arg(&file))
    };
    assert_eq!(save("n1", "2").expect(7).error()["code"], "durability");
    let first = save("n2", "1").expect(0).json();
    save("n1", "1").expect(4);
    cluster.cairn("n1", ["rm", "name", "--yes"]).expect(0);
    let second = save("n1", "1").expect(0).json();
    assert_ne!(first["segment"], second["segment"]);
    assert_eq!((&second["owner"], &second["version"]), (&"n1".into(), &1.into()));
    assert!(second["epoch"].as_u64() > first["epoch"].as_u64(), "an epoch must never be reused");
}
