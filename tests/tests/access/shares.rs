//! One key, or one host, cannot use up the connections or the memory of a node.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use cairn_client_protocol::api::call::CairnJsonClient;
use cairn_client_protocol::codec;
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::wire::{self, RefusalCode, Welcome};
use cairn_client_requests::connection::dial::{Connect, Stream};
use cairn_tests::wait::until;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::machine::Machine;
use super::user::{User, block_on};

/// Number of connections that the HTTP port serves.
const HTTP_CONNECTIONS: usize = 256;

#[test]
fn key_at_its_connection_limit_leaves_room_for_another() {
    let n1 = Machine::new("n1", &[("limits.connections", "16"), ("limits.idle", "10m")]).found();
    let [greedy, modest] = ["greedy", "modest"].map(|name| User::issued(n1.cairn(&format!("key new {name}"))));
    for port in [&n1.data, &n1.rpc] {
        // The node may not have noticed yet that the connections to the previous port were closed.
        let held: Vec<_> = (0..8).map(|_| until("the key gets its share", || greedy.dial(port).ok())).collect();
        let refusal = greedy.refusal(port);
        assert_eq!(refusal.code, RefusalCode::Busy, "{refusal}");
        assert!(refusal.message.contains("this key has reached its limit of 8 concurrent connections"), "{refusal}");
        modest.dial(port).unwrap();
        modest.run(&n1.rpc, "ls").expect(0);
        drop(held);
    }
    greedy.run(&n1.rpc, "ls").expect(0);
}

#[test]
fn keys_together_leave_room_for_the_operator() {
    let n1 = Machine::new("n1", &[("limits.connections", "16")]).found();
    let [first, second] = ["first", "second"].map(|name| User::issued(n1.cairn(&format!("key new {name}"))));
    let users = [&first; 8].into_iter().chain([&second; 6]);
    let _held: Vec<_> = users.map(|user| until("the key gets its share", || user.dial(&n1.rpc).ok())).collect();
    assert_eq!(second.refusal(&n1.rpc).code, RefusalCode::Busy);
    n1.cairn("key rm first").expect(0);
}

#[test]
fn renewed_key_has_one_share_with_its_predecessor() {
    let n1 = Machine::new("n1", &[("limits.connections", "16"), ("limits.idle", "10m")]).found();
    let old = User::issued(n1.cairn("key new web"));
    let new = User::issued(n1.cairn("key renew web --grace 1h"));
    let _held: Vec<_> = (0..8).map(|_| old.dial(&n1.data).unwrap()).collect();
    assert_eq!(new.refusal(&n1.data).code, RefusalCode::Busy);
}

fn connect_from(host: Ipv4Addr, to: &str) -> TcpStream {
    block_on(async {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from((host, 0))).unwrap();
        socket.connect(to.parse().unwrap()).await.unwrap()
    })
}

fn is_served(host: Ipv4Addr, http: &str) -> bool {
    let (mut stream, mut reply) = (connect_from(host, http), String::new());
    // A refused connection is closed or reset.
    let _ = block_on(async {
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        stream.read_to_string(&mut reply).await
    });
    reply.starts_with("HTTP/1.1 200")
}

#[test]
fn idle_connections_do_not_block_the_probes_of_their_own_host() {
    let n1 = Machine::new("n1", &[]).found();
    let _held: Vec<_> = (0..HTTP_CONNECTIONS).map(|_| connect_from(Ipv4Addr::LOCALHOST, &n1.http)).collect();
    assert!(is_served(Ipv4Addr::LOCALHOST, &n1.http));
}

#[test]
fn idle_connections_of_several_hosts_do_not_block_the_probes() {
    let n1 = Machine::new("n1", &[]).found();
    let hosts = (2..6).map(|last| Ipv4Addr::new(127, 0, 0, last)).cycle();
    let _held: Vec<_> = hosts.take(HTTP_CONNECTIONS + 4).map(|host| connect_from(host, &n1.http)).collect();
    assert!(is_served(Ipv4Addr::LOCALHOST, &n1.http));
}

async fn introduce(user: &User, node: &Machine) -> Box<dyn Stream> {
    let mut stream = user.connect(&node.rpc).await.unwrap();
    First::Introduction(Introduction::client()).send(&mut stream).await.unwrap();
    assert_eq!(wire::receive::<Welcome>(&mut stream).await.unwrap().0, Ok(()));
    stream
}

#[test]
fn key_at_its_upload_limit_leaves_room_for_another() {
    let n1 = Machine::new("n1", &[("limits.idle", "10m"), ("limits.handshake", "10m")]).found();
    let [greedy, modest] = ["greedy", "modest"].map(|name| User::issued(n1.cairn(&format!("key new {name}"))));
    let begin = |user: &User| {
        block_on(async {
            let mut stream = user.connect(&n1.rpc).await.unwrap();
            First::Introduction(Introduction::uploader()).send(&mut stream).await.unwrap();
            let welcome = wire::receive::<Welcome>(&mut stream).await.unwrap();
            welcome.0.map(|()| stream)
        })
    };
    let mut held: Vec<_> = (0..128).map(|_| begin(&greedy).unwrap()).collect();
    let refusal = begin(&greedy).map(drop).unwrap_err();
    assert!(refusal.code == RefusalCode::Busy && refusal.message.contains("128 concurrent uploads"), "{refusal}");
    begin(&modest).unwrap();
    greedy.run(&n1.rpc, "ls").expect(0);
    held.pop();
    until("the key can upload again", || begin(&greedy).ok());
}

