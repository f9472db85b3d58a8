//! A proxy between client and node, or between nodes, can neither read, change nor replay anything. The same probes
//! succeed against an open cluster.

use std::fs;

use cairn_client_protocol::key::Key;
use cairn_client_protocol::tls::KeyPair;
use cairn_client_protocol::wire::PullAnswer;
use cairn_tests::wait::until;
use cairn_tests::{files, ports};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::machine::Machine;
use super::proxy::{Damage, Direction, PROXY_SECRET, Proxy};
use super::user::{User, block_on, exchange, pull_of};
use super::{CLUSTER, OTHER_CLUSTER, UNKNOWN_KEY, assert_denied, logged, operate};

/// The host that the nodes advertise. The proxies listen there, on the same ports as the nodes.
const PROXY_HOST: &str = "127.0.0.2";
const NAME: &str = "payroll/december";
const MARKER: &str = "the salary of the director";
/// Number of bytes of a transfer that pass before the damage. The offset lies within the payload.
const INTO_PAYLOAD: usize = 100_000;
/// Sizes of replicas that travel as TLS records and in encrypted blocks.
const SMALL_BYTES: u64 = 300_000;
const LARGE_BYTES: u64 = 3 * files::BLOCK;

/// A node, and the proxies through which all other nodes reach it.
struct Proxied {
    node: Machine,
    rpc: Proxy,
    data: Proxy,
}

impl Proxied {
    fn new(name: &str, settings: &[(&str, &str)]) -> Self {
        let node = Machine::new(name, &[settings, &[("node.advertise", PROXY_HOST)]].concat());
        let [rpc, data] =
            [&node.rpc, &node.data].map(|address| Proxy::start(address.replace("127.0.0.1", PROXY_HOST), address));
        Self { node, rpc, data }
    }
}

/// Starts two nodes with these settings.
fn start_pair(settings: &[(&str, &str)]) -> [Proxied; 2] {
    let [mut n1, mut n2] = ["n1", "n2"].map(|name| Proxied::new(name, settings));
    n1.node = n1.node.found();
    n2.node = match settings.contains(&("listen.insecure", "true")) {
        true => {
            n2.node.cairnd(&format!("join --seed {}", n1.rpc.address)).expect(0);
            n2.node.start();
            n2.node
        }
        false => n2.node.join(&n1.node.invite()),
    };
    [n1, n2]
}

/// Starts a proxy that only the test's clients use.
fn client_proxy(node: &str) -> Proxy {
    Proxy::start(format!("127.0.0.1:{}", ports::reserve(1).start), node)
}

/// Runs the probes of a proxy against a pair of nodes, and returns whether each has succeeded.
fn probe([n1, n2]: &[Proxied; 2], user: &User) -> Vec<(&'static str, bool)> {
    let (rpc, data) = (client_proxy(&n1.node.rpc), client_proxy(&n1.node.data));
    let [small, content] = [SMALL_BYTES, LARGE_BYTES]
        .map(|size| MARKER.repeat(usize::try_from(size).unwrap() / MARKER.len()).into_bytes());
    for content in [&small, &content] {
        fs::write(user.path("state"), content).unwrap();
        user.run(&rpc.address, &format!("save {NAME} state --replicas 1")).expect(0);
        user.assert_loads(&n2.node.rpc, NAME, &user.path("state"));
    }
    let pushed: usize = n2.data.sessions().iter().map(|session| session[Direction::ToNode as usize].len()).sum();
    assert!(pushed > small.len() + content.len(), "a replica bypassed the proxy");

    // These pulls skip the client's check of digests, so only the link protects them.
    let request = pull_of(user.run(&n1.node.rpc, &format!("load {NAME}")));
    let pull = || {
        let mut stream = user.dial(&data.address).unwrap();
        let offer = exchange::<PullAnswer>(&mut stream, &request).unwrap().0.unwrap();
        let mut received = Vec::new();
        // A damaged record ends the stream with an error.
        let _ = block_on(stream.take(offer.table + offer.size).read_to_end(&mut received));
        received.into_iter().skip(usize::try_from(offer.table).unwrap()).collect::<Vec<_>>()
    };
    assert!(pull() == content, "an undamaged pull returns the content");
    data.arm(Direction::FromNode, Damage::Flip, INTO_PAYLOAD);
    let damaged = pull();
    assert!(!data.is_armed() && damaged != content, "the pull was not damaged");

    vec![
        ("read the name in a request", rpc.has_seen(NAME)),
        ("read the name in the log's entries", n1.rpc.has_seen(NAME) || n2.rpc.has_seen(NAME)),
        ("read the name of a replica", n2.data.has_seen(NAME)),
        ("read the bytes of a replica", n2.data.has_seen(MARKER)),
        ("read the bytes of a pull", data.has_seen(MARKER)),
        ("change a byte of a pull", !content.starts_with(&damaged)),
        ("replay a claim", is_replay_served(&n1.node, user)),
    ]
}

