//! A load balancer follows the application, with the configuration from the manual.

use std::fs;

use cairn_tests::agent::COUNTER;
use cairn_tests::lines::{cairn, start};
use cairn_tests::peer::Peer;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, http, ports};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Returns the manual's configuration with this test's addresses. Each node's own HTTP port stands in for the
/// application's.
fn configuration(cluster: &Cluster, front: &str) -> String {
    let manual = include_str!("../../../docs/failover.md");
    let text = manual.split("```haproxy\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    NODES.iter().fold(text.replace(":5432\n", &format!("{front}\n")), |text, node| {
        let address = cluster.node(node).http;
        let port = address.rsplit(':').next().unwrap();
        text.replace(&format!("{node}.example:5432 check port 7422"), &format!("{address} check port {port}"))
    })
}

#[test]
fn haproxy_sends_clients_to_the_node_that_runs_the_application() {
    let Some(mut haproxy) = Peer::command("haproxy") else { return };
    let cluster = Cluster::start(3, 0);
    let statuses =
        || NODES.map(|node| http::get(&cluster.node(node).http, "/primary/app").map_or(0, |reply| reply.0));
    assert_eq!(statuses(), [503; 3]);
    let mut first = start(&cluster, "n1", "app", &[], COUNTER);
    first.until("saved");
    let mut second = start(&cluster, "n2", "app", &[], COUNTER);
    assert_eq!(statuses(), [200, 503, 503]);

    let (front, file) = (format!("127.0.0.1:{}", ports::reserve(1).start), cluster.scratch().join("haproxy.cfg"));
    fs::write(&file, configuration(&cluster, &front).replace("/primary/db/main", "/primary/app")).unwrap();
    let _haproxy = Peer::start(haproxy.arg("-db").arg("-f").arg(file));
    // A node serves its page only under its own name, which identifies the node.
    let until_routed_to = |node: &str| {
        let is_there =
            |_| http::request(&front, "GET /", &[&format!("Host: {node}")]).is_ok_and(|reply| reply.0 == 200);
        until(&format!("all clients reach {node}"), || (0..6).all(is_there).then_some(()));
    };
    until_routed_to("n1");
    cairn(&cluster, "n3", "move app --to n2").expect(0);
    assert_eq!(statuses(), [503, 200, 503]);
    until_routed_to("n2");
    second.kill();
    cluster.kill("n2");
    until_routed_to("n1");

    // Without a quorum, a node cannot know that it still is the owner.
    cluster.kill("n3");
    until("no node is primary", || (statuses() == [503, 0, 0]).then_some(()));
}
