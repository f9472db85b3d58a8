//! The node that a command starts for itself. It has only copies, so its directory can be deleted between two runs.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf, absolute};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::key::Key;
use cairn_client_protocol::key::local::OPERATOR_FILE;
use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::KeyConnect;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use tempfile::TempDir;
use tokio::net::{TcpSocket, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::args::{Store, ToArgs};

/// The lease on a history. Each renewal is a paid request.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(60);
/// Time that the node gets to listen.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Interval at which a dead node is started again.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// Settings of glibc. By default, each thread keeps the large buffers that it has freed.
const ALLOCATOR: [(&str, &str); 3] =
    [("MALLOC_ARENA_MAX", "1"), ("MALLOC_MMAP_THRESHOLD_", "2097152"), ("MALLOC_TRIM_THRESHOLD_", "8388608")];

/// The way in which a node depends on its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coupling {
    /// It works on while the store is unreachable.
    Loose,
    /// It also starts while a directory that has served as its store is missing.
    Offline,
    /// An agent's lease ends when the store is unreachable.
    Fenced,
    /// Each save waits for its upload, and a removal deletes the history.
    Mirrored,
}

/// A running node. Dropping it kills the process, whose acknowledged work is durable.
///
/// The node also dies with the thread that has started it.
pub struct EmbeddedNode {
    command: RefCell<Command>,
    child: RefCell<Child>,
    dir: PathBuf,
    endpoint: String,
    _ports: [TcpSocket; 2],
    _temporary: Option<TempDir>,
}

impl EmbeddedNode {
    /// Starts a node that writes to the store, in `dir` or in a temporary directory. `name` is the one that
    /// `--must-exist` refers to, and `None` stands for any.
    pub async fn writing(
        store: &Store,
        args: &ToArgs,
        name: Option<&Name>,
        dir: Option<&Path>,
        lease: Duration,
        coupling: Coupling,
    ) -> Result<Self, Report> {
        let mut command = store.command(&["embedded"])?;
        command.arg(format!("--lease-ms={}", lease.as_millis())).args(match coupling {
            Coupling::Loose => None,
            Coupling::Offline => Some("--offline"),
            Coupling::Fenced => Some("--fenced"),
            Coupling::Mirrored => Some("--mirrored"),
        });
        if args.must_exist {
            command.arg("--must-exist").args(name.map(|name| format!("--name={name}")));
        }
        command.args(args.retain_within.map(|age| format!("--set=global.retain_within={}ms", age.as_millis())));
        command.args(args.retain_daily.map(|days| format!("--set=global.retain_daily={days}")));
        command.args(args.upload_rate.map(|rate| format!("--set=global.rate={rate}")));
        match dir {
            Some(dir) => Self::start(command, dir, None).await,
            None => Self::start_below(command, &std::env::temp_dir()).await,
        }
    }

    /// Starts a node that only reads the store, in a temporary directory below `parent`.
    pub async fn reading(store: &Store, parent: &Path) -> Result<Self, Report> {
        Self::start_below(store.command(&["embedded"])?, parent).await
    }

    async fn start_below(command: Command, parent: &Path) -> Result<Self, Report> {
        let made = tempfile::Builder::new()
            .prefix(".cairn-node-")
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir_in(parent);
        let temporary = made.map_err(Report::io(format!("cannot create a directory in {}", parent.display())))?;
        let dir = temporary.path().to_owned();
        Self::start(command, &dir, Some(temporary)).await
    }

    async fn start(mut command: Command, dir: &Path, temporary: Option<TempDir>) -> Result<Self, Report> {
        let failed = || Report::io("cannot start the storage process");
        let dir = absolute(dir).map_err(failed())?;
        let (rpc_port, endpoint) = reserve_port().map_err(failed())?;
        let (data_port, data) = reserve_port().map_err(failed())?;
        command.arg("--dir").arg(&dir).arg(format!("--die-with-parent={}", std::process::id()));
        command.args([format!("--set=listen.rpc={endpoint}"), format!("--set=listen.data={data}")]);
        // The node must outlast a Ctrl-C, for the last upload. The service manager watches only this process.
        command.process_group(0).env_remove("NOTIFY_SOCKET").envs(ALLOCATOR).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).spawn().map_err(failed())?;
        let output = child.stdout.take();
        command.stdout(Stdio::null());
        let node = Self {
            command: command.into(),
            child: child.into(),
            dir,
            endpoint,
            _ports: [rpc_port, data_port],
            _temporary: temporary,
        };
        let read_refusal = || serde_json::from_str::<Error>(&BufReader::new(output?).lines().next()?.ok()?).ok();
        if let Ok(Some(refusal)) = spawn_blocking(read_refusal).await {
            return Err(refusal.into());
        }
        if timeout(START_TIMEOUT, node.listens()).await != Ok(true) {
            let hint = format!("see its error above; if {} is damaged, remove it", node.dir.display());
            return Err(Report { hint: Some(hint), ..Report::internal("the storage process has not started") });
        }
        Ok(node)
    }

    async fn listens(&self) -> bool {
        while self.is_running() && TcpStream::connect(&self.endpoint).await.is_err() {
            sleep(START_CHECK_INTERVAL).await;
        }
        self.is_running()
    }

    /// Returns its address, as `HOST:PORT`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(crate) fn key_file(&self) -> PathBuf {
        self.dir.join(OPERATOR_FILE)
    }

    /// Returns a client with the rights of the node's operator.
    pub fn client(&self, timeout: Duration) -> Client {
        Client::with_connect(Arc::new(KeyConnect::File(self.key_file())), vec![self.endpoint.clone()], timeout)
    }

    /// Starts the node again whenever it has exited.
    pub async fn keep_running(&self) -> ! {
        let mut exits = signal(SignalKind::child()).ok();
        loop {
            if let Some(exits) = exits.as_mut().filter(|_| self.is_running()) {
                exits.recv().await;
            }
            sleep(RESTART_INTERVAL).await;
            if !self.is_running() {
                match self.command.borrow_mut().spawn() {
                    Ok(child) => drop(self.child.replace(child)),
                    Err(error) => tracing::warn!("cannot restart the storage process: {error}"),
                }
            }
        }
    }

    /// An error means that the agent has reaped the process, together with those of a failed guard.
    fn is_running(&self) -> bool {
        matches!(self.child.borrow_mut().try_wait(), Ok(None))
    }
}

impl Drop for EmbeddedNode {
    fn drop(&mut self) {
        if self.is_running() {
            let child = self.child.get_mut();
            // Both calls fail only if the process is gone.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Returns a client for the node that another process has embedded in `dir`.
pub fn connect(dir: &Path, timeout: Duration) -> Option<Client> {
    let key = Key::read(&dir.join(OPERATOR_FILE)).ok()?;
    Some(Client::with_connect(Arc::new(KeyConnect::Given(key.clone())), key.endpoints, timeout))
}

/// Replaces the default hint of an unreachable store, which refers to a cluster.
pub fn with_hint(error: Error) -> Error {
    match error {
        Error { code: Code::Unavailable, hint: None, .. } => {
            error.hint("check the URL, the credentials and the network")
        }
        error => error,
    }
}

/// Returns a free address, with a socket that keeps the kernel from giving its port to any other process. The node can
/// still listen there, because that socket never does.
fn reserve_port() -> io::Result<(TcpSocket, String)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?.to_string();
    Ok((socket, address))
}
