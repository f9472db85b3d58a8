//! Nodes restart, as in an upgrade, while applications on them save. Saves are delayed, but none fails.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_tests::cluster::gone;
use cairn_tests::savers::{Ending, Saver, until_all_saved};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, prepared, run};
use rustix::process::Signal;
use serde_json::Value;

const EXECUTORS: [&str; 3] = ["n1", "n2", "n3"];

/// Stops a node with SIGTERM and starts it again.
fn restart(cluster: &mut Cluster, node: &str) {
    let pid = cluster.node(node).pid;
    cluster.signal(node, Signal::TERM);
    until("the node has exited", || gone(pid).then_some(()));
    cluster.revive(node);
}

/// Restarts each node once, in `CAIRN_ROLLING_ROUNDS` rounds or else in one. `settle` runs between the restarts.
fn roll(cluster: &mut Cluster, settle: impl Fn()) {
    let rounds: u32 = std::env::var("CAIRN_ROLLING_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    for _ in 0..rounds {
        let leader = cluster.leader("n1");
        // The leader restarts last, so that leadership moves under load.
        let mut order: Vec<String> = cluster.nodes().into_iter().map(|node| node.name).collect();
        order.sort_by_key(|node| *node == leader);
        for node in &order {
            settle();
            let other = EXECUTORS.iter().find(|other| *other != node).unwrap();
            until("the node may be stopped", || {
                (cluster.cairn(other, ["node", "check", node, "--maintenance"]).code == 0).then_some(())
            });
            restart(cluster, node);
        }
    }
    settle();
}

/// Three nodes have no spare one, so each restart also interrupts a push that cannot be replaced.
#[test]
fn a_rolling_restart_fails_no_first_or_later_save_with_default_options() {
    let mut cluster = Cluster::start(3, 0);
    let endpoints = EXECUTORS.map(|node| cluster.node(node).endpoint);
    let file = files::random(&cluster.scratch(), "state", files::BLOCK + 1, 1);
    let (ended, names) = (AtomicBool::new(false), [0; 3].map(AtomicU64::new));
    let work = |index: usize| {
        let all = [&endpoints[index..], &endpoints[..index]].concat().join(",");
        while !ended.load(Ordering::Relaxed) {
            let number = names[index].load(Ordering::Relaxed);
            let name = format!("app/{index}/{number}");
            let upload = (number % 2 == 1).then_some("--upload");
            let save = |at: &str| Run::of(run::cairn(at, ["save", &name]).arg(&file).args(upload)).expect(0).json();
            let first = save(&all);
            let owner = EXECUTORS.iter().position(|node| first["owner"] == *node).unwrap();
            assert_eq!(save(&endpoints[owner])["version"], 2, "each save made one version: {first}");
            let loaded = Run::of(&mut run::cairn(&all, ["load", &name, "--out", "/dev/null"])).expect(0).json();
            assert_eq!((&loaded["version"], &loaded["digest"]), (&2.into(), &first["digest"]));
            Run::of(&mut run::cairn(&all, ["rm", &name, "--yes"])).expect(0);
            names[index].fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let workers = [0, 1, 2].map(|index| scope.spawn(move || work(index)));
        let _ending = Ending(&ended);
        let counts = || names.each_ref().map(|count| count.load(Ordering::Relaxed));
        roll(&mut cluster, || {
            let before = counts();
            until("every application has saved", || {
                assert!(!workers.iter().any(|worker| worker.is_finished()), "a request failed");
                counts().iter().zip(before).all(|(now, before)| *now > before).then_some(())
            });
        });
    });
}

