//! The agent's handle to the command, which it controls through the guard.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_agent::host::{GuardMessage, GuardedCommand};
use cairn_client_agent::machine::Ended;
use cairn_client_protocol::input::credentials;
use cairn_client_protocol::lease::{Moment, Term};
use cairn_store::proc::{OWN_PROGRAM, Process};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use tokio::process::Command;
use tokio::sync::watch;

use super::descendants;
use super::link::{GuardLink, MISSED_DEADLINE};
use super::messages::AgentMessage;
use super::pauser::{CurrentPauser, Guarded};
use crate::address::Address;
use crate::process::{MOUNT_EXIT_MAX, kill_all};
use crate::slice::Slice;

/// The term of a command that needs no lease: a century.
const ENDLESS: Duration = Duration::from_hours(100 * 365 * 24);

/// The application's command line.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// The program and its arguments.
    pub command: Vec<OsString>,
    /// The working directory. It is kept as a path, because loading a version may replace the directory.
    pub folder: PathBuf,
    /// The signal with which the guard stops the command when the lease runs out.
    pub stop_signal: i32,
    /// The state's path, if the command runs on a mount.
    pub mount: Option<PathBuf>,
    /// Whether the guard freezes the command when the lease runs out, instead of stopping it.
    pub freezes: bool,
    /// Whether no other machine relies on the lease.
    pub is_alone: bool,
    /// Whether its directory is always saved as an image.
    pub needs_images: bool,
    /// The command's user. `None`: the agent's.
    pub user: Option<String>,
    /// The addresses that this machine has while the command runs.
    pub addresses: Vec<Address>,
    /// The place of the command's processes that are not its descendants.
    pub slice: Option<Slice>,
}

/// The command's processes.
#[derive(Debug)]
struct Processes(Option<Slice>);

impl Guarded for Processes {
    fn processes(&self, guard: Pid) -> Vec<Pid> {
        descendants::current(guard).into_iter().chain(self.0.iter().flat_map(Slice::processes)).collect()
    }
}

/// A running command. Dropping this kills it and all its descendants.
pub struct GuardedChild {
    link: GuardLink,
    /// The command's first process, once it has started.
    main: Option<Pid>,
    has_mount: bool,
    slice: Option<Slice>,
    /// The reason why this process had to kill the command in place of the guard.
    guard_failure: Option<&'static str>,
    /// The result of that kill, until it is reported.
    unreported: Option<Ended>,
}

impl GuardedChild {
    /// Starts the guard, which starts the command in its folder or the nearest existing ancestor. `pauser` can pause the
    /// command until this handle is dropped. Must be called on a thread that runs until this process exits.
    pub async fn start(
        program: &Program,
        variables: &[(&str, OsString)],
        lock: &Path,
        terms: watch::Receiver<Term>,
        pauser: CurrentPauser,
    ) -> io::Result<Self> {
        let mut guard = Command::new(OWN_PROGRAM);
        guard
            .arg0("cairn")
            .args(["guard", "--lock"])
            .arg(lock)
            .args([Path::new("--folder"), &program.folder])
            .args(program.mount.iter().flat_map(|mount| [Path::new("--mount"), mount]))
            .args(["--agent", &std::process::id().to_string()])
            .args(program.freezes.then_some("--freeze"))
            .args(program.user.iter().flat_map(|user| ["--user", user]))
            .args(program.addresses.iter().map(|address| format!("--address={address}")))
            .args(program.slice.iter().flat_map(Slice::flags))
            .args(["--stop-signal", &program.stop_signal.to_string(), "--"])
            .args(&program.command)
            .envs(variables.iter().map(|(key, value)| (key, value)))
            // The service manager watches this process, not the command.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("WATCHDOG_USEC");
        for name in credentials::withheld() {
            guard.env_remove(name);
        }
        if let Some(slice) = &program.slice {
            guard.env("CAIRN_CGROUP", slice.cgroup().path).env("CAIRN_GATE", slice.gate_file());
        }
        // An address and a slice can outlive the guard, and then expire with the term.
        let needs_lease = !program.is_alone || !program.addresses.is_empty() || program.slice.is_some();
        let terms = if needs_lease { terms } else { watch::channel(Term::new(Moment::now(), ENDLESS)).1 };
        let link = GuardLink::start(guard, Processes(program.slice.clone()), terms, pauser, program.is_alone).await?;
        Ok(Self {
            link,
            main: None,
            has_mount: program.mount.is_some(),
            slice: program.slice.clone(),
            guard_failure: None,
            unreported: None,
        })
    }

    /// Kills the guard, the command and all descendants. Used when the guard has failed to do so.
    async fn destroy(&mut self) -> Ended {
        self.link.kill_guard().await;
        tokio::select! {
            () = kill_all(self.slice.as_ref(), |_, _| {}) => {}
            // A killed process that waits for an asynchronous fsync exits with the unmount, which follows.
            () = tokio::time::sleep(MOUNT_EXIT_MAX), if self.has_mount => {}
        }
        Ended { code: None, signal: Some(rustix::process::Signal::KILL.as_raw()), left: 0 }
    }
}

impl GuardedCommand for GuardedChild {
    async fn next(&mut self) -> GuardMessage {
        if let Some(ended) = self.unreported.take() {
            return GuardMessage::Ended(ended);
        }
        let failure = match self.link.next().await {
            Ok(message @ GuardMessage::Started { pid }) => {
                self.main = Pid::from_raw(pid);
                return message;
            }
            Ok(message) => return message,
            Err(failure) => failure,
        };
        let failure = *self.guard_failure.get_or_insert(failure);
        // The guard died or hangs. Its death kills the command, but not the command's descendants.
        let ended = self.destroy().await;
        if failure != MISSED_DEADLINE {
            return GuardMessage::Ended(ended);
        }
        // The guard's own report is missing. Without it, the kill would count as a crash of the command.
        self.unreported = Some(ended);
        GuardMessage::Stopping
    }

    async fn signal(&self, number: i32) {
        self.link.send(AgentMessage::Signal(number)).await;
    }

    async fn kill(&self) {
        self.link.send(AgentMessage::Kill).await;
    }

    fn is_exiting(&self) -> bool {
        let Some(main) = self.main else { return false };
        if self.slice.as_ref().is_some_and(|slice| slice.is_managed() && slice.processes().is_empty()) {
            return true;
        }
        let mut threads = Process::of(main.as_raw_nonzero()).threads().filter_map(|thread| thread.stat()).peekable();
        match threads.peek() {
            Some(_) => threads.all(|thread| thread.is_exiting),
            // The process may only be hidden.
            None => test_kill_process(main) == Err(Errno::SRCH),
        }
    }

    fn guard_failure(&self) -> Option<&'static str> {
        self.guard_failure
    }
}
