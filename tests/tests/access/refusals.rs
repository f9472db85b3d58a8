//! Callers without a valid key are refused on the RPC port and on the data port, with the reason.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::key::{Key, Secret};
use cairn_client_protocol::wire::{self, PullAnswer, Welcome};
use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::{Connect, DialError};
use cairn_store::level::Level;
use cairn_tests::wait::{WAIT_TIMEOUT, until};
use cairn_tests::{Cluster, Run, bins};

use super::machine::Machine;
use super::user::{User, assert_key_refused, block_on, exchange, pull_of};
use super::{
    CLUSTER, DENIED, NO_KEY, OTHER_CLUSTER, UNKNOWN_KEY, assert_denied, key_states, operate, until_key_states,
};

/// A read and a change in the protocol of 0.1.0, and a request in the JSON protocol.
const COMMANDS: [&str; 3] = ["ls", "save refused/state state", "key ls"];

/// Asserts that both ports of a node refuse `user`.
#[track_caller]
fn assert_refused(user: &User, rpc: &str, data: &str, reason: &str) {
    COMMANDS.iter().for_each(|line| assert_denied(&user.run(rpc, line), reason));
    [rpc, data].iter().for_each(|address| assert_key_refused(&user.refusal(address), reason));
}

#[track_caller]
fn assert_refused_by_all(user: &User, cluster: &Cluster, reason: &str) {
    for node in cluster.nodes() {
        // This read makes the node apply all earlier entries.
        cluster.cairn(&node.name, ["show", "refused/state"]).expect(3);
        assert_refused(user, &node.endpoint, &node.data, reason);
    }
    operate(cluster, "show refused/state").expect(3);
}

#[test]
fn caller_without_a_key_is_refused() {
    let cluster = CLUSTER.get();
    let user = User::keyless();
    assert_refused_by_all(&user, &cluster, NO_KEY);
    let error = user.run(&cluster.node("n1").endpoint, "ls").error();
    assert!(error["hint"].as_str().unwrap().contains("cairn key new"), "{error}");
}

#[test]
fn key_that_was_never_issued_is_refused() {
    let cluster = CLUSTER.get();
    let issued = User::issued(operate(&cluster, "key new template")).key();
    let user = User::with(&Key { secret: Secret::generate().unwrap(), ..issued }.to_line());
    assert_refused_by_all(&user, &cluster, UNKNOWN_KEY);
}

#[test]
fn removed_key_is_refused_even_on_its_open_connections() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1");
    let user = User::issued(operate(&cluster, "key new removed"));
    user.run(&n1.endpoint, "save removed/state state").expect(0);
    let pull = pull_of(user.run(&n1.endpoint, "load removed/state"));
    let mut kept = user.dial(&n1.data).unwrap();
    let client = user.client(&n1.endpoint);
    assert_eq!(block_on(client.list_all("removed/", None)).unwrap().len(), 1);

    operate(&cluster, "key rm removed").expect(0);
    assert_eq!(exchange::<PullAnswer>(&mut kept, &pull), None);
    let error = block_on(client.list_all("removed/", None)).unwrap_err();
    assert!(error.message.contains(UNKNOWN_KEY), "{error}");
    assert_refused_by_all(&user, &cluster, UNKNOWN_KEY);
}

#[test]
fn expired_key_is_refused_and_can_be_renewed() {
    let cluster = CLUSTER.get();
    let user = User::issued(operate(&cluster, "key new brief --for 1s"));
    until_key_states(|line| operate(&cluster, line), "brief", &["expired"]);
    assert_refused_by_all(&user, &cluster, "the key brief has expired");
    let renewed = User::issued(operate(&cluster, "key renew brief --for 1h"));
    renewed.run(&cluster.node("n1").endpoint, "ls").expect(0);
}

#[test]
fn key_of_another_cluster_is_refused() {
    let cluster = CLUSTER.get();
    let (n1, other) = (cluster.node("n1"), Machine::new("n1", &[]));
    other.cairnd("init").expect(0);
    let user = User::with_copy_of(&other.path("data/operator.key"));
    COMMANDS.iter().for_each(|line| assert_denied(&user.run(&n1.endpoint, line), OTHER_CLUSTER));
    let error = user.dial(&n1.data).map(drop).unwrap_err();
    assert!(matches!(error, DialError::Connect(_)) && error.to_string().contains(OTHER_CLUSTER), "{error}");

    // The cluster's public key is no secret, so the node must refuse the key as well.
    let pin = Key::read(&n1.dir.join("operator.key")).unwrap().cluster;
    let trusting = User::with(&Key { cluster: pin, ..user.key() }.to_line());
    assert_refused(&trusting, &n1.endpoint, &n1.data, UNKNOWN_KEY);
}

