//! Ten thousand concurrent connections: the node serves up to its limit and refuses the rest as busy. Its other ports
//! and the other nodes are unaffected.

use std::io::{Read, Write};
use std::net::TcpStream;

use cairn_client_protocol::wire::{self, Greeting, HEADER_BYTES, Header, RefusalCode, Welcome};
use cairn_tests::run::{self, peak_kib};
use cairn_tests::wait::{WAIT_TIMEOUT, until};
use cairn_tests::{Run, files, prepared};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const CONNECTIONS: usize = 10_000;
/// Number of threads that connect. It is small so that the kernel's listen queue does not overflow.
const DIALLERS: usize = 16;
/// `limits.connections`.
const SERVED_MAX: usize = 4096;
/// Memory limit, based on about 40 KiB for each served connection.
const PEAK_KIB_MAX: u64 = 256 << 10;

fn greeting() -> Vec<u8> {
    let mut bytes = Vec::new();
    let send = wire::send(&mut bytes, &Greeting::Client);
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(send).unwrap();
    bytes
}

/// Connects, sends the greeting and returns the connection with the node's reply.
fn connect_and_greet(endpoint: &str, greeting: &[u8]) -> (TcpStream, Welcome) {
    let mut stream = TcpStream::connect(endpoint).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(greeting).unwrap();
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).unwrap();
    let header = Header::decode(&header).unwrap();
    let mut body = vec![0; header.length];
    stream.read_exact(&mut body).unwrap();
    header.check(&body).unwrap();
    (stream, wire::decode(&body).unwrap())
}

#[test]
fn connections_above_the_limit_are_refused_as_busy() {
    let limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: limit, maximum: limit }).unwrap();
    let enough = limit.is_none_or(|limit| limit > CONNECTIONS as u64 + 1000);
    assert!(enough, "this test opens {CONNECTIONS} connections: raise the hard limit of open files");
    let cluster = prepared::start_open(3, 0);
    let (node, greeting) = (cluster.node("n1"), greeting());
    let connections: Vec<(TcpStream, Welcome)> = std::thread::scope(|scope| {
        let dial =
            || (0..CONNECTIONS / DIALLERS).map(|_| connect_and_greet(&node.endpoint, &greeting)).collect::<Vec<_>>();
        let threads: Vec<_> = (0..DIALLERS).map(|_| scope.spawn(dial)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let busy = |(_, Welcome(answer)): &&(TcpStream, Welcome)| match answer {
        Ok(()) => false,
        Err(refusal) => {
            assert_eq!(refusal.code, RefusalCode::Busy, "{refusal}");
            assert!(refusal.to_string().contains("limit of concurrent connections"), "{refusal}");
            true
        }
    };
    let refused = connections.iter().filter(busy).count();
    assert!((CONNECTIONS - SERVED_MAX..CONNECTIONS).contains(&refused), "{refused} were refused");

    // A further client gets a clear error. The node's Unix socket and all other nodes still work, and n1 still
    // accepts replicas.
    let error = Run::of(&mut run::cairn(&node.endpoint, ["cluster", "status", "--timeout", "1s"])).expect(5).error();
    assert_eq!((&error["code"], &error["outcome"]), (&"unavailable".into(), &"none".into()), "{error}");
    let file = files::random(&cluster.scratch(), "in-a-crowd", 3 * files::BLOCK, 1);
    let saved = cluster.cairn("n2", ["save".as_ref(), "in-a-crowd".as_ref(), file.as_os_str()]).expect(0).json();
    assert_eq!(saved["replicas"].as_array().unwrap().len(), 2, "{saved}");
    let socket = format!("unix:{}", node.dir.join("cairnd.sock").display());
    Run::of(&mut run::cairn(&socket, ["load", "in-a-crowd"])).expect(0);
    let peak = peak_kib(u32::try_from(node.pid).unwrap());
    assert!(peak < PEAK_KIB_MAX, "{} MiB", peak >> 10);

    drop(connections);
    until("the node accepts connections again", || (cluster.cairn("n1", ["ls"]).code == 0).then_some(()));
}
