//! One node of a site: its configuration, its data directory and its process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use cairn_client_requests::connection::Client;
use cairn_store::node::{NodeName, Role};
use rustix::process::{Pid, Signal, kill_process};

use crate::bins;
use crate::cluster::gone;
use crate::wait::{until, within};

/// Time for a node to exit or suspend after a signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of log lines to include in error messages.
const LOG_TAIL_LINES: usize = 12;

/// Addresses of a node.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// Address of the RPC service, as clients reach it.
    pub rpc: String,
    /// Address of the data plane.
    pub data: String,
    /// Address for health and metrics.
    pub http: String,
    /// Host that the node advertises to others. `None` on loopback.
    pub advertise: Option<String>,
}

/// One node.
pub struct Host {
    /// Node name.
    pub name: NodeName,
    /// Node role.
    pub role: Role,
    /// Listening addresses.
    pub addresses: Addresses,
    /// Data directory.
    pub dir: PathBuf,
    /// Command prefix before `cairnd`, such as `ip netns exec NAME`.
    pub before: Vec<OsString>,
    /// Flags of `cairnd start`.
    pub flags: Vec<String>,
    /// Environment variables for every start of the node.
    pub env: Vec<(String, String)>,
    config_dir: PathBuf,
    process: Process,
    /// Offset in the log file at which the output of the latest process begins.
    output_offset: u64,
}

enum Process {
    None,
    Own(Child),
    /// Id of a process that is not a child of this process.
    Other(i32),
}

/// A byte counter in a node's `/metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    /// Bytes sent with `sendfile`.
    Sendfile,
    /// Bytes written with `O_DIRECT`.
    Direct,
    /// Copies stored as patches.
    Patches,
    /// Stacks that got a new base.
    Compactions,
}

impl Counter {
    fn metric(self) -> &'static str {
        match self {
            Self::Sendfile => "cairn_sendfile_bytes_total",
            Self::Direct => "cairn_direct_write_bytes_total",
            Self::Patches => "cairn_patches_total",
            Self::Compactions => "cairn_compactions_total",
        }
    }
}

impl Host {
    /// Writes the node's configuration into `root/<name>`. The data directory is `node_dir`, relative to that
    /// directory.
    pub(super) fn new(
        root: &Path,
        name: NodeName,
        role: Role,
        addresses: Addresses,
        settings: &[(&str, &str)],
        node_dir: &str,
    ) -> anyhow::Result<Self> {
        let config_dir = root.join(name.as_str());
        let all = |address: &str| match (&addresses.advertise, address.rsplit_once(':')) {
            (Some(_), Some((_, port))) => format!("0.0.0.0:{port}"),
            _ => address.to_owned(),
        };
        let mut keys = BTreeMap::from([
            ("node.name", name.to_string()),
            ("node.role", role.to_string()),
            ("node.zone", format!("zone-of-{name}")),
            ("node.dir", node_dir.to_owned()),
            ("listen.rpc", all(&addresses.rpc)),
            ("listen.data", all(&addresses.data)),
            ("listen.http", all(&addresses.http)),
        ]);
        keys.extend(addresses.advertise.iter().map(|host| ("node.advertise", host.clone())));
        keys.extend(addresses.advertise.iter().map(|_| ("listen.insecure", "true".to_owned())));
        keys.extend(settings.iter().map(|(key, value)| (*key, (*value).to_owned())));
        let value = |key: &str, value: &str| match key {
            "listen.insecure" => format!("{key} = {value}\n"),
            _ => format!("{key} = \"{value}\"\n"),
        };
        let text: String = keys.iter().map(|(key, text)| value(key, text)).collect();
        fs::create_dir_all(&config_dir)?;
        fs::write(config_dir.join("cairnd.toml"), text)?;
        let dir = config_dir.join(node_dir).components().collect();
        let (before, flags, env) = (Vec::new(), Vec::new(), Vec::new());
        Ok(Self {
            name,
            role,
            addresses,
            dir,
            before,
            flags,
            env,
            config_dir,
            process: Process::None,
            output_offset: 0,
        })
    }

    /// Configures a host that runs in its own network namespace.
    ///
    /// # Errors
    /// The configuration cannot be written.
    pub fn apart(
        root: &Path,
        name: NodeName,
        role: Role,
        address: &str,
        before: Vec<OsString>,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let at = |port: u16| format!("{address}:{port}");
        let advertise = Some(address.to_owned());
        let addresses = Addresses { rpc: at(7420), data: at(7421), http: at(7422), advertise };
        Ok(Self { before, ..Self::new(root, name, role, addresses, settings, ".")? })
    }

    /// Returns the command `cairnd VERB --config …` for this node, with its command prefix.
    pub fn cairnd(&self, verb: &str) -> Command {
        let mut words = self.before.iter().cloned().chain([bins::cairnd().into_os_string()]);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.env_remove("CAIRN_ENDPOINTS").env_remove("CAIRN_EPOCH");
        command.args(words).arg(verb).arg("--config").arg(self.config_dir.join("cairnd.toml"));
        command
    }

