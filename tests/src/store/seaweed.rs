//! A SeaweedFS server on loopback, behind a proxy that can alter uploads.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use serde_json::json;
use tempfile::TempDir;

use super::s3::{BUCKET, KEY, SECRET, url_at, variables};
use crate::wait::{WAIT_TIMEOUT, until};
use crate::{ports, skipped};

/// The services of `weed server`. Each has an HTTP port and, above it, a gRPC port.
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];
/// Offsets of ports from the first one.
const FILER: u16 = 4;
const S3: u16 = 6;
const PROXY: u16 = 8;

/// A `weed server` process with one bucket. Dropping it kills the process and removes its files.
pub struct Seaweed {
    server: Child,
    ports: Range<u16>,
    proxy: Arc<Proxy>,
    dir: TempDir,
}

impl Seaweed {
    /// The text that [`Seaweed::damage`] alters.
    pub const FRAGILE: &str = "<fragile>";

    /// Starts the server. If `weed` is not in `PATH`, reports the test as skipped and returns `None`.
    pub fn start() -> Option<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let Some(weed) = std::env::split_paths(&path).map(|dir| dir.join("weed")).find(|weed| weed.is_file()) else {
            skipped("SeaweedFS is missing: run `. tests/need.sh; want weed seaweedfs`");
            return None;
        };
        let dir = tempfile::tempdir().expect("a temporary directory");
        let credentials = json!([{ "accessKey": KEY, "secretKey": SECRET }]);
        let user = json!({ "name": "tests", "credentials": credentials, "actions": ["Read", "Write", "List"] });
        std::fs::write(dir.path().join("s3.json"), json!({ "identities": [user] }).to_string()).expect("s3.json");
        let ports = ports::reserve(PROXY + 1);
        let mut command = Command::new(weed);
        command.current_dir(dir.path()).env_clear().env("HOME", dir.path());
        // A new server delays every volume after its first by 15 s.
        command.env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1");
        command.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"]);
        command.args(["-volume.minFreeSpace=0", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        for (service, port) in SERVICES.into_iter().zip(ports.clone().step_by(2)) {
            command.args([format!("-{service}.port={port}"), format!("-{service}.port.grpc={}", port + 1)]);
        }
        let log = File::create(dir.path().join("log")).expect("a log file");
        let server = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("weed starts");
        let proxy = Proxy::start(ports.start + PROXY, ports.start + S3);
        let mut new = Self { server, ports, proxy, dir };
        until("SeaweedFS accepts writes", || {
            let log = || std::fs::read_to_string(new.dir.path().join("log")).unwrap_or_default();
            assert!(new.server.try_wait().expect("a child").is_none(), "weed has exited: {}", log());
            connect(new.ports.start + S3).ok()?;
            new.create_bucket().ok()?.starts_with("HTTP/1.0 201").then_some(())
        });
        Some(new)
    }

    /// Returns the `global.url` value for this server.
    pub fn url(&self) -> String {
        url_at(self.ports.start + PROXY)
    }

    /// Returns environment variables with valid credentials.
    pub fn env(&self) -> Vec<(String, String)> {
        variables(SECRET)
    }

    /// Returns environment variables with a wrong secret.
    pub fn wrong_env(&self) -> Vec<(String, String)> {
        variables("guessed")
    }

    /// Alters up to `times` further occurrences of [`Seaweed::FRAGILE`] on their way to the server. Returns the
    /// number that was left from the previous call.
    pub fn damage(&self, times: u32) -> u32 {
        self.proxy.flips.swap(times, Ordering::SeqCst)
    }

    /// Writes a file into the bucket's directory, which creates the bucket and its first volume. Returns the reply.
    fn create_bucket(&self) -> io::Result<String> {
        let mut filer = connect(self.ports.start + FILER)?;
        filer.set_read_timeout(Some(WAIT_TIMEOUT))?;
        filer.write_all(format!("PUT /buckets/{BUCKET}/ready HTTP/1.0\r\nContent-Length: 1\r\n\r\n.").as_bytes())?;
        io::read_to_string(filer)
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
        self.proxy.is_stopped.store(true, Ordering::SeqCst);
        // Wake the thread that accepts connections.
        let _ = connect(self.ports.start + PROXY);
        // No option moves these sockets.
        for (service, port) in SERVICES.into_iter().zip(self.ports.clone().step_by(2)) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{}.sock", port + 1));
        }
    }
}

/// A TCP proxy between two loopback ports.
#[derive(Default)]
struct Proxy {
    /// Number of bytes that are still to be altered.
    flips: AtomicU32,
    is_stopped: AtomicBool,
}

impl Proxy {
    fn start(port: u16, target: u16) -> Arc<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the port is reserved");
        let proxy = Arc::new(Self::default());
        let shared = proxy.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !shared.is_stopped.load(Ordering::SeqCst)) {
                let Ok(server) = connect(target) else { continue };
                let proxy = shared.clone();
                std::thread::spawn(move || proxy.relay(&client, &server));
            }
        });
        proxy
    }

    /// Forwards both directions until one side closes its connection.
    fn relay(&self, mut client: &TcpStream, mut server: &TcpStream) {
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let _ = io::copy(&mut server, &mut client);
                let _ = client.shutdown(Shutdown::Both);
            });
            let mut buffer = vec![0; 64 << 10];
            while let Ok(length @ 1..) = client.read(&mut buffer) {
                self.alter(&mut buffer[..length]);
                if server.write_all(&buffer[..length]).is_err() {
                    break;
                }
            }
            let _ = server.shutdown(Shutdown::Both);
        });
    }

    fn alter(&self, bytes: &mut [u8]) {
        let fragile = Seaweed::FRAGILE.as_bytes();
        if self.flips.load(Ordering::SeqCst) > 0
            && let Some(at) = bytes.windows(fragile.len()).position(|window| window == fragile)
            && self.flips.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
        {
            bytes[at] ^= 1;
        }
    }
}

fn connect(port: u16) -> io::Result<TcpStream> {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port))
}
