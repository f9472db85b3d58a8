//! The peer for metadata and small saves: a three-member etcd cluster, and clients that put keys over gRPC.

mod put;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::time::sleep;

pub(crate) use self::put::Put;
use crate::program::{Running, free_ports, tied};
use crate::scratch::{Ground, failed};
use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;

/// Largest value of a put, in bytes: etcd's default request limit of 1.5 MiB, minus room for the key and the header.
pub(crate) const VALUE_BYTES_MAX: u64 = (1536 - 1) << 10;

const MEMBERS: usize = 3;
/// Time-out for the members to elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time-out of one check.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds the `etcd` program. The error explains how to install it.
pub(crate) fn find() -> Result<Box<Path>, Report> {
    on_path("etcd").ok_or_else(|| {
        let hint = "install it (Debian: apt-get install etcd-server), or pass --without-peers";
        Report { hint: Some(hint.into()), ..Report::internal("cannot find etcd on PATH") }
    })
}

/// A three-member etcd cluster, which is stopped on drop.
pub(crate) struct Etcd {
    _members: Vec<Running>,
    /// Client endpoints as `HOST:PORT`, with the leader first.
    endpoints: Vec<String>,
}

impl Etcd {
    /// Starts the members with their data in the scratch directory, and waits for a leader. Deletes the data of an
    /// earlier cluster, which must have been stopped.
    pub(crate) async fn start(program: &Path, ground: &Ground) -> Result<Self, Report> {
        let addresses = free_ports::<{ 2 * MEMBERS }>()?.map(|port| format!("127.0.0.1:{port}"));
        let (clients, peers) = addresses.split_at(MEMBERS);
        let all: Vec<String> = peers.iter().enumerate().map(|(nth, peer)| format!("m{nth}=http://{peer}")).collect();
        let dir = ground.folder("etcd")?;
        fs::remove_dir_all(&dir).map_err(failed("remove", &dir))?;
        let mut members = Vec::new();
        for (nth, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let (name, client, peer) = (format!("m{nth}"), format!("http://{client}"), format!("http://{peer}"));
            let mut member = tied(program);
            // Clear the environment, from which etcd would also read settings.
            member.env_clear().stdout(Stdio::null()).stderr(Stdio::null());
            member.args(["--name", &name]).arg("--data-dir").arg(dir.join(&name));
            member.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            member.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            member.args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"]);
            members.push(Running::spawn(&mut member)?);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(leader) = clients.iter().position(|endpoint| leads(endpoint)) {
                let (before, from) = clients.split_at(leader);
                return Ok(Self { _members: members, endpoints: [from, before].concat() });
            }
            if members.iter_mut().any(Running::has_ended) || Instant::now() >= deadline {
                let hint = "pass --without-peers to measure without etcd";
                return Err(Report { hint: Some(hint.into()), ..Report::internal("etcd did not elect a leader") });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the endpoint for client `nth`, round-robin from the leader.
    pub(crate) fn endpoint(&self, nth: usize) -> &str {
        self.endpoints.get(nth % MEMBERS).map_or("", String::as_str)
    }
}

/// Returns whether the member at `endpoint` reports itself as the leader.
fn leads(endpoint: &str) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(endpoint)?;
        stream.set_read_timeout(Some(POLL_TIMEOUT))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    };
    ask().is_ok_and(|text| text.lines().any(|line| line == "etcd_server_is_leader 1"))
}