/// Records a claim and sends the same bytes again. Returns whether the node serves the request twice.
fn is_replay_served(node: &Machine, user: &User) -> bool {
    let proxy = client_proxy(&node.rpc);
    let claims = || logged(&node.log(), "audit").iter().filter(|line| line["what"] == "claim").count();
    user.run(&proxy.address, &format!("claim {NAME}")).expect(0);
    let before = until("the claim is in the audit log", || Some(claims()).filter(|count| *count > 0));
    let recorded = &proxy.sessions().pop().unwrap()[Direction::ToNode as usize];
    let mut stream = block_on(TcpStream::connect(&node.rpc)).unwrap();
    block_on(stream.write_all(recorded)).unwrap();
    until("the node serves the request or closes the connection", || {
        let is_closed = match stream.try_read(&mut [0; 4096]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
        };
        let is_served = claims() > before;
        (is_served || is_closed).then_some(is_served)
    })
}

#[test]
fn proxy_reads_changes_and_replays_in_an_open_cluster() {
    let probes = probe(&start_pair(&[("listen.insecure", "true")]), &User::keyless());
    assert!(probes.iter().all(|(_, has_succeeded)| *has_succeeded), "{probes:?}");
}

#[test]
fn proxy_reads_changes_and_replays_nothing_in_a_closed_cluster() {
    let pair = start_pair(&[]);
    let probes = probe(&pair, &User::issued(pair[0].node.cairn("key new payroll")));
    assert!(probes.iter().all(|(_, has_succeeded)| !has_succeeded), "{probes:?}");
}

#[test]
fn damage_between_client_and_node_neither_changes_nor_repeats_a_save() {
    let cluster = CLUSTER.get();
    let proxy = client_proxy(&cluster.node("n1").endpoint);
    let user = User::issued(operate(&cluster, "key new damaged"));
    let mut saves = 0;
    let mut save = || {
        saves += 1;
        let file = files::random(&user.path(""), "state", 1000, saves);
        let saved = user.run(&proxy.address, "save damaged/state state").expect(0).json();
        assert!(saved["version"] == saves && saved["digest"] == files::digest(&file), "save {saves}: {saved}");
    };
    save();
    let undamaged = proxy.sessions().remove(0);
    for direction in [Direction::ToNode, Direction::FromNode] {
        for damage in [Damage::Flip, Damage::Cut] {
            // The offsets lie in the handshake and in the requests or replies.
            for percent in [5, 50, 95] {
                proxy.arm(direction, damage, undamaged[direction as usize].len() * percent / 100);
                while proxy.is_armed() {
                    save();
                }
            }
        }
    }
    assert_eq!(operate(&cluster, "ls damaged").expect(0).json()["segments"].as_array().unwrap().len(), 1);
    user.assert_loads(&cluster.node("n2").endpoint, "damaged/state", &user.path("state"));
}

