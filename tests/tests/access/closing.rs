//! A cluster that release 0.1.0 has created gets keys and is closed while applications save.
//!
//! Without the programs of that release (`CAIRN_RELEASED`) the tests say that they are skipped.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_tests::cluster::gone;
use cairn_tests::savers::{Ending, Saver, until_all_saved};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, prepared, released, run};
use rustix::process::Signal;

use super::user::{User, assert_key_refused};
use super::{DENIED, NO_KEY, assert_denied, operate};

const CONFLICT: i32 = 4;
const NODES: [&str; 4] = ["n1", "n2", "n3", "s1"];

fn stop(cluster: &Cluster, node: &str) {
    let pid = cluster.node(node).pid;
    cluster.signal(node, Signal::TERM);
    until("the node has exited", || gone(pid).then_some(()));
}

/// Upgrades all nodes, and waits until they have their keys.
fn upgrade(cluster: &mut Cluster) {
    for node in NODES {
        stop(cluster, node);
        cluster.revive(node);
    }
    until("the upgrade is finished", || (operate(cluster, "cluster upgrade --now").code == 0).then_some(()));
    until("all nodes have their keys", || {
        let status = operate(cluster, "access status").expect(0).json();
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        nodes.all(|node| node["fingerprint"].is_string() && node["has_cluster_key"] == true).then_some(())
    });
}

/// Closes an upgraded cluster under load, after a first attempt while the node `down` is stopped.
fn close_under_load(down: Option<&str>) {
    let Some((old_cairnd, old_cairn)) = released::V0_1_0.programs() else { return };
    let dir = tempfile::tempdir().unwrap();
    prepared::configure(dir.path(), 3, 1, &[]);
    let mut cluster = Cluster::start_by(&old_cairnd, dir, 3, 1);
    let [n1, n2] = ["n1", "n2"].map(|node| cluster.node(node).endpoint);
    let keyless = User::keyless();
    let old_client = |endpoint: &str, line: &str| {
        Run::of(keyless.equip(&mut run::cairn_by(&old_cairn, endpoint, line.split(' '))))
    };
    old_client(&n1, "save app/old state").expect(0);
    upgrade(&mut cluster);

    let web = User::issued(operate(&cluster, "key new web --on app"));
    old_client(&n2, "ls").expect(0);
    let status = operate(&cluster, "access status").expect(0).json();
    let is_at_n2 = |caller: &serde_json::Value| caller["host"] == "127.0.0.1" && caller["node"] == "n2";
    assert!(status["closed"] == false && status["keyless"].as_array().unwrap().iter().any(is_at_n2), "{status}");
    let unconfirmed = operate(&cluster, "access close").expect(2);
    assert!(unconfirmed.stderr.contains("127.0.0.1 made a request without a key"), "{unconfirmed:?}");

    // One application uses its node's local key, and the other one a key file.
    let local = [Saver::by(&bins::cairn(), &cluster, "n1", "local", 2)];
    let (scratch, ended, saves) = (cluster.scratch(), AtomicBool::new(false), AtomicU64::new(0));
    let pids = |cluster: &Cluster| {
        cluster
            .nodes()
            .into_iter()
            .filter(|node| Some(node.name.as_str()) != down)
            .map(|node| node.pid)
            .collect::<Vec<_>>()
    };
    let before = pids(&cluster);
    std::thread::scope(|scope| {
        let workers = [
            scope.spawn(|| local[0].work(&scratch, &ended)),
            scope.spawn(|| {
                while !ended.load(Ordering::Relaxed) {
                    let saved = web.run(&n2, "save app/web state --replicas 2").expect(0).json();
                    assert_eq!(saved["version"], saves.fetch_add(1, Ordering::Relaxed) + 1, "{saved}");
                }
            }),
        ];
        let _ending = Ending(&ended);
        let until_both_saved = || {
            let before = saves.load(Ordering::Relaxed);
            while saves.load(Ordering::Relaxed) < before + 2 {
                until_all_saved(&local, &workers);
            }
        };
        until_both_saved();
        if let Some(node) = down {
            stop(&cluster, node);
            let refused = operate(&cluster, "access close --yes").expect(CONFLICT);
            assert!(refused.stderr.contains(&format!("node {node} does not reply")), "{refused:?}");
            assert_eq!(operate(&cluster, "access status").expect(0).json()["closed"], false);
            cluster.revive(node);
            cluster.until_state("n1", node, "up");
        }
        let closed = operate(&cluster, "access close --yes").expect(0).json();
        assert!(closed["closed"] == true && closed["outdated_keys"] == 1, "{closed}");
        assert_ne!(closed["cluster_key"], status["cluster_key"], "any host may know the key of the open cluster");
        assert!(closed["nodes"].as_array().unwrap().iter().all(|node| node["has_cluster_key"] == true), "{closed}");
        until_both_saved();
    });
    assert!(pids(&cluster) == before && !before.into_iter().any(gone), "a node has restarted or exited");

    web.run(&n1, "save app/everywhere state --replicas 3").expect(0);
    web.assert_loads(&cluster.node("n3").endpoint, "app/old", &keyless.path("state"));
    web.assert_loads(&cluster.node("n3").endpoint, "app/local", &local[0].file);
    for node in cluster.nodes() {
        let refused = old_client(&node.endpoint, "ls").expect(DENIED);
        assert!(refused.stderr.contains("use cairn 0.2.0 or newer with CAIRN_KEY"), "{refused:?}");
        assert_denied(&keyless.run(&node.endpoint, "ls"), NO_KEY);
        assert_key_refused(&keyless.refusal(&node.data), NO_KEY);
        let mode = || node.dir.join("segments").metadata().unwrap().mode();
        until("other users cannot read the copies", || (mode() & 0o007 == 0).then_some(()));
    }
}

#[test]
fn upgraded_cluster_is_closed_without_a_restart_or_a_failed_save() {
    close_under_load(None);
}

#[test]
fn close_is_refused_while_a_member_is_down() {
    close_under_load(Some("n3"));
}
