//! Automatic repair restores the replica count after a node is lost, returns, or finds a corrupt copy.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, prepared};
use serde_json::{Value, json};

/// Returns the nodes with a durable copy of the newest version.
fn durable(cluster: &Cluster, at: &str, name: &str) -> BTreeSet<String> {
    let holders = cluster.holders(at, name).into_iter();
    holders.filter(|(_, state)| state == "durable").map(|(node, _)| node).collect()
}

fn repairs(cluster: &Cluster, at: &str) -> Value {
    cluster.cairn(at, ["cluster", "repairs"]).expect(0).json()
}

fn save(cluster: &Cluster, name: &str, size: u64, seed: u64) -> (PathBuf, String) {
    let file = files::random(&cluster.scratch(), &name.replace('/', "-"), size, seed);
    Run::of(cluster.command("n1", ["save", name]).arg(&file)).expect(0);
    let digest = files::digest(&file);
    (file, digest)
}

#[test]
fn copies_of_a_lost_node_are_re_replicated_and_the_surplus_is_deleted_when_it_returns() {
    let mut cluster = Cluster::start(3, 2);
    // Sizes include an empty file, less than a block, and one large enough for direct IO.
    let saved: Vec<(String, String)> = (0..)
        .zip([0, 1000, (9 << 20) + 5, 70_000])
        .map(|(seed, size)| {
            let name = format!("lost/{seed}");
            let (_, digest) = save(&cluster, &name, size, seed);
            (name, digest)
        })
        .collect();
    // Kill a holder of the large version. The owner stays up to serve the test's requests.
    let lost = durable(&cluster, "n1", "lost/2").into_iter().find(|node| node != "n1").unwrap();
    cluster.kill(&lost);
    let up = |node: &String| *node != lost;
    for (name, digest) in &saved {
        let holders = until("three live nodes hold the version", || {
            let holders: BTreeSet<String> = durable(&cluster, "n1", name).into_iter().filter(up).collect();
            (holders.len() == 3).then_some(holders)
        });
        for holder in holders {
            assert!(cluster.copy_on(&holder, digest).is_some(), "{holder} has no copy of {name}");
        }
        assert_eq!(cluster.show("n1", name)["under_replicated"], false, "{name}");
    }
    until("no repair is pending", || {
        let idle =
            json!({"schema_version": 1, "repairs": [], "versions_lacking": 0, "bytes_lacking": 0, "deferred": false});
        (repairs(&cluster, "n1") == idle).then_some(())
    });

    // The node returns with its old copies.
    cluster.revive(&lost);
    for (name, digest) in &saved {
        let holders = until("exactly three nodes hold the version", || {
            let holders = durable(&cluster, "n1", name);
            (holders.len() == 3 && repairs(&cluster, "n1")["repairs"] == json!([])).then_some(holders)
        });
        assert!(holders.contains("n1"), "the owner's copy must be kept: {holders:?}");
        for node in ["n1", "n2", "n3", "s1", "s2"].map(str::to_owned) {
            until("surplus copies are deleted", || {
                (cluster.copy_on(&node, digest).is_some() == holders.contains(&node)).then_some(())
            });
        }
    }
}

#[test]
fn corrupt_copy_is_replaced_on_the_same_node() {
    let cluster = Cluster::start(3, 1);
    let (file, digest) = save(&cluster, "damaged", 3 << 20, 7);
    let holder = durable(&cluster, "n1", "damaged").into_iter().find(|node| node.starts_with('n') && node != "n1");
    let holder = holder.unwrap_or_else(|| "n1".into());
    let copy = cluster.copy_on(&holder, &digest).unwrap();
    files::flip(&copy, 1 << 20);

    // The load detects the corruption and still delivers the correct bytes.
    let out = cluster.scratch().join("out");
    Run::of(cluster.command(&holder, ["load", "damaged", "--out"]).arg(&out)).expect(0);
    files::same(&file, &out);
    until("all three copies are durable again", || {
        let holders = cluster.holders("n1", "damaged");
        (holders.len() == 3 && holders.iter().all(|(_, state)| state == "durable")).then_some(())
    });
    let new_copy = cluster.copy_on(&holder, &digest);
    assert!(new_copy.is_some_and(|new_copy| new_copy != copy), "{holder} must have a new intact copy");
    let aside = cluster.node(&holder).dir.join("quarantine");
    until("the corrupt copy is deleted from quarantine", || {
        fs::read_dir(&aside).unwrap().next().is_none().then_some(())
    });
}

