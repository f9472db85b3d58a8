//! A client that has at most one key, and cannot find those that nodes leave on their machine.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::key::local::RUNTIME_VARIABLE;
use cairn_client_protocol::key::{KEY_VARIABLE, Key};
use cairn_client_protocol::wire::{self, Body, Pull, Refusal, RefusalCode};
use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::{self, Connect, DialError, KeyConnect, Stream};
use cairn_store::id::{CopyId, RequestId};
use cairn_tests::wait::WAIT_TIMEOUT;
use cairn_tests::{Run, files, run};
use futures::future::BoxFuture;
use tempfile::TempDir;
use tokio::net::TcpStream;
use uuid::Uuid;

use super::RUNTIME;

/// A client with its own working directory. That directory contains a small file `state` with unique content.
pub(super) struct User {
    dir: TempDir,
    has_key: bool,
}

impl User {
    pub(super) fn keyless() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("state"), Uuid::now_v7().to_string()).unwrap();
        Self { dir, has_key: false }
    }

    /// Creates a client whose key file contains `text`.
    pub(super) fn with(text: &str) -> Self {
        let user = Self { has_key: true, ..Self::keyless() };
        fs::write(user.key_file(), text).unwrap();
        fs::set_permissions(user.key_file(), Permissions::from_mode(0o600)).unwrap();
        user
    }

    /// Creates a client with a copy of a key file.
    pub(super) fn with_copy_of(file: &Path) -> Self {
        Self::with(&fs::read_to_string(file).unwrap())
    }

    /// Creates a client with the key that `cairn key new` or `cairn key renew` has printed.
    #[track_caller]
    pub(super) fn issued(printed: Run) -> Self {
        Self::with(printed.expect(0).json()["key"].as_str().unwrap())
    }

    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.path("key")
    }

    pub(super) fn key(&self) -> Key {
        Key::read(&self.key_file()).unwrap()
    }

    /// Gives a command this client's directory and key.
    pub(super) fn equip<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.current_dir(self.dir.path()).env(RUNTIME_VARIABLE, self.path("no-node-runs-here"));
        command.env_remove("CAIRN_ENDPOINTS").env_remove(KEY_VARIABLE);
        command.envs(self.has_key.then(|| (KEY_VARIABLE, self.key_file())))
    }

    pub(super) fn command(&self, endpoint: &str, line: &str) -> Command {
        let mut command = run::cairn(endpoint, line.split(' '));
        self.equip(&mut command);
        command
    }

    #[track_caller]
    pub(super) fn run(&self, endpoint: &str, line: &str) -> Run {
        Run::of(&mut self.command(endpoint, line))
    }

    /// Asserts that this client loads `name` with the content of `expected`.
    #[track_caller]
    pub(super) fn assert_loads(&self, endpoint: &str, name: &str, expected: &Path) {
        self.run(endpoint, &format!("load {name} --force --out loaded")).expect(0);
        files::same(&self.path("loaded"), expected);
    }

    /// Returns a client of the library with this key. It keeps its connection between requests.
    pub(super) fn client(&self, endpoint: &str) -> Client {
        Client::with_connect(Arc::new(KeyConnect::Given(self.key())), vec![endpoint.to_owned()], WAIT_TIMEOUT)
    }

    /// Connects to an RPC port or a data port, and exchanges the greeting.
    pub(super) fn dial(&self, address: &str) -> Result<Box<dyn Stream>, DialError> {
        RUNTIME.block_on(dial::dial(self, address, WAIT_TIMEOUT))
    }

    /// Returns the frame with which a port refuses this client.
    #[track_caller]
    pub(super) fn refusal(&self, address: &str) -> Refusal {
        match self.dial(address).map(drop) {
            Err(DialError::Refused(refusal)) => refusal,
            other => panic!("{address} sent no refusal: {other:?}"),
        }
    }
}

impl Connect for User {
    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            match self.has_key {
                true => KeyConnect::File(self.key_file()).connect(endpoint).await,
                false => Ok(Box::new(TcpStream::connect(endpoint).await?) as Box<dyn Stream>),
            }
        })
    }
}

/// Blocks on `work` for at most [`WAIT_TIMEOUT`].
#[track_caller]
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, work).await }).expect("the peer replies in time")
}

/// Sends a frame and returns the reply. `None` if the node closes the connection instead.
#[track_caller]
pub(super) fn exchange<A: Body>(stream: &mut Box<dyn Stream>, request: &impl Body) -> Option<A> {
    block_on(async {
        wire::send(stream, request).await.ok()?;
        wire::receive(stream).await.ok()
    })
}

/// Returns the request for the copy whose path `cairn load` has printed.
#[track_caller]
pub(super) fn pull_of(loaded: Run) -> Pull {
    let path = PathBuf::from(loaded.expect(0).json()["path"].as_str().unwrap());
    let copy = CopyId(path.file_stem().unwrap().to_str().unwrap().parse().unwrap());
    Pull { request: RequestId(Uuid::now_v7()), copy, from_block: 0 }
}

/// Returns the request for a backup of the cluster's metadata.
pub(super) fn backup() -> wire::AskBackup {
    wire::AskBackup { wait: Duration::from_secs(30), of: wire::BackupOf::Cluster }
}

/// Asserts that a refusal frame concerns the caller's key, and names the reason.
#[track_caller]
pub(super) fn assert_key_refused(refusal: &Refusal, reason: &str) {
    assert!(matches!(refusal.code, RefusalCode::Stranger | RefusalCode::Removed), "{refusal}");
    assert!(refusal.message.contains(reason), "expected {reason:?}: {refusal}");
}
