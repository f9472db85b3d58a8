//! Invalid input on any port uses few resources, does not crash the node and does not block other clients.

use std::assert_matches;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::wire::ranges::{Ask, Follow, HoleList, RangePull, RangePush, Shortcuts};
use cairn_client_protocol::wire::{
    self, BODY_BYTES_MAX, Frame, Greeting, HEADER_BYTES, Header, Kind, Pull, PullAnswer, Push, PushAnswer, PushDone,
    RefusalCode, Sealed, Welcome,
};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, TableBuilder};
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::level::Level;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::LogTime;
use cairn_tests::wait::{WAIT_TIMEOUT, until};
use cairn_tests::{Cluster, Run, Shared, files, prepared};
use uuid::Uuid;

/// An open cluster, in which any bytes get past the handshake.
static CLUSTER: Shared = Shared::by(|| prepared::start_open(3, 0));

/// The id and the incarnation of a node.
type Member = (NodeId, Incarnation);

/// A TCP or Unix connection.
trait Socket: Read + Write {}
impl<S: Read + Write> Socket for S {}

#[derive(Clone, Copy, Debug)]
enum Port {
    Rpc,
    Data,
    Unix,
}

const PORTS: [Port; 3] = [Port::Rpc, Port::Data, Port::Unix];

fn connect(cluster: &Cluster, node: &str, port: Port) -> Box<dyn Socket> {
    let node = cluster.node(node);
    let tcp = |address: &str| {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Box::new(stream)
    };
    match port {
        Port::Rpc => tcp(&node.endpoint),
        Port::Data => tcp(&node.data),
        Port::Unix => {
            let stream = UnixStream::connect(node.dir.join("cairnd.sock")).unwrap();
            stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            Box::new(stream)
        }
    }
}

/// Blocks on a future, to run the client crate's async stream code on in-memory buffers.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
}

fn frame(body: &impl Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    block_on(wire::send(&mut bytes, body)).unwrap();
    bytes
}

/// Returns the body of the next frame, or `None` if the connection was closed.
fn receive<B: Frame>(socket: &mut dyn Socket) -> Option<B> {
    let mut header = [0; HEADER_BYTES];
    if let Err(e) = socket.read_exact(&mut header) {
        assert!(is_closed(&e), "{e}");
        return None;
    }
    let header = Header::decode(&header).unwrap();
    assert_eq!(header.kind, B::NUMBER);
    let mut body = vec![0; header.length];
    socket.read_exact(&mut body).unwrap();
    header.check(&body).unwrap();
    Some(wire::decode(&body).unwrap())
}

fn is_closed(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

/// Asserts that the node closes the connection without sending anything.
fn assert_closed(socket: &mut dyn Socket, what: &str) {
    let mut buffer = [0; 64];
    match socket.read(&mut buffer) {
        Ok(0) => {}
        Ok(count) => panic!("{what}: the node replied {:?}", &buffer[..count]),
        Err(e) => assert!(is_closed(&e), "{what}: {e}"),
    }
}

/// Sends `bytes`. The node may close the connection before it has read them all.
fn send(socket: &mut dyn Socket, bytes: &[u8]) {
    if let Err(e) = socket.write_all(bytes) {
        assert!(is_closed(&e), "{e}");
    }
}

/// Asserts that n1 is still the same process and still serves other clients.
fn assert_serves(cluster: &Cluster, name: &str) {
    assert!(Path::new("/proc").join(cluster.node("n1").pid.to_string()).join("exe").read_link().is_ok());
    let file = files::random(&cluster.scratch(), name, BLOCK_BYTES as u64 + 1, 1);
    cluster.cairn("n1", ["save".as_ref(), name.as_ref(), file.as_os_str()]).expect(0);
    let out = cluster.scratch().join(format!("{name}.out"));
    cluster.cairn("n2", ["load".as_ref(), name.as_ref(), "--out".as_ref(), out.as_os_str()]).expect(0);
    files::same(&file, &out);
    let socket = format!("unix:{}", cluster.node("n1").dir.join("cairnd.sock").display());
    Run::of(&mut cairn_tests::run::cairn(&socket, ["show", name])).expect(0);
}

/// Reads a node's identity from its data directory.
fn identity(cluster: &Cluster, node: &str) -> (ClusterId, NodeId, Incarnation) {
    let text = fs::read_to_string(cluster.node(node).dir.join("node.toml")).unwrap();
    let value = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("{key} = "))).unwrap();
        line.trim_matches('"').to_owned()
    };
    let node = NodeId(value("node").parse().unwrap());
    (value("cluster").parse().unwrap(), node, value("incarnation").parse().unwrap())
}