#[test]
fn client_that_introduces_itself_as_a_member_is_refused() {
    let cluster = CLUSTER.get();
    let [n1, n2] = ["n1", "n2"].map(|name| cluster.node(name));
    let [to, from] =
        [&n1, &n2].map(|node| block_on(Client::new(vec![node.endpoint.clone()], WAIT_TIMEOUT).hello()).unwrap());
    let member =
        Introduction::member(to.cluster, Level::NEWEST, (from.id, from.incarnation), (to.id, to.incarnation));
    let first = First::Introduction(member);
    let operator = User::with_copy_of(&n2.dir.join("operator.key"));
    for (user, reason) in [(User::keyless(), NO_KEY), (operator, "this is not the key of node")] {
        for address in [&n1.endpoint, &n1.data] {
            let Welcome(welcome) = block_on(async {
                let mut stream = user.connect(address).await.unwrap();
                first.send(&mut stream).await.unwrap();
                wire::receive(&mut stream).await.unwrap()
            });
            assert_key_refused(&welcome.unwrap_err(), reason);
        }
    }
}

#[test]
fn keys_of_a_removed_node_are_refused() {
    let n1 = Machine::new("n1", &[]).found();
    let mut n2 = Machine::new("n2", &[]).join(&n1.invite());
    let users = ["data/operator.key", "data/application.key"].map(|file| User::with_copy_of(&n2.path(file)));
    users.iter().for_each(|user| drop(user.run(&n1.rpc, "ls").expect(0)));
    // Nodes keep serving the cluster key that this client trusts, and which the removed node's files trust too.
    let web = User::issued(n1.cairn("key new web"));
    n2.kill();
    Run::of(Command::new("cp").arg("-a").args([n2.path("data"), n2.path("before")])).expect(0);
    n2.start();

    n1.cairn("node remove n2 --yes").expect(0);
    n2.until_exit();
    until("the cluster's key is replaced", || {
        (key_states(|line| n1.cairn(line), "web") == ["outdated"]).then_some(())
    });
    web.run(&n1.rpc, "ls").expect(0);
    users.iter().for_each(|user| assert_refused(user, &n1.rpc, &n1.data, "which was removed from the cluster"));

    // The copy still has the member's key, and does not know of the removal.
    fs::remove_dir_all(n2.path("data")).unwrap();
    fs::rename(n2.path("before"), n2.path("data")).unwrap();
    n2.spawn();
    let status = n2.until_exit();
    let log = fs::read_to_string(n2.log()).unwrap();
    assert!(!status.success() && log.contains("removed"), "{status}: {log}");
    assert_eq!(n1.cairn("cluster status").expect(0).json()["nodes"], 1);
}

#[test]
fn node_restored_from_an_old_copy_refuses_a_key_that_was_removed_since() {
    let mut cluster = Cluster::start(3, 0);
    let n3 = cluster.node("n3");
    let old = cluster.scratch().join("old");
    let user = User::issued(operate(&cluster, "key new web"));
    user.run(&n3.endpoint, "ls").expect(0);
    cluster.kill("n3");
    Run::of(Command::new("cp").arg("-a").args([&n3.dir, &old])).expect(0);
    cluster.revive("n3");
    operate(&cluster, "key rm web").expect(0);
    assert_refused_by_all(&user, &cluster, UNKNOWN_KEY);
    cluster.crash_all();
    fs::remove_dir_all(&n3.dir).unwrap();
    fs::rename(&old, &n3.dir).unwrap();

    // Without a quorum the node cannot learn of the removal, but it cannot confirm a read either.
    cluster.spawn_node(&bins::cairnd(), "n3");
    until("the node listens", || TcpStream::connect(&n3.endpoint).ok());
    user.run(&n3.endpoint, "ls --timeout 1s").expect(5);

    ["n1", "n2"].iter().for_each(|node| cluster.spawn_node(&bins::cairnd(), node));
    until("the node refuses the key", || {
        let listed = user.run(&n3.endpoint, "ls");
        assert_ne!(listed.code, 0, "the node served a removed key");
        (listed.code == DENIED).then_some(())
    });
    assert_refused(&user, &n3.endpoint, &n3.data, UNKNOWN_KEY);
}