#[test]
fn unfinished_requests_use_up_only_the_share_of_their_own_key() {
    let n1 = Machine::new("n1", &[("limits.idle", "10m")]).found();
    let [greedy, modest] = ["greedy", "modest"].map(|name| User::issued(n1.cairn(&format!("key new {name}"))));
    let announce = |bytes| {
        block_on(async {
            let mut stream = introduce(&greedy, &n1).await;
            stream.write_u32(bytes).await.and(stream.flush().await).unwrap();
            stream
        })
    };
    assert!(block_on(announce(1 << 20).read_u8()).is_err(), "the length alone ends the connection");
    let held = [256 << 10; 8].map(announce);
    let call = |user: &User, bytes| {
        block_on(async {
            let client = CairnJsonClient::new(Default::default(), codec::json(introduce(user, &n1).await)).spawn();
            let call = client.call(codec::context(), "x".repeat(bytes), Default::default());
            tokio::time::timeout(Duration::from_millis(500), call).await.ok()?.ok().map(drop)
        })
    };
    until("the key's large requests wait", || call(&greedy, 2000).is_none().then_some(()));
    until("its small requests and those of another key get replies", || call(&greedy, 1).and(call(&modest, 2000)));
    drop(held);
    until("the share is free again", || call(&greedy, 2000));
}

#[test]
fn unread_replies_use_up_only_the_share_of_their_own_key() {
    let n1 = Machine::new("n1", &[]).found();
    let [greedy, modest] = ["greedy", "modest"].map(|name| User::issued(n1.cairn(&format!("key new {name}"))));
    // JSON takes six bytes for each of these characters.
    let labels: String = (0..32).map(|key| format!(" --label {key}={}", "\u{1}".repeat(255))).collect();
    modest.run(&n1.rpc, &format!("save long state{labels}")).expect(0);
    let show = json!({ "name": "long", "wait": { "secs": 60, "nanos": 0 } });
    let mut unread = block_on(introduce(&greedy, &n1));
    let message = json!({ "Call": { "name": "show", "request": show } });
    let mut ids = 0..;
    let mut request = |count| {
        block_on(async {
            for id in ids.by_ref().take(count) {
                let body = json!({ "Request": { "context": codec::context(), "id": id, "message": message } });
                let body = body.to_string().into_bytes();
                unread.write_u32(body.len().try_into().unwrap()).await.and(unread.write_all(&body).await).unwrap();
            }
            unread.flush().await.unwrap();
        })
    };
    request(1000);
    until("the key's long replies are refused", || {
        // The kernel's buffers may take some replies only after the last request, which frees their share.
        request(1);
        let shown = block_on(async {
            let client = CairnJsonClient::new(Default::default(), codec::json(introduce(&greedy, &n1).await)).spawn();
            client.call(codec::context(), "show".into(), show.clone()).await
        });
        format!("{:?}", shown.err()?).contains("bytes of unsent replies").then_some(())
    });
    greedy.run(&n1.rpc, "ls").expect(0);
    modest.run(&n1.rpc, "show long").expect(0);
    drop(unread);
    greedy.run(&n1.rpc, "show long").expect(0);
}

#[test]
fn key_can_neither_send_a_huge_request_nor_have_a_long_one_quoted() {
    let n1 = Machine::new("n1", &[]).found();
    let eyes = User::issued(n1.cairn("key new eyes --may monitor"));
    let call = |bytes| {
        block_on(async {
            let stream = introduce(&eyes, &n1).await;
            let client = CairnJsonClient::new(Default::default(), codec::json(stream)).spawn();
            client.call(codec::context(), "\x7f".repeat(bytes), Default::default()).await
        })
    };
    assert_eq!(call(100_000).unwrap().unwrap_err().message.len(), 16 << 10);
    assert!(call(1 << 20).is_err(), "the node closes the connection");
}

#[test]
fn growing_metadata_first_stops_new_names_and_then_additional_versions() {
    let n1 = Machine::new("n1", &[("limits.metadata", "32KiB")]).found();
    let user = User::issued(n1.cairn("key new web"));
    let save = |line: &str| user.run(&n1.rpc, &format!("save {line} state"));
    // The labels count as 12.5 KiB, once for the name and once for each version.
    let labels: String = (10..42).map(|key| format!(" --label {key}={}", "x".repeat(255))).collect();
    let grow = || save(&format!("old --keep 1000{labels}"));
    grow().expect(0);
    grow().expect(0);
    let refused = until("a new name is refused", || {
        n1.cairn("rm new --yes");
        Some(save("new")).filter(|run| run.code != 0)
    });
    assert!(refused.expect(7).stderr.contains("limits.metadata is 32768"));
    grow().expect(0);
    until("an additional version is refused", || (grow().code == 7).then_some(()));
    save("old --keep 1").expect(0);
    until("the key can add a name again", || (save("new").code == 0).then_some(()));
}
