//! The agent's handle to the command, which it controls through the guard.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use cairn_client::agent::host::{GuardMessage, GuardedCommand};
use cairn_client::agent::machine::Ended;
use cairn_client::protocol::lease::{Alarm, Term};
use rustix::process::Pid;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedReadHalf;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use super::descendants;
use super::guard::MOUNT_EXIT_MAX;
use super::messages::{AgentMessage, GuardChannel, Line, PauseReport};
use super::pauser::{CurrentPauser, Pauser};

/// Maximum number of unread reports from the guard, about the command and about pauses.
const REPORTS_MAX: usize = 16;

/// The application's command line.
#[derive(Clone, Debug, Default)]
pub(crate) struct Program {
    pub(crate) command: Vec<OsString>,
    /// The working directory. It is kept as a path, because loading a version may replace the directory.
    pub(crate) folder: PathBuf,
    /// The signal with which the guard stops the command when the lease runs out.
    pub(crate) stop_signal: i32,
    /// The state's path, if the command runs on a mount.
    pub(crate) mount: Option<PathBuf>,
}

/// A running command. Dropping this kills it and all its descendants.
pub(crate) struct GuardedChild {
    reports: mpsc::Receiver<GuardMessage>,
    tasks: [AbortHandle; 2],
    orders: GuardChannel,
    pauser: CurrentPauser,
    guard: Child,
    has_mount: bool,
    /// Fires when the guard should already have killed the command.
    late: Arc<Alarm>,
    /// The reason why this process had to kill the command in place of the guard.
    guard_failure: Option<&'static str>,
}

impl GuardedChild {
    /// Starts the guard, which starts the command in its folder or the nearest existing ancestor. `pauser` can pause the
    /// command until this handle is dropped. Must be called on a thread that runs until this process exits.
    pub(crate) async fn start(
        program: &Program,
        variables: &[(&str, OsString)],
        lock: &Path,
        mut terms: watch::Receiver<Term>,
        pauser: CurrentPauser,
    ) -> io::Result<Self> {
        let (own, theirs) = StdStream::pair()?;
        own.set_nonblocking(true)?;
        let mut guard = Command::new("/proc/self/exe");
        guard
            .arg0("cairn")
            .args(["guard", "--lock"])
            .arg(lock)
            .args([Path::new("--folder"), &program.folder])
            .args(program.mount.iter().flat_map(|mount| [Path::new("--mount"), mount]))
            .args(["--agent", &std::process::id().to_string()])
            .args(["--stop-signal", &program.stop_signal.to_string(), "--"])
            .args(&program.command)
            .envs(variables.iter().map(|(key, value)| (key, value)))
            // The service manager watches this process, not the command.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("WATCHDOG_USEC")
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .process_group(0);
        let guard = guard.spawn()?;
        let (lines, orders) = UnixStream::from_std(own)?.into_split();
        let orders = GuardChannel::new(orders);
        let (late, term) = (Arc::new(Alarm::new()?), *terms.borrow_and_update());
        extend(&orders, &late, term).await;
        let extender = tokio::spawn(keep_extending(orders.clone(), Arc::clone(&late), terms)).abort_handle();
        let (about_command, reports) = mpsc::channel(REPORTS_MAX);
        let (about_pauses, pause_reports) = sync_channel(REPORTS_MAX);
        let sorter = tokio::spawn(sort(lines, about_command, about_pauses)).abort_handle();
        let pid = guard.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        pauser.set(Some(Pauser::new(pid, orders.clone(), pause_reports)));
        Ok(Self {
            reports,
            tasks: [sorter, extender],
            orders,
            pauser,
            guard,
            has_mount: program.mount.is_some(),
            late,
            guard_failure: None,
        })
    }

    /// Kills the guard, the command and all descendants. Used when the guard has failed to do so.
    async fn destroy(&mut self) -> Ended {
        let _ = self.guard.start_kill();
        let _ = self.guard.wait().await;
        tokio::select! {
            () = descendants::end(|_, _| {}) => {}
            // A killed process that waits for an asynchronous fsync exits with the unmount, which follows.
            () = tokio::time::sleep(MOUNT_EXIT_MAX), if self.has_mount => {}
        }
        Ended { code: None, signal: Some(rustix::process::Signal::KILL.as_raw()), left: 0 }
    }
}

impl GuardedCommand for GuardedChild {
    async fn next(&mut self) -> GuardMessage {
        let (message, failure) = tokio::select! {
            message = self.reports.recv() => (message, "the guard process ended unexpectedly"),
            _ = self.late.ring() => (None, "the guard process missed the deadline of the lease"),
        };
        if let Some(message) = message {
            return message;
        }
        self.guard_failure.get_or_insert(failure);
        // The guard died or hangs. Its death kills the command, but not the command's descendants.
        GuardMessage::Ended(self.destroy().await)
    }

    async fn signal(&self, number: i32) {
        self.orders.send(AgentMessage::Signal(number)).await;
    }

    async fn kill(&self) {
        self.orders.send(AgentMessage::Kill).await;
    }

    fn guard_failure(&self) -> Option<&'static str> {
        self.guard_failure
    }
}

impl Drop for GuardedChild {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.pauser.set(None);
    }
}

/// Sends a term to the guard. If the guard hangs or is suspended, `late` makes this process kill the command halfway
/// between the guard's deadline and the end of the lease.
async fn extend(orders: &GuardChannel, late: &Alarm, term: Term) {
    // The kernel accepts any time value, so this cannot fail.
    let _ = late.set(term.kill_at().after(term.span() / 20));
    orders.extend(term).await;
}

/// Sends each new term to the guard, until the lease is lost.
async fn keep_extending(orders: GuardChannel, late: Arc<Alarm>, mut terms: watch::Receiver<Term>) {
    while terms.changed().await.is_ok() {
        let term = *terms.borrow_and_update();
        extend(&orders, &late, term).await;
    }
}

/// Passes each line from the guard to its reader, until the guard exits. A pause thus ends in time even while the
/// driver is busy.
async fn sort(
    socket: OwnedReadHalf,
    about_command: mpsc::Sender<GuardMessage>,
    about_pauses: SyncSender<(u64, PauseReport)>,
) {
    let mut lines = BufReader::new(socket).lines();
    while let Some(line) = lines.next_line().await.ok().flatten().and_then(|line| serde_json::from_str(&line).ok()) {
        // A report without a reader is dropped.
        match line {
            Line::Command(word) => drop(about_command.send(word).await),
            Line::Pause(number, report) => drop(about_pauses.try_send((number, report))),
        }
    }
}