/// Returns the ids that n2 sends when it connects to n1.
fn member(cluster: &Cluster) -> (ClusterId, Member, Member) {
    let (id, from, from_incarnation) = identity(cluster, "n2");
    let (_, to, to_incarnation) = identity(cluster, "n1");
    (id, (from, from_incarnation), (to, to_incarnation))
}

/// Returns the first frame that a member sends.
fn introduction((cluster, from, to): (ClusterId, Member, Member)) -> First {
    First::Introduction(Introduction::member(cluster, Level::NEWEST, from, to))
}

fn client() -> First {
    First::Greeting(Greeting::Client)
}

fn first_frame(first: &First) -> Vec<u8> {
    let mut bytes = Vec::new();
    block_on(first.send(&mut bytes)).unwrap();
    bytes
}

/// Opens a connection to n1 and completes the handshake.
fn handshake(cluster: &Cluster, port: Port, first: &First) -> Box<dyn Socket> {
    let mut socket = connect(cluster, "n1", port);
    socket.write_all(&first_frame(first)).unwrap();
    assert_eq!(receive::<Welcome>(socket.as_mut()), Some(Welcome(Ok(()))));
    socket
}

#[test]
fn garbage_closes_only_its_own_connection() {
    let cluster = CLUSTER.get();
    let mut noise = vec![0; 64 << 10];
    blake3::Hasher::new().update(b"noise").finalize_xof().fill(&mut noise);
    let good = frame(&Greeting::Client);
    let with_length = |length: u32| {
        let mut bytes = good.clone();
        bytes[8..12].copy_from_slice(&length.to_le_bytes());
        bytes
    };
    let mut cases: Vec<(String, Vec<u8>)> = vec![
        ("noise".into(), noise),
        ("zeros".into(), vec![0; 4096]),
        ("ones".into(), vec![0xff; 4096]),
        ("HTTP".into(), b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec()),
        ("TLS".into(), [b"\x16\x03\x01\x02\x00\x01".as_slice(), &[7; 600]].concat()),
        (
            "a frame of another kind".into(),
            frame(&Pull { request: RequestId(Uuid::nil()), copy: CopyId(Uuid::nil()), from_block: 0 }),
        ),
        ("a body that is not a greeting".into(), wire::encode(Kind::Greeting, &[0xff; 100]).unwrap()),
        ("an empty body".into(), wire::encode(Kind::Greeting, &[]).unwrap()),
        ("a body with trailing bytes".into(), wire::encode(Kind::Greeting, &[0; 100]).unwrap()),
        ("the longest body".into(), wire::encode(Kind::Greeting, &vec![0; BODY_BYTES_MAX]).unwrap()),
        ("a length above the limit".into(), with_length(BODY_BYTES_MAX as u32 + 1)),
        ("the largest length".into(), with_length(u32::MAX)),
        ("a length that is too short".into(), with_length(0)),
    ];
    // Flip one bit in each byte of the magic, kind, checksum and body. The length is covered above, and the version
    // has its own test.
    for byte in (0..good.len()).filter(|byte| !(4..6).contains(byte) && !(8..12).contains(byte)) {
        let mut bytes = good.clone();
        bytes[byte] ^= 0x10;
        cases.push((format!("a flipped bit in byte {byte}"), bytes));
    }
    for port in PORTS {
        for (what, bytes) in &cases {
            let mut socket = connect(&cluster, "n1", port);
            send(socket.as_mut(), bytes);
            assert_closed(socket.as_mut(), &format!("{what} at {port:?}"));
        }
        // A peer that disconnects without sending anything.
        drop(connect(&cluster, "n1", port));
    }
    assert_serves(&cluster, "after-garbage");
}

