//! Placement of copies: other zones come first, then emptier nodes. Full, draining and down nodes are never chosen.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cairn_client_requests::connection::Client;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, prepared};
use rustix::process::Signal;
use serde_json::Value;

const MIB: u64 = 1 << 20;

fn save(cluster: &Cluster, name: &str, size: u64, replicas: u8) -> Run {
    let file = files::random(
        &cluster.scratch(),
        &name.replace('/', "-"),
        size,
        blake3::hash(name.as_bytes()).as_bytes()[0].into(),
    );
    let mut command = cluster.command("n1", ["save", name, "--replicas", &replicas.to_string()]);
    Run::of(command.arg(file))
}

/// Saves on n1 and returns the nodes that received a replica.
fn placed(cluster: &Cluster, name: &str, size: u64, replicas: u8) -> BTreeSet<String> {
    let saved = save(cluster, name, size, replicas).expect(0).json();
    let nodes = saved["replicas"].as_array().unwrap().iter().map(|r| r["node"].as_str().unwrap().to_owned());
    let nodes: BTreeSet<_> = nodes.collect();
    assert_eq!(nodes.len(), usize::from(replicas), "{saved}");
    assert!(!nodes.contains("n1"), "the owner's copy must not count as a replica");
    nodes
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn node(cluster: &Cluster, name: &str) -> Value {
    let listed = cluster.cairn("n1", ["node", "ls"]).expect(0).json();
    listed["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap().clone()
}

fn drain(cluster: &Cluster, name: &str, draining: bool) {
    let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(30));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(client.drain(&name.parse().unwrap(), draining)).unwrap();
    cluster.until_state("n1", name, if draining { "draining" } else { "up" });
}

#[test]
fn copies_spread_over_zones_and_avoid_full_draining_and_down_nodes() {
    let settings = [
        ("n1", "node.zone", "a"),
        ("n2", "node.zone", "a"),
        ("n3", "node.zone", "b"),
        ("s1", "node.zone", "b"),
        ("s2", "node.zone", "c"),
        ("s2", "node.capacity", "4MiB"),
    ];
    let cluster = prepared::start(3, 2, &settings);
    assert_eq!((&node(&cluster, "s2")["zone"], &node(&cluster, "s2")["capacity"]), (&"c".into(), &(4 * MIB).into()));

    // One replica goes to each zone other than the owner's.
    for count in 0..4 {
        let nodes = placed(&cluster, &format!("zones/{count}"), MIB, 2);
        assert!(nodes.contains("s2") && !nodes.contains("n2"), "{nodes:?}");
    }

    // s2 is now full, so its zone is no longer available.
    let nodes = placed(&cluster, "full", MIB, 2);
    assert!(
        !nodes.contains("s2") && nodes.contains("n2"),
        "expected one node of zone b, then the emptiest node: {nodes:?}"
    );
    let health = cluster.cairn("n1", ["cluster", "health"]).expect(1).json();
    assert!(health["reasons"].to_string().contains("s2 is full"), "{health}");
    assert_eq!(save(&cluster, "too/many", MIB, 4).expect(7).error()["code"], "durability");

    drain(&cluster, "n3", true);
    assert_eq!(placed(&cluster, "draining", MIB, 2), set(&["n2", "s1"]));
    assert_eq!(save(&cluster, "none/left", MIB, 3).expect(7).error()["code"], "durability");
    drain(&cluster, "n3", false);
    assert_eq!(placed(&cluster, "undrained", MIB, 3), set(&["n2", "n3", "s1"]));

    cluster.kill("s1");
    cluster.until_state("n1", "s1", "down");
    assert_eq!(placed(&cluster, "down", MIB, 2), set(&["n2", "n3"]));
    cluster.cairn("n1", ["show", "too/many"]).expect(3);
}

#[test]
fn placement_uses_the_new_zone_of_a_restarted_node() {
    let mut cluster =
        prepared::start(1, 2, &[("n1", "node.zone", "a"), ("s1", "node.zone", "a"), ("s2", "node.zone", "b")]);
    assert_eq!(placed(&cluster, "before", 1000, 1), set(&["s2"]));
    cluster.kill("s1");
    let config = cluster.dir().join("s1/cairnd.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("node.zone = \"a\"", "node.zone = \"c\"")).unwrap();
    cluster.revive("s1");
    until("the cluster knows the new zone", || (node(&cluster, "s1")["zone"] == "c").then_some(()));
    cluster.until_state("n1", "s1", "up");
    // Both nodes are now in other zones than the owner, and s1 is emptier.
    assert_eq!(placed(&cluster, "after", 1000, 1), set(&["s1"]));
}

