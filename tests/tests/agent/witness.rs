//! Two nodes that hold copies, and a witness.

use std::fs;

use cairn_tests::Cluster;
use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;

/// Starts n1 and n2, and the witness s1.
pub(super) fn cluster() -> Cluster {
    let mut cluster = Cluster::start(2, 1);
    cluster.kill("s1");
    cluster.set_env(vec![("CAIRN_NODE_ROLE".into(), "witness".into())]);
    cluster.revive("s1");
    cluster.set_env(Vec::new());
    until("s1 is a witness", || {
        cluster.cairn("n1", ["node", "ls"]).text().contains(r#""witness": true"#).then_some(())
    });
    cluster
}

#[test]
fn default_save_is_complete_with_one_replica_and_fails_without_it() {
    let cluster = cluster();
    let file = cluster.scratch().join("empty");
    fs::write(&file, "").unwrap();
    let save = || cluster.cairn("n1", ["--timeout", "10s", "save", "a", file.to_str().unwrap()]);
    assert_eq!(save().expect(0).json()["under_replicated"], false);
    until("the cluster is healthy", || (cluster.cairn("n1", ["cluster", "health"]).code == 0).then_some(()));
    assert!(cluster.holders("n1", "a").iter().all(|(node, _)| node != "s1"));
    cluster.kill("n2");
    cluster.until_state("n1", "n2", "down");
    save().expect(7);
}

#[test]
fn storage_node_without_capacity_is_no_witness() {
    let mut cluster = Cluster::start(1, 1);
    cluster.kill("s1");
    cluster.set_env(vec![("CAIRN_NODE_CAPACITY".into(), "0".into())]);
    cluster.revive("s1");
    cluster.set_env(Vec::new());
    until("s1 has no capacity", || {
        cluster.cairn("n1", ["node", "ls"]).text().contains(r#""capacity": 0"#).then_some(())
    });
    let file = cluster.scratch().join("state");
    fs::write(&file, "a").unwrap();
    cluster.cairn("n1", ["--timeout", "10s", "save", "a", file.to_str().unwrap()]).expect(7);
}

#[test]
fn standby_waits_for_the_single_copy() {
    let mut cluster = cluster();
    let start = |cluster: &Cluster, node: &str| {
        let flags = ["--standby", "--allow-single-copy", "--on-outage", "freeze", "--every", "200ms"];
        let script = r#"echo "found $(cat "$CAIRN_STATE")"; exec sleep 1d"#;
        Agent::start(cluster.command(node, words("app", &cluster.scratch().join(node), &flags, script)))
    };
    let draft = cluster.scratch().join("draft");
    let write = |text| fs::write(&draft, text).and_then(|()| fs::rename(&draft, draft.with_file_name("n1"))).unwrap();
    write("old");
    let mut owner = start(&cluster, "n1");
    owner.until("saved");
    cluster.kill("n2");
    write("new");
    owner.until("saved");
    until("health reports it", || {
        cluster.cairn("n1", ["cluster", "health"]).text().contains("single copy").then_some(())
    });

    owner.kill();
    cluster.kill("n1");
    cluster.revive("n2");
    until("the lease expires", || cluster.show("n2", "app")["lease"].is_null().then_some(()));
    let mut standby = start(&cluster, "n2");
    standby.until("waiting");
    assert_eq!(standby.count("started"), 0);
    cluster.revive("n1");
    assert_eq!(standby.until_output("found "), "new");
}