#[test]
fn stalled_partial_frames_do_not_block_other_clients() {
    let cluster = CLUSTER.get();
    let good = frame(&Greeting::Client);
    let mut long = good.clone();
    long[8..12].copy_from_slice(&(BODY_BYTES_MAX as u32).to_le_bytes());
    let mut silent = Vec::new();
    for port in PORTS {
        for bytes in [&good[..1], &good[..HEADER_BYTES - 1], &good[..HEADER_BYTES], &long] {
            for _ in 0..10 {
                let mut socket = connect(&cluster, "n1", port);
                socket.write_all(bytes).unwrap();
                silent.push(socket);
            }
        }
    }
    assert_serves(&cluster, "during-silence");
    drop(silent);
}

#[test]
fn five_hundred_idle_connections_do_not_block_a_save() {
    let cluster = CLUSTER.get();
    let ports = [Port::Rpc, Port::Data].into_iter().cycle();
    let silent: Vec<_> = ports.take(500).map(|port| connect(&cluster, "n1", port)).collect();
    assert_serves(&cluster, "in-a-crowd");
    drop(silent);
}

#[test]
fn peer_with_a_wrong_identity_is_refused() {
    let cluster = CLUSTER.get();
    let (id, from, to) = member(&cluster);
    let other_incarnation = Incarnation(Uuid::from_u128(7));
    let cases = [
        ("another cluster", (ClusterId(Uuid::from_u128(7)), from, to)),
        ("wrong incarnation of the target", (id, from, (to.0, other_incarnation))),
        ("wrong target node", (id, from, from)),
        ("wrong incarnation of the sender", (id, (from.0, other_incarnation), to)),
        ("a removed member", (id, (NodeId(0), from.1), to)),
    ];
    for port in PORTS {
        for (what, ids) in &cases {
            let mut socket = connect(&cluster, "n1", port);
            socket.write_all(&first_frame(&introduction(*ids))).unwrap();
            let welcome = receive::<Welcome>(socket.as_mut());
            let refusal = welcome.unwrap_or_else(|| panic!("{what} at {port:?}: no reply")).0.unwrap_err();
            // A former member gets a separate code, which makes it shut down.
            let code = if ids.1.0 == NodeId(0) { RefusalCode::Removed } else { RefusalCode::Stranger };
            assert_eq!(refusal.code, code, "{what} at {port:?}: {refusal}");
            assert_closed(socket.as_mut(), what);
        }
        drop(handshake(&cluster, port, &introduction(member(&cluster))));
    }
}

#[test]
fn member_with_an_older_release_is_refused_with_the_required_version() {
    let cluster = CLUSTER.get();
    let (id, from, to) = member(&cluster);
    for port in PORTS {
        let mut socket = connect(&cluster, "n1", port);
        socket.write_all(&frame(&Greeting::Node { cluster: id, from, to })).unwrap();
        let refusal = receive::<Welcome>(socket.as_mut()).unwrap().0.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::Protocol);
        assert!(refusal.message.contains("needs cairnd 0.5.0 or newer"), "{refusal}");
        assert_closed(socket.as_mut(), "an older release");
    }
}

#[test]
fn unsupported_protocol_version_is_refused() {
    let cluster = CLUSTER.get();
    for port in PORTS {
        for protocol in [0, wire::PROTOCOL + 1, u16::MAX] {
            let mut bytes = frame(&Greeting::Client);
            bytes[4..6].copy_from_slice(&protocol.to_le_bytes());
            let mut socket = connect(&cluster, "n1", port);
            send(socket.as_mut(), &bytes[..HEADER_BYTES]);
            let refusal = receive::<Welcome>(socket.as_mut()).unwrap().0.unwrap_err();
            assert_eq!(refusal.code, RefusalCode::Protocol, "{refusal}");
            assert!(refusal.message.contains(&protocol.to_string()), "{refusal}");
            assert_closed(socket.as_mut(), "another protocol");
        }
    }
}

fn push_request(copy: CopyId, size: u64) -> Push {
    let segment = SegmentId(Uuid::from_u128(copy.0.as_u128() ^ 1));
    Push {
        request: RequestId(Uuid::nil()),
        segment,
        name: "pushed".parse().unwrap(),
        version: Version(1),
        epoch: Epoch(1),
        save: true,
        copy,
        size,
    }
}

