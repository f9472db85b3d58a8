//! The directory, the ports and the user that a program has on one machine.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use cairn_tests::account::Account;
use cairn_tests::confined::wrapped;
use cairn_tests::peer::Peer;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, ports};

#[derive(Clone)]
pub(super) struct Machine {
    /// The parent directory of the state.
    pub(super) home: PathBuf,
    /// The IP address for clients.
    pub(super) host: String,
    /// The port for clients. The next port is reserved too.
    pub(super) port: u16,
    /// Whether the program must fsync each record before it acknowledges it.
    pub(super) must_fsync: bool,
    pub(super) account: Option<Account>,
}

impl Machine {
    pub(super) fn new(cluster: &Cluster, name: &str, account: Option<Account>) -> Self {
        let home = cluster.scratch().join(name);
        fs::create_dir(&home).unwrap();
        if let Some(account) = account {
            account.admit(cluster, &home);
        }
        Self { home, host: "127.0.0.1".into(), port: ports::reserve(2).start, must_fsync: false, account }
    }

    pub(super) fn state(&self) -> PathBuf {
        self.home.join("data")
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns a `cairn` command without arguments. Its hooks find the program's port in `PORT`.
    pub(super) fn cairn(&self, cluster: &Cluster, node: &str) -> Command {
        let mut cairn = match self.account {
            Some(account) => isolated(account.cairn(cluster, node, &self.home)),
            None => cluster.command(node, [""; 0]),
        };
        cairn.env("PORT", self.port.to_string());
        cairn
    }

    /// Returns a command that runs `command` as the program's user.
    pub(super) fn command(&self, command: &Command) -> Command {
        match self.account {
            Some(account) => isolated(account.command(command)),
            None => wrapped(&["env"], command),
        }
    }

    /// Starts a program without an agent.
    pub(super) fn start(&self, command: &Command) -> Peer {
        Peer::start(self.command(command).stdin(Stdio::null()).stdout(Stdio::null()))
    }

    /// Removes the directory. The children of a killed program may still write to it for a moment.
    pub(super) fn remove(self) {
        until("the directory is removed", || fs::remove_dir_all(&self.home).ok());
    }
}

/// Runs `command` in its own IPC namespace if that is allowed, so that a killed program leaves no shared memory.
pub(super) fn isolated(command: Command) -> Command {
    if !Command::new("unshare").args(["--ipc", "true"]).output().is_ok_and(|output| output.status.success()) {
        return command;
    }
    let mut outer = wrapped(&["unshare", "--ipc"], &command);
    outer.current_dir("/");
    outer
}