/// Returns a partial copy (one without a block table) on a node other than the owner, with the name of that node.
fn partial_copy(cluster: &Cluster) -> Option<(String, PathBuf)> {
    fn find(dir: &Path) -> Option<PathBuf> {
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).find_map(|path| {
            match path.is_dir() {
                true => find(&path),
                false => (path.extension().is_some_and(|e| e == "seg") && !path.with_extension("toc").exists())
                    .then_some(path),
            }
        })
    }
    let others = cluster.nodes().into_iter().filter(|node| node.name != "n1");
    others.into_iter().find_map(|node| Some((node.name.clone(), find(&node.dir.join("segments"))?)))
}

/// Suspends a target during a push, and kills it if `for_good` is set. The save must succeed without it.
fn fail_target_during_push(cluster: &mut Cluster, name: &str, for_good: bool) {
    const SIZE: u64 = 256 * MIB;
    let file = files::random(&cluster.scratch(), name, SIZE, 9);
    for attempt in 0..10 {
        let name = format!("{name}/{attempt}");
        let mut command = cluster.command("n1", ["save", &name, "--replicas", "1"]);
        let process =
            command.arg(&file).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (victim, partial) = until("a target is receiving bytes", || {
            let begun = partial_copy(cluster)?;
            cluster.signal(&begun.0, Signal::STOP);
            Some(begun)
        });
        if !partial.exists() || partial.with_extension("toc").exists() {
            // The push finished first. Try again.
            cluster.signal(&victim, Signal::CONT);
            Run::from(process.wait_with_output().unwrap()).expect(0);
            continue;
        }
        if for_good {
            cluster.kill(&victim);
        }
        let saved = Run::from(process.wait_with_output().unwrap()).expect(0).json();
        let replicas = saved["replicas"].as_array().unwrap();
        assert_eq!(replicas.len(), 1, "{saved}");
        assert_ne!(replicas[0]["node"], victim, "{saved}");
        assert_eq!((&saved["version"], &saved["digest"]), (&1.into(), &files::digest(&file).into()));
        let other = replicas[0]["node"].as_str().unwrap();
        assert!(
            cluster.copy_on(other, &files::digest(&file)).is_some(),
            "{other} is listed as a replica but has no copy"
        );
        // The returning node does not become a holder: a partial copy is discarded, and a complete one is orphaned.
        match for_good {
            true => cluster.revive(&victim),
            false => cluster.signal(&victim, Signal::CONT),
        }
        until("no partial copy remains", || {
            (!partial.exists() || partial.with_extension("toc").exists()).then_some(())
        });
        cluster.until_state("n1", &victim, "up");
        let holders = cluster.holders("n1", &name);
        assert!(holders.len() == 2 && holders.iter().all(|(node, _)| *node != victim), "{holders:?}");
        return;
    }
    panic!("the push always finished before the target could be suspended");
}

#[test]
fn target_that_fails_during_a_push_is_replaced_by_another_node() {
    // The node must time out a suspended target well before the client's default time-out.
    let settings = ["n1", "n2", "n3", "s1"].map(|name| (name, "limits.idle", "10s"));
    let mut cluster = prepared::start(3, 1, &settings);
    fail_target_during_push(&mut cluster, "killed", true);
    fail_target_during_push(&mut cluster, "silent", false);
}