#[test]
fn repair_without_a_target_is_reported_as_stuck() {
    let cluster = Cluster::start(3, 0);
    save(&cluster, "stuck", 1000, 9);
    cluster.kill("n3");
    let stuck = json!({
        "name": "stuck", "version": 1, "action": "copy", "state": "stuck", "node": null, "size": 1000, "live": 2,
        "wanted": 3, "why": "every node without a copy is down, draining or full",
    });
    let expected = json!({"schema_version": 1, "repairs": [stuck], "versions_lacking": 1, "bytes_lacking": 1000, "deferred": false});
    until("the stuck repair is listed", || (repairs(&cluster, "n1") == expected).then_some(()));
    let mut command = Command::new(bins::cairn());
    let table =
        Run::of(command.args(["--endpoint", &cluster.node("n2").endpoint, "cluster", "repairs"])).expect(0).text();
    assert!(table.contains("2 of 3") && table.contains("1 version has too few live copies"), "{table}");
}

#[test]
fn copies_that_wait_for_repair_after_are_reported_as_deferred() {
    let cluster = prepared::start(3, 0, &["n1", "n2", "n3"].map(|node| (node, "repair.after", "1h")));
    save(&cluster, "deferred", 1000, 9);
    cluster.kill("n3");
    let listed = until("the repair is deferred", || {
        Some(repairs(&cluster, "n1")).filter(|listed| listed["deferred"] == true && listed["bytes_lacking"] == 1000)
    });
    let repair = &listed["repairs"][0];
    assert_eq!((&repair["state"], &repair["node"], &repair["live"]), (&json!("planned"), &Value::Null, &json!(2)));
    let mut command = Command::new(bins::cairn());
    let table =
        Run::of(command.args(["--endpoint", &cluster.node("n1").endpoint, "cluster", "repairs"])).expect(0).text();
    assert!(table.contains("2 of 3") && table.contains("repair.after"), "{table}");
}

/// Kills the owner n1 of a version with three copies. Returns the tables of `show`, `cluster health` and
/// `cluster repairs` once `is_ready` accepts the JSON of the last one.
fn tables_without_owner(after: &str, is_ready: impl Fn(&Value) -> bool) -> [String; 3] {
    let cluster = prepared::start(3, 0, &["n1", "n2", "n3"].map(|node| (node, "repair.after", after)));
    save(&cluster, "app", 1000, 9);
    cluster.kill("n1");
    cluster.until_state("n2", "n1", "down");
    until("the repair is reported", || is_ready(&repairs(&cluster, "n2")).then_some(()));
    let shown = cluster.show("n2", "app");
    assert_eq!((&shown["copies_live"], &shown["under_replicated"]), (&json!(2), &json!(true)), "{shown}");
    assert_eq!(shown["holders_down"], json!(["n1"]), "{shown}");
    let endpoint = cluster.node("n2").endpoint;
    let tables = [["show", "app"], ["cluster", "health"], ["cluster", "repairs"]]
        .map(|words| Run::of(Command::new(bins::cairn()).args(["--endpoint", &endpoint]).args(words)).text());
    let [shown, health, _] = &tables;
    for part in ["n1 (durable, node down)", "n1 (down)", "under-replicated"] {
        assert!(shown.contains(part), "{part} is missing from {shown}");
    }
    assert!(health.contains("under-replicated: version 1 of app"), "{health}");
    tables
}

#[test]
fn show_health_and_repairs_agree_while_the_repair_of_the_owners_copy_is_deferred() {
    let [_, health, repairs] = tables_without_owner("1h", |repairs| repairs["deferred"] == true);
    assert!(health.contains("repair is deferred for repair.after (1h): version 1 of app"), "{health}");
    assert!(repairs.contains("2 of 3") && repairs.contains("repair.after"), "{repairs}");
}

#[test]
fn show_health_and_repairs_agree_once_the_repair_of_the_owners_copy_is_due() {
    let [_, health, repairs] = tables_without_owner("10s", |repairs| repairs["repairs"][0]["state"] == "stuck");
    assert!(repairs.contains("2 of 3") && repairs.contains("1 version has too few live copies"), "{repairs}");
    assert!(!health.contains("deferred") && !repairs.contains("deferred"), "{health}\n{repairs}");
}
