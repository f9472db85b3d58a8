//! A save with default options succeeds while a node is down or full and in a small cluster, and reports the missing copies.

use std::process::Command;

use cairn_tests::mounts::Mount;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, prepared};
use serde_json::Value;

const SIZE: u64 = 2 * files::BLOCK + 9;

fn save(cluster: &Cluster, name: &str, seed: u64, more: &[&str]) -> Run {
    let file = files::random(&cluster.scratch(), "state", SIZE, seed);
    Run::of(cluster.command("n1", ["save", name]).arg(file).args(more))
}

/// Asserts that a save succeeded with only one replica and printed a warning.
fn assert_degraded(run: Run) -> Value {
    let run = run.expect(0);
    assert!(run.stderr.starts_with("warning: ") && run.stderr.contains("node n3 is down"), "{}", run.stderr);
    let saved = run.json();
    assert_eq!((&saved["under_replicated"], &saved["ack"]), (&true.into(), &"one".into()), "{saved}");
    assert_eq!(saved["replicas"][0]["node"], "n2", "{saved}");
    saved
}

#[test]
fn save_succeeds_while_one_of_three_nodes_is_down() {
    let mut cluster = Cluster::start(3, 0);
    assert_eq!(save(&cluster, "app", 1, &[]).expect(0).json()["under_replicated"], false);
    cluster.kill("n3");
    // Save both before and after the leader marks n3 as down.
    assert_degraded(save(&cluster, "app", 2, &[]));
    cluster.until_state("n1", "n3", "down");
    let id = ["--request-id", "nightly"];
    let first = assert_degraded(save(&cluster, "app", 3, &id));
    let shown = cluster.show("n1", "app");
    assert_eq!((&shown["replicas_wanted"], &shown["under_replicated"]), (&2.into(), &true.into()));

    // Explicit options are strict.
    for strict in [["--ack", "all"], ["--replicas", "2"]] {
        assert_eq!(save(&cluster, "app", 4, &strict).expect(7).error()["code"], "durability");
    }
    assert_eq!(cluster.show("n1", "app")["head"], first["version"]);

    // A retry has the same result. Once the node is back, it may also report the repaired copy.
    for is_back in [false, true] {
        if is_back {
            cluster.revive("n3");
            cluster.until_state("n1", "n3", "up");
        }
        let again = save(&cluster, "app", 3, &id).expect(0).json();
        let is_repaired = is_back && again["replicas"].as_array().unwrap().len() == 2;
        assert_eq!(again["under_replicated"], !is_repaired, "{again}");
        assert_eq!(again["ack"], if is_repaired { "all" } else { "one" }, "{again}");
        for key in ["version", "digest"] {
            assert_eq!(again[key], first[key], "{key}: {again}");
        }
    }
    until("the missing copy is repaired", || (cluster.show("n1", "app")["under_replicated"] == false).then_some(()));
}

#[test]
fn standard_input_is_saved_while_a_node_is_down() {
    let cluster = Cluster::start(3, 0);
    cluster.kill("n3");
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    let mut cat = Command::new("cat").arg(&file).stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut save = cluster.command("n1", ["save", "app", "-"]);
    let saved = assert_degraded(save.stdin(cat.stdout.take().unwrap()).output().unwrap().into());
    cat.wait().unwrap();
    assert_eq!(saved["digest"], files::digest(&file));
    assert_eq!(cluster.spooled("n1"), [""; 0]);
}

#[test]
fn default_save_makes_as_many_replicas_as_there_are_other_members() {
    for (nodes, ack) in [(1, "local"), (2, "one")] {
        let cluster = Cluster::start(nodes, 0);
        for strict in [["--ack", "all"], ["--replicas", "2"]] {
            let error = save(&cluster, "app", 1, &strict).expect(7).error();
            assert_eq!((&error["code"], &error["outcome"]), (&"durability".into(), &"none".into()), "{error}");
        }
        cluster.cairn("n1", ["show", "app"]).expect(3);
        let saved = save(&cluster, "app", 1, &[]).expect(0).json();
        assert_eq!((&saved["under_replicated"], &saved["ack"]), (&true.into(), &ack.into()), "{saved}");
        assert_eq!(cluster.holders("n1", "app").len(), nodes as usize);
        assert_eq!(cluster.show("n1", "app")["replicas_wanted"], 2, "a node that joins gets a copy");
    }
}

/// Asserts that a first and a later save do without n3, unless their options are strict.
fn assert_saves_without_n3(cluster: &Cluster) {
    for seed in [1, 2] {
        let saved = save(cluster, "app", seed, &[]).expect(0).json();
        assert_eq!((&saved["under_replicated"], &saved["replicas"][0]["node"]), (&true.into(), &"n2".into()));
    }
    save(cluster, "app", 3, &["--replicas", "2"]).expect(7);
}

#[test]
fn save_succeeds_while_one_of_three_nodes_is_at_its_capacity() {
    assert_saves_without_n3(&prepared::start(3, 0, &[("n3", "node.capacity", "1MiB")]));
}

#[test]
fn save_succeeds_while_one_of_three_nodes_is_read_only() {
    let cluster = Cluster::start(3, 0);
    let copies = cluster.node("n3").dir.join("segments");
    let Some(_mounted) = Mount::read_only(&copies, &copies) else { return };
    assert_saves_without_n3(&cluster);
}