    /// Starts the node's process, which is killed when the calling thread exits.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn spawn(&mut self, env: &[(&str, &str)]) -> anyhow::Result<()> {
        ensure!(!self.runs(), "{} is already running", self.name);
        let log = fs::File::options().create(true).append(true).open(self.log())?;
        self.output_offset = log.metadata()?.len();
        let mut command = self.cairnd("start");
        command.args(&self.flags).args(["--die-with-parent", &std::process::id().to_string()]);
        command.envs(self.env.iter().map(|(key, value)| (key, value))).envs(env.iter().copied());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Process::Own(command.spawn().with_context(|| format!("cannot start {}", self.name))?);
        Ok(())
    }

    /// Takes control of a process that another process started.
    pub(super) fn adopt(&mut self, pid: i32) {
        self.process = Process::Other(pid);
    }

    /// Returns the process id, or `None` if the node is not running.
    pub fn pid(&self) -> Option<i32> {
        match &self.process {
            Process::None => None,
            Process::Own(child) => i32::try_from(child.id()).ok(),
            Process::Other(pid) => Some(*pid),
        }
    }

    /// Returns whether the node has a process. That process may have exited in the meantime: see [`Host::ended`].
    pub fn runs(&self) -> bool {
        !matches!(self.process, Process::None)
    }

    /// Returns the exit status if the process has exited. Each status is returned only once.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = match &mut self.process {
            Process::None => None,
            Process::Own(child) => child.try_wait().ok().flatten(),
            // Only the parent of a process can read its exit status.
            Process::Other(pid) => gone(*pid).then(ExitStatus::default),
        }?;
        self.process = Process::None;
        Some(status)
    }

    /// Sends a signal to the node's process.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid().and_then(Pid::from_raw) {
            let _ = kill_process(pid, signal);
        }
    }

    pub(super) fn send_kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Kills the node's process and waits for it to exit.
    pub fn kill(&mut self) {
        self.send_kill();
        match std::mem::replace(&mut self.process, Process::None) {
            Process::None => {}
            Process::Own(mut child) => drop(child.wait()),
            Process::Other(pid) => until("the node has exited", || gone(pid).then_some(())),
        }
    }

    /// Sends SIGTERM and waits for the node to exit.
    ///
    /// # Errors
    /// The node does not exit in time, or exits with an error.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM);
        let status = within(SIGNAL_TIMEOUT, "the node has exited", || match self.runs() {
            true => Ok(self.ended()),
            false => Ok(Some(ExitStatus::default())),
        });
        let status = status.with_context(|| self.name.clone())?;
        ensure!(status.success(), "{} exited with {status}: {}", self.name, self.log_tail());
        Ok(())
    }

    /// Sends SIGSTOP and waits until all threads are suspended. Any fsync that was in progress has then completed.
    ///
    /// # Errors
    /// The threads are not suspended in time.
    pub fn hold(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP);
        let Some(pid) = self.pid() else { return Ok(()) };
        within(SIGNAL_TIMEOUT, "every thread is suspended", || {
            let tasks = fs::read_dir(format!("/proc/{pid}/task"))?;
            let still = tasks.flatten().all(|task| {
                let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                // A thread that has just exited counts as suspended.
                stat.is_empty() || stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with(['T', 'Z', 'X']))
            });
            Ok(still.then_some(()))
        })
    }

    /// Returns a client that uses only this node.
    pub fn client(&self, timeout: Duration) -> Client {
        Client::new(vec![self.addresses.rpc.clone()], timeout)
    }

    /// Returns the path of the log file, to which every process of this node appends.
    pub fn log(&self) -> PathBuf {
        self.config_dir.join("cairnd.log")
    }

    /// Returns the log output of the latest process.
    pub fn output(&self) -> String {
        let mut output = Vec::new();
        if let Ok(mut log) = fs::File::open(self.log()) {
            let _ = log.seek(SeekFrom::Start(self.output_offset)).and_then(|_| log.read_to_end(&mut output));
        }
        String::from_utf8_lossy(&output).into_owned()
    }

    /// Returns the last lines of the latest process's log output.
    pub fn log_tail(&self) -> String {
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Returns whether the start of the Raft log has been purged after a snapshot.
    pub fn has_purged(&self) -> bool {
        !self.dir.join("log/r-00_000_000_000_000_000_000.wal").exists()
    }

    /// Returns the value of a counter since the node started, or 0 if the node does not reply.
    pub fn counted(&self, counter: Counter) -> u64 {
        let text = get(&self.addresses.http, "/metrics").unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(counter.metric()));
        line.and_then(|value| value.trim().parse::<f64>().ok()).map_or(0, |value| value as u64)
    }
}

/// Sends an HTTP GET request and returns the raw reply.
fn get(address: &str, path: &str) -> anyhow::Result<String> {
    let limit = Some(Duration::from_secs(3));
    let mut stream = TcpStream::connect_timeout(&address.parse()?, Duration::from_secs(1))?;
    stream.set_read_timeout(limit)?;
    stream.set_write_timeout(limit)?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}
