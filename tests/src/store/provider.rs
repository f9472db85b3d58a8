//! Real Ceph, MinIO and Garage on loopback. The scripts in `servers/` start them.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::s3::{BUCKET, PREFIX, url_at};
use crate::peer::Peer;
use crate::wait::until;
use crate::{Run, ports, skipped};

/// Dummy credentials, in the form that Garage requires.
const KEY: &str = "GK000000000000000000000001";
const SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000002";
/// The variable that names the directory into which Ceph's packages are unpacked.
const CEPH_VARIABLE: &str = "CAIRN_TEST_CEPH";
/// Number of ports of one server.
const PORTS: u16 = 10;

/// A server with one bucket. Dropping it kills its processes and removes its files.
pub struct Provider {
    port: u16,
    server: Option<Peer>,
    dir: TempDir,
}

impl Provider {
    /// Starts Ceph's gateway, or reports the test as skipped.
    pub fn ceph() -> Option<Self> {
        if std::env::var_os(CEPH_VARIABLE).is_none() {
            skipped("Ceph is not installed: run `. tests/need.sh; . .ci/programs.sh; need_providers`");
            return None;
        }
        Some(Self::start(include_str!("servers/ceph.sh")))
    }

    /// Starts MinIO with versions and Object Lock, or reports the test as skipped.
    pub fn minio() -> Option<Self> {
        Peer::command("minio").map(|_| Self::start(include_str!("servers/minio.sh")))
    }

    /// Starts Garage, or reports the test as skipped.
    pub fn garage() -> Option<Self> {
        Peer::command("garage").map(|_| Self::start(include_str!("servers/garage.sh")))
    }

    /// Returns the URL of a directory in the bucket.
    pub fn url(&self, folder: &str) -> String {
        url_at(self.port).replace('?', &format!("/{folder}?"))
    }

    /// Returns environment variables with valid credentials.
    pub fn env(&self) -> Vec<(String, String)> {
        vec![("AWS_ACCESS_KEY_ID".into(), KEY.into()), ("AWS_SECRET_ACCESS_KEY".into(), SECRET.into())]
    }

    /// Overwrites an object, whose key begins with a directory of [`Provider::url`].
    pub fn damage(&self, key: &str) {
        Run::of(&mut self.script(&format!("put /{PREFIX}/{key} --data damaged"))).expect(0);
    }

    fn start(script: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut new = Self { port: ports::reserve(PORTS).start, server: None, dir };
        let (ready, log) = (new.dir.path().join("ready"), new.dir.path().join("log"));
        let mut command = new.script(&format!("exec 2>&1\n{script}\ntouch ready\nwait"));
        command.stdin(Stdio::null()).stdout(File::create(&log).expect("a log file")).process_group(0);
        let server = new.server.insert(Peer(command.spawn().expect("bash starts")));
        until("the server has a bucket", || {
            let has_exited = server.0.try_wait().expect("a child").is_some();
            assert!(!has_exited, "the server has exited: {}", fs::read_to_string(&log).unwrap_or_default());
            ready.exists().then_some(())
        });
        new
    }

    /// Returns a command without the test's proxies and credentials.
    fn script(&self, text: &str) -> Command {
        let mut command = Command::new("bash");
        command.arg("-c").arg([include_str!("servers/common.sh"), text].concat()).current_dir(self.dir.path());
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == CEPH_VARIABLE));
        command.envs([("BUCKET", BUCKET), ("KEY", KEY), ("SECRET", SECRET)]);
        command.env("HOME", self.dir.path()).env("PORT", self.port.to_string());
        command
    }
}
