//! A large version leaves the owner once and travels along a chain, and several holders send it to a loader.

use cairn_tests::cluster::gone;
use cairn_tests::files::{self, BLOCK};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, ports, prepared, store};
use rustix::process::Signal;

use crate::data::holes::{load, save};

const SIZE: u64 = 16 * BLOCK + 3;
const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// Starts nodes whose data ports are on different hosts. A chain follows the order of their names.
fn apart(nodes: u16) -> Cluster {
    let addresses: Vec<_> =
        (1..).zip(ports::reserve(nodes)).map(|(host, port)| format!("127.0.0.{host}:{port}")).collect();
    let settings: Vec<_> =
        NODES.into_iter().zip(&addresses).map(|(node, at)| (node, "listen.data", at.as_str())).collect();
    prepared::start(nodes.into(), 0, &settings)
}

fn counted(cluster: &Cluster, node: &str, direction: &str) -> u64 {
    store::metric(cluster, node, &format!("cairn_transfer_bytes_total{{direction=\"{direction}\"}}")) as u64
}

#[test]
fn targets_pass_a_large_version_on_and_share_its_load() {
    let cluster = apart(4);
    let file = files::random(&cluster.scratch(), "state", SIZE, 1);
    let saved = save(&cluster, "n1", "state", &file, &[]);
    let mut holders: Vec<_> =
        saved["replicas"].as_array().unwrap().iter().map(|it| it["node"].as_str().unwrap()).collect();
    holders.sort();
    assert!(holders.iter().all(|node| counted(&cluster, node, "received") == SIZE));
    // A busy machine can stall the first target, so that the owner sends the rest to the second one itself.
    let relayed = || counted(&cluster, holders[0], "sent");
    until("all bytes are counted", || (saved["bytes_sent"].as_u64().unwrap() + relayed() == 2 * SIZE).then_some(()));
    assert!(relayed() > 0, "{saved}");

    let loader = NODES[1..].iter().find(|node| !holders.contains(node)).unwrap();
    let (out, loaded) = load(&cluster, loader, "state", &[]);
    files::same(&file, &out);
    let parts: Vec<_> =
        loaded["sources"].as_array().unwrap().iter().map(|it| it["bytes"].as_u64().unwrap()).collect();
    assert_eq!(parts, [8 * BLOCK, 8 * BLOCK + 3]);
}

#[test]
fn second_target_continues_with_the_owner_if_the_first_dies_or_stops() {
    let mut cluster = apart(3);
    let revive = |cluster: &mut Cluster, env| {
        cluster.set_env(env);
        cluster.revive("n2");
        cluster.until_state("n1", "n2", "up");
    };
    let save_to_n3 = |cluster: &Cluster, name: &str, seed| {
        let file = files::random(&cluster.scratch(), name, SIZE, seed);
        save(cluster, "n1", name, &file, &["--ack", "local"]);
        let durable = ("n3".to_owned(), "durable".to_owned());
        until("n3 has a copy", || cluster.holders("n1", name).contains(&durable).then_some(()));
        assert!(cluster.copy_on("n3", &files::digest(&file)).is_some());
    };
    cluster.kill("n2");
    revive(&mut cluster, vec![("CAIRN_CRASH_POINT".into(), "seg.append:12".into())]);
    save_to_n3(&cluster, "dies", 1);
    until("n2 has died in the middle of the transfer", || gone(cluster.node("n2").pid).then_some(()));

    revive(&mut cluster, Vec::new());
    cluster.signal("n2", Signal::STOP);
    save_to_n3(&cluster, "stops", 2);
    cluster.signal("n2", Signal::CONT);
    let log = std::fs::read_to_string(cluster.node("n3").dir.join("cairnd.log")).unwrap();
    assert_eq!(log.matches("a link of the chain failed").count(), 2, "{log}");
}