#[test]
fn a_rolling_restart_fails_no_save_and_loses_none() {
    let mut cluster = Cluster::start(3, 2);
    let savers: Vec<Saver> = EXECUTORS.iter().map(|node| Saver::new(&cluster, node, node, 2)).collect();
    let (scratch, ended) = (cluster.scratch(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let workers: Vec<_> = savers.iter().map(|saver| scope.spawn(|| saver.work(&scratch, &ended))).collect();
        let _ending = Ending(&ended);
        roll(&mut cluster, || until_all_saved(&savers, &workers));
    });
    for saver in &savers {
        let shown = cluster.show("n2", &saver.name);
        assert_eq!(shown["head"], saver.saves.load(Ordering::Relaxed), "{shown}");
        assert_eq!((&shown["epoch"], &shown["under_replicated"]), (&Value::from(1), &Value::from(false)), "{shown}");
        let out = cluster.scratch().join("loaded");
        Run::of(cluster.command("n2", ["load", &saver.name, "--force", "--out"]).arg(&out)).expect(0);
        files::same(&out, &saver.file);
    }
}

/// An error that a node's shutdown causes must not be the reply to the retry.
#[test]
fn a_save_interrupted_by_shutdown_completes_after_the_restart() {
    const SAVERS: usize = 12;
    const RESTARTS: usize = 8;
    let mut cluster = Cluster::start(3, 0);
    let leader = cluster.leader("n1");
    // A follower restarts, so the cluster keeps applying its last proposals.
    let node = EXECUTORS.into_iter().find(|node| *node != leader).unwrap();
    let savers: Vec<Saver> = (0..SAVERS).map(|app| Saver::new(&cluster, node, &app.to_string(), 0)).collect();
    let (scratch, ended) = (cluster.scratch(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let workers: Vec<_> = savers.iter().map(|saver| scope.spawn(|| saver.work(&scratch, &ended))).collect();
        let _ending = Ending(&ended);
        for _ in 0..RESTARTS {
            until_all_saved(&savers, &workers);
            restart(&mut cluster, node);
        }
        until_all_saved(&savers, &workers);
    });
}

/// The client retries at the next node, which waits until the first node is marked down and then registers the name.
#[test]
fn a_first_save_whose_node_crashes_completes_on_the_next_node() {
    let mut cluster = Cluster::start(3, 0);
    cluster.kill("n1");
    cluster.set_env(vec![("CAIRN_CRASH_POINT".into(), "save.registered:1".into())]);
    cluster.revive("n1");
    let file = files::random(&cluster.scratch(), "first", 100_000, 1);
    let endpoints = ["n1", "n2"].map(|node| cluster.node(node).endpoint).join(",");
    let saved = Run::of(run::cairn(&endpoints, ["save", "app/first", "--replicas", "1"]).arg(&file)).expect(0).json();
    assert_eq!((&saved["owner"], &saved["version"]), (&Value::from("n2"), &Value::from(1)), "{saved}");
    assert!(gone(cluster.node("n1").pid), "the first node registered the name and crashed");
    let out = cluster.scratch().join("loaded");
    Run::of(cluster.command("n3", ["load", "app/first", "--out"]).arg(&out)).expect(0);
    files::same(&out, &file);
}

/// The node is never marked down, so no other node takes the save over.
#[test]
fn a_first_save_returns_to_its_node_after_a_restart() {
    let mut cluster = prepared::start(3, 0, &EXECUTORS.map(|node| (node, "limits.down_after", "10m")));
    cluster.kill("n1");
    cluster.set_env(vec![("CAIRN_CRASH_POINT".into(), "save.registered:1".into())]);
    cluster.revive("n1");
    cluster.set_env(Vec::new());
    let file = files::random(&cluster.scratch(), "first", 100_000, 1);
    let endpoints = EXECUTORS.map(|node| cluster.node(node).endpoint).join(",");
    let save = std::thread::spawn(move || Run::of(run::cairn(&endpoints, ["save", "app/first"]).arg(file)));
    until("the client has moved on", || (!cluster.spooled("n2").is_empty()).then_some(()));
    until("the node has exited", || gone(cluster.node("n1").pid).then_some(()));
    cluster.revive("n1");
    let saved = save.join().unwrap().expect(0).json();
    assert_eq!((&saved["owner"], &saved["version"]), (&Value::from("n1"), &Value::from(1)), "{saved}");
}