fn push_with_holes(copy: CopyId, holes: Vec<std::ops::Range<u64>>) -> RangePush {
    RangePush {
        push: push_request(copy, 10),
        holes: HoleList(holes),
        shortcuts: Shortcuts::default(),
        is_followed: false,
    }
}

/// Returns whether n1 has any file of this copy.
fn has_files_of(cluster: &Cluster, copy: CopyId) -> bool {
    let [.., last] = *copy.0.as_bytes();
    let shard = cluster.node("n1").dir.join("segments").join(format!("{last:02x}"));
    let names = fs::read_dir(shard).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.into_iter().any(|name| name.starts_with(&copy.to_string()))
}

#[test]
fn client_cannot_write_through_the_data_port() {
    let cluster = CLUSTER.get();
    let copy = CopyId(Uuid::now_v7());
    for bytes in [
        frame(&push_request(copy, 10)),
        frame(&push_with_holes(copy, vec![0..1, 2..3])),
        frame(&Follow(copy)),
        wire::encode(Kind::Snapshot, &[0; 100]).unwrap(),
        wire::encode(Kind::PushDone, &[0; 100]).unwrap(),
        frame(&Greeting::Client),
    ] {
        let mut socket = handshake(&cluster, Port::Data, &client());
        send(socket.as_mut(), &bytes);
        assert_closed(socket.as_mut(), "a frame that clients may not send");
    }
    assert!(!has_files_of(&cluster, copy));
    let mut socket = handshake(&cluster, Port::Data, &client());
    send(socket.as_mut(), &frame(&Pull { request: RequestId(Uuid::nil()), copy, from_block: 0 }));
    let PullAnswer(answer) = receive(socket.as_mut()).unwrap();
    assert_eq!(answer.unwrap_err().code, RefusalCode::Gone);
    assert_serves(&cluster, "after-a-push");
}

#[test]
fn pull_beyond_the_end_is_refused_and_the_copy_stays_durable() {
    let cluster = CLUSTER.get();
    let file = files::random(&cluster.scratch(), "pulled", 1000, 9);
    cluster.cairn("n1", ["save".as_ref(), "pulled".as_ref(), file.as_os_str()]).expect(0);
    let held = cluster.copy_on("n1", &files::digest(&file)).unwrap();
    let copy: CopyId = held.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    for from_block in [2, u64::MAX] {
        let mut socket = handshake(&cluster, Port::Data, &client());
        send(socket.as_mut(), &frame(&Pull { request: RequestId(Uuid::nil()), copy, from_block }));
        let PullAnswer(answer) = receive(socket.as_mut()).unwrap();
        answer.unwrap_err();
        // The connection remains usable.
        send(socket.as_mut(), &frame(&Pull { request: RequestId(Uuid::nil()), copy, from_block: 0 }));
        let PullAnswer(answer) = receive(socket.as_mut()).unwrap();
        let offer = answer.unwrap();
        assert_eq!((offer.size, offer.table), (1000, 32));
        let mut bytes = vec![0; 32 + 1000];
        socket.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes[32..], fs::read(&file).unwrap());
    }
    assert!(cluster.holders("n1", "pulled").contains(&("n1".into(), "durable".into())));
}

fn table_of(bytes: &[u8]) -> BlockTable {
    let mut builder = TableBuilder::new(bytes.len() as u64);
    bytes.chunks(BLOCK_BYTES).for_each(|block| builder.push(block));
    builder.finish().unwrap()
}

/// Pushes a copy as a member and returns the holder's final reply.
fn push(cluster: &Cluster, copy: CopyId, sent: &[u8], digest: Digest, table: &[u8]) -> Option<PushDone> {
    let mut socket = handshake(cluster, Port::Data, &introduction(member(cluster)));
    send(socket.as_mut(), &frame(&push_request(copy, sent.len() as u64)));
    assert_eq!(receive::<PushAnswer>(socket.as_mut()), Some(PushAnswer(Ok(()))));
    send(socket.as_mut(), sent);
    send(socket.as_mut(), &frame(&Sealed { digest, table: table.len() as u64, time: LogTime(0) }));
    send(socket.as_mut(), table);
    receive(socket.as_mut())
}

