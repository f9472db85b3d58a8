//! A node that is set up by hand. It has its own runtime directory, so it shares no keys with other nodes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use cairn_client_protocol::key::KEY_VARIABLE;
use cairn_client_protocol::key::local::RUNTIME_VARIABLE;
use cairn_tests::wait::until;
use cairn_tests::{Run, bins, ports, run, tied};
use tempfile::TempDir;

/// A machine with one node. Dropping it kills the node.
pub(super) struct Machine {
    pub(super) rpc: String,
    pub(super) data: String,
    pub(super) http: String,
    dir: TempDir,
    name: String,
    process: Option<Child>,
}

impl Machine {
    /// Writes the node's configuration, with `settings` in addition to the defaults.
    pub(super) fn new(name: &str, settings: &[(&str, &str)]) -> Self {
        let mut ports = ports::reserve(3);
        let [rpc, data, http] = [(); 3].map(|()| format!("127.0.0.1:{}", ports.next().unwrap()));
        let mut keys = BTreeMap::from([
            ("node.name", name),
            ("node.dir", "data"),
            ("listen.rpc", rpc.as_str()),
            ("listen.data", data.as_str()),
            ("listen.http", http.as_str()),
            ("limits.down_after", "10s"),
            ("log.audit", "true"),
            ("log.format", "json"),
        ]);
        keys.extend(settings.iter().copied());
        let text: String = keys.iter().map(|(key, value)| format!("{key} = \"{value}\"\n")).collect();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("cairnd.toml"), text).unwrap();
        Self { rpc, data, http, dir, name: name.into(), process: None }
    }

    /// Creates a cluster with this node, and starts it.
    pub(super) fn found(mut self) -> Self {
        self.cairnd("init").expect(0);
        self.start();
        self
    }

    /// Joins with an invitation, and starts the node.
    pub(super) fn join(mut self, token: &str) -> Self {
        self.cairnd(&format!("join --token {token}")).expect(0);
        self.start();
        self
    }

    /// Returns the token of a new invitation.
    pub(super) fn invite(&self) -> String {
        self.cairn("node invite").expect(0).json()["token"].as_str().unwrap().to_owned()
    }

    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Returns the path of the log of the node's latest start.
    pub(super) fn log(&self) -> PathBuf {
        self.path("log")
    }

    pub(super) fn cairnd_command(&self, line: &str) -> Command {
        let mut command = Command::new(bins::cairnd());
        command.args(["-o", "json"]).args(line.split(' ')).arg("--config").arg(self.path("cairnd.toml"));
        self.here(command)
    }

    #[track_caller]
    pub(super) fn cairnd(&self, line: &str) -> Run {
        Run::of(&mut self.cairnd_command(line))
    }

    /// Runs `cairn` as the node's own user.
    #[track_caller]
    pub(super) fn cairn(&self, line: &str) -> Run {
        Run::of(&mut self.here(run::cairn(&self.rpc, line.split(' '))))
    }

    fn here(&self, mut command: Command) -> Command {
        command.current_dir(self.dir.path()).env(RUNTIME_VARIABLE, self.path("run")).env_remove(KEY_VARIABLE);
        command
    }

    /// Starts the node without waiting for it.
    pub(super) fn spawn(&mut self) {
        let mut command = self.cairnd_command("start");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(self.log()).unwrap());
        self.process = Some(tied::spawn(command));
    }

    /// Starts the node, and waits until it serves its own user and the leader has marked it up.
    pub(super) fn start(&mut self) {
        self.spawn();
        until("the node serves", || {
            let shown = self.cairn(&format!("node show {}", self.name));
            (shown.code == 0 && shown.json()["nodes"][0]["state"] != "down").then_some(())
        });
    }

    pub(super) fn until_exit(&mut self) -> ExitStatus {
        until("the node has exited", || self.process.as_mut().unwrap().try_wait().unwrap())
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for Machine {
    #[allow(clippy::print_stderr, reason = "prints the end of the node's log when a test fails")]
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(8);
            log.lines().skip(skipped).for_each(|line| eprintln!("{}: {line}", self.rpc));
        }
    }
}