#[test]
fn damage_between_nodes_never_yields_wrong_data() {
    let [n1, n2] = start_pair(&[]);
    let user = User::issued(n1.node.cairn("key new web"));
    let places = [
        (&n2.data, Direction::ToNode, INTO_PAYLOAD, SMALL_BYTES),
        (&n2.data, Direction::ToNode, INTO_PAYLOAD, LARGE_BYTES),
        (&n2.data, Direction::FromNode, 10, SMALL_BYTES),
        (&n2.rpc, Direction::ToNode, 200, SMALL_BYTES),
    ];
    let mut saves = 0;
    for (proxy, direction, bytes, size) in places {
        for damage in [Damage::Flip, Damage::Cut] {
            proxy.arm(direction, damage, bytes);
            until("a save succeeds after the damage", || {
                saves += 1;
                let file = files::random(&user.path(""), "state", size, saves);
                // There is no other target, so the damage may fail the save.
                if user.run(&n1.node.rpc, &format!("save state-{saves} state --replicas 1")).code != 0 {
                    return None;
                }
                let loaded = user.run(&n2.node.rpc, &format!("load state-{saves}")).expect(0).json();
                assert_eq!(loaded["sources"][0]["node"], "n2", "the replica is intact: {loaded}");
                files::same(loaded["path"].as_str().unwrap().as_ref(), &file);
                (!proxy.is_armed()).then_some(())
            });
        }
    }
}

#[test]
fn client_refuses_a_proxy_that_terminates_tls() {
    let cluster = CLUSTER.get();
    let proxy = client_proxy(&cluster.node("n1").endpoint);
    let user = User::issued(operate(&cluster, "key new intercepted"));
    user.run(&proxy.address, "ls").expect(0);
    proxy.terminate_tls();
    assert_denied(&user.run(&proxy.address, "ls"), OTHER_CLUSTER);
    let handshakes = until("the handshake has ended", || Some(proxy.handshakes()).filter(|all| !all.is_empty()));
    assert!(!handshakes.contains(&true), "{handshakes:?}");

    // Only the pinned key made the difference.
    let trusting = User::with(&Key { cluster: KeyPair::of(&PROXY_SECRET).public(), ..user.key() }.to_line());
    drop(trusting.dial(&proxy.address));
    until("the proxy completes a handshake", || proxy.handshakes().contains(&true).then_some(()));
}

#[test]
fn member_sends_no_replica_to_a_proxy_that_terminates_tls() {
    let [n1, n2] = start_pair(&[]);
    n2.data.terminate_tls();
    let handshakes = until("n1 has tried to send the replica", || {
        let saved = n1.node.cairn("save state cairnd.toml --replicas 1 --timeout 2s");
        assert_ne!(saved.code, 0, "{}", saved.text());
        Some(n2.data.handshakes()).filter(|all| !all.is_empty())
    });
    assert!(!handshakes.contains(&true), "{handshakes:?}");
}

/// The node has checked the key before the transfer, so only the check in `apply` can refuse the commit.
#[test]
fn key_removed_during_a_save_commits_nothing_and_leaves_the_name_free() {
    let [n1, n2] = start_pair(&[("limits.handshake", "90s"), ("limits.idle", "90s")]);
    let user = User::issued(n1.node.cairn("key new web"));
    n2.data.hold(true);
    let earlier = n2.data.sessions().len();
    let saved = std::thread::scope(|scope| {
        let saving = scope.spawn(|| user.run(&n1.node.rpc, "save web/state state --replicas 1 --timeout 90s"));
        until("the transfer has begun", || (n2.data.sessions().len() > earlier).then_some(()));
        n1.node.cairn("key rm web").expect(0);
        n2.data.hold(false);
        saving.join().unwrap()
    });
    assert_denied(&saved, UNKNOWN_KEY);
    let failed = until("the node has ended the save", || logged(&n1.node.log(), "save failed").pop());
    assert!(failed["error"].as_str().unwrap().contains(UNKNOWN_KEY), "{failed}");

    until("the name is free", || (n1.node.cairn("show web/state").code == 3).then_some(()));
    let next = n2.node.cairn("save web/state cairnd.toml --replicas 1 --if-version 0").expect(0).json();
    assert!(next["version"] == 1 && next["owner"] == "n2", "{next}");
}