#[test]
fn push_with_corrupt_bytes_digest_or_block_table_is_refused() {
    let cluster = CLUSTER.get();
    let bytes = fs::read(files::random(&cluster.scratch(), "received", 2 * BLOCK_BYTES as u64 + 9, 3)).unwrap();
    let table = table_of(&bytes);
    let mut changed = bytes.clone();
    changed[BLOCK_BYTES] ^= 1;
    let mut other_table = table.as_bytes().to_vec();
    other_table[40] ^= 1;
    let corrupt = [
        ("a changed byte", &changed, table.digest(), table.as_bytes()),
        ("a wrong digest", &bytes, Digest([7; 32]), table.as_bytes()),
        ("a wrong block table", &bytes, table.digest(), &other_table),
    ];
    for (what, sent, digest, table) in corrupt {
        let copy = CopyId(Uuid::now_v7());
        let PushDone(done) = push(&cluster, copy, sent, digest, table).unwrap();
        assert_eq!(done.unwrap_err().code, RefusalCode::Corrupt, "{what}");
        assert!(!has_files_of(&cluster, copy), "{what}");
    }
    let copy = CopyId(Uuid::now_v7());
    assert_eq!(
        push(&cluster, copy, &bytes, table.digest(), &table.as_bytes()[..32]),
        None,
        "a truncated block table"
    );
    until("the partial copy is deleted", || (!has_files_of(&cluster, copy)).then_some(()));

    // An intact push is accepted, so the corruption caused the refusals above.
    let PushDone(done) = push(&cluster, copy, &bytes, table.digest(), table.as_bytes()).unwrap();
    let receipt = done.unwrap();
    assert_eq!((receipt.copy, receipt.node), (copy, identity(&cluster, "n1").1));
    assert!(has_files_of(&cluster, copy));
    // A copy id cannot be reused.
    let mut socket = handshake(&cluster, Port::Data, &introduction(member(&cluster)));
    send(socket.as_mut(), &frame(&push_request(copy, 10)));
    receive::<PushAnswer>(socket.as_mut()).unwrap().0.unwrap_err();
}

#[test]
fn push_with_invalid_or_false_holes_leaves_no_files() {
    let cluster = CLUSTER.get();
    let copy = CopyId(Uuid::now_v7());
    let begin = |holes| {
        let mut socket = handshake(&cluster, Port::Data, &introduction(member(&cluster)));
        send(socket.as_mut(), &frame(&push_with_holes(copy, holes)));
        socket
    };
    for holes in [vec![0..1, 5..11], vec![0..5, 4..6], vec![5..6, 0..1], vec![0..1, 2..u64::MAX]] {
        assert_closed(begin(holes).as_mut(), "an invalid list of holes");
    }
    let mut socket = begin(vec![0..2, 8..10]);
    assert_eq!(receive::<PushAnswer>(socket.as_mut()), Some(PushAnswer(Ok(()))));
    let table = table_of(&[1; 10]);
    assert_matches!(receive(socket.as_mut()), Some(Ask::Bytes(ranges)) if ranges.len() == 1 && ranges[0] == (2..8));
    send(socket.as_mut(), &[1; 6]);
    assert_eq!(receive(socket.as_mut()), Some(Ask::End));
    send(socket.as_mut(), &frame(&Sealed { digest: table.digest(), table: 32, time: LogTime(0) }));
    send(socket.as_mut(), table.as_bytes());
    assert_eq!(receive::<PushDone>(socket.as_mut()).unwrap().0.unwrap_err().code, RefusalCode::Corrupt);
    assert!(!has_files_of(&cluster, copy));
}

#[test]
fn request_outside_the_rest_of_a_copy_ends_a_pull() {
    let cluster = CLUSTER.get();
    let file = cluster.scratch().join("ranges");
    fs::write(&file, b"0123456789").unwrap();
    cluster.cairn("n1", ["save".as_ref(), "ranges".as_ref(), file.as_os_str()]).expect(0);
    let held = cluster.copy_on("n1", &files::digest(&file)).unwrap();
    let copy: CopyId = held.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let wrong = [vec![4..6, 8..9], vec![5..6, 9..11], vec![8..9, 6..7], vec![]].map(Ask::Bytes);
    for ask in wrong.into_iter().chain([Ask::Checksums(0), Ask::Written(0)]) {
        let mut socket = handshake(&cluster, Port::Data, &client());
        send(socket.as_mut(), &frame(&RangePull { request: RequestId(Uuid::nil()), copy }));
        let offer = receive::<PullAnswer>(socket.as_mut()).unwrap().0.unwrap();
        socket.read_exact(&mut vec![0; offer.table as usize]).unwrap();
        assert_eq!(receive(socket.as_mut()), Some(HoleList(vec![])));
        send(socket.as_mut(), &frame(&Ask::Bytes(vec![0..1, 3..5])));
        let mut payload = [0; 3];
        socket.read_exact(&mut payload).unwrap();
        assert_eq!(&payload, b"034");
        send(socket.as_mut(), &frame(&ask));
        assert_closed(socket.as_mut(), &format!("{ask:?}"));
    }
}

#[test]
fn snapshot_that_began_before_the_close_is_not_finished() {
    let cluster = prepared::start_open(2, 0);
    let mut socket = handshake(&cluster, Port::Data, &introduction(member(&cluster)));
    let begin = include_str!("../../corpus/frames.txt").lines().find_map(|line| line.strip_prefix("seed-snapshot "));
    send(socket.as_mut(), &base64_simd::STANDARD.decode_to_vec(begin.unwrap()).unwrap());
    until("the cluster is closed", || (cluster.cairn("n1", ["access", "close", "--yes"]).code == 0).then_some(()));
    // A whole snapshot, which would get a reply.
    for record in cairn_store::meta::State::default().records().map(Result::unwrap).chain([Vec::new()]) {
        send(socket.as_mut(), &wire::encode(Kind::SnapshotPiece, &record).unwrap());
    }
    assert_closed(socket.as_mut(), "the rest of a snapshot");
}

#[test]
fn interrupted_or_oversized_push_leaves_no_files() {
    let cluster = CLUSTER.get();
    let copy = CopyId(Uuid::now_v7());
    let mut socket = handshake(&cluster, Port::Data, &introduction(member(&cluster)));
    send(socket.as_mut(), &frame(&push_request(copy, 3 * BLOCK_BYTES as u64)));
    assert_eq!(receive::<PushAnswer>(socket.as_mut()), Some(PushAnswer(Ok(()))));
    send(socket.as_mut(), &vec![1; BLOCK_BYTES + 1]);
    until("the partial copy exists", || has_files_of(&cluster, copy).then_some(()));
    drop(socket);
    until("the partial copy is deleted", || (!has_files_of(&cluster, copy)).then_some(()));
    for size in [u64::MAX, 1 << 50] {
        let mut socket = handshake(&cluster, Port::Data, &introduction(member(&cluster)));
        send(socket.as_mut(), &frame(&push_request(copy, size)));
        receive::<PushAnswer>(socket.as_mut()).unwrap().0.unwrap_err();
        assert!(!has_files_of(&cluster, copy));
    }
}

#[test]
fn garbage_after_a_valid_greeting_does_not_affect_other_clients() {
    let cluster = CLUSTER.get();
    let mut held = Vec::new();
    for port in [Port::Rpc, Port::Unix] {
        for first in [client(), introduction(member(&cluster))] {
            let requests: [Vec<u8>; 5] = [
                vec![0xff; 4096],
                // Messages with a valid length and invalid content.
                [&100_u32.to_be_bytes()[..], &[0xff; 100]].concat(),
                [&0_u32.to_be_bytes()[..]; 50].concat(),
                // A length above the limit, then a message shorter than its length.
                [&u32::MAX.to_be_bytes()[..], &[0; 100]].concat(),
                [&(1_u32 << 20).to_be_bytes()[..], &[0; 100]].concat(),
            ];
            for bytes in requests {
                let mut socket = handshake(&cluster, port, &first);
                send(socket.as_mut(), &bytes);
                held.push(socket);
            }
        }
    }
    assert_serves(&cluster, "after-nonsense");
    drop(held);
    assert_serves(&cluster, "after-more-nonsense");
}
