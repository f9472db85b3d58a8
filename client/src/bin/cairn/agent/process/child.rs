//! The agent's handle to the command, which it controls through the guard.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream as StdStream;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use cairn_client::agent::machine::Ended;
use cairn_client::protocol::lease::{Alarm, Term};
use rustix::process::Pid;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedReadHalf;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::descendants;
use super::messages::{AgentMessage, GuardMessage, Line, Orders, PauseReport};
use super::pauser::Pauser;
use crate::agent::driver::AgentConfig;

/// Maximum number of unread reports from the guard, about the command and about pauses.
const REPORTS_MAX: usize = 16;

/// A running command. Dropping this kills it and all its descendants.
pub(crate) struct GuardedChild {
    reports: mpsc::Receiver<GuardMessage>,
    sorter: AbortHandle,
    orders: Orders,
    pauser: Arc<Pauser>,
    guard: Child,
    /// Fires when the guard should already have killed the command.
    late: Alarm,
    /// The reason why this process had to kill the command in place of the guard.
    guard_failure: Option<&'static str>,
}

impl GuardedChild {
    /// Starts the guard, which starts the command in the job's folder or its nearest existing ancestor. Must be called on a
    /// thread that runs until this process exits.
    pub(crate) async fn start(
        job: &AgentConfig,
        variables: &[(&str, OsString)],
        lock: &Path,
        term: Term,
    ) -> io::Result<Self> {
        let (own, theirs) = StdStream::pair()?;
        own.set_nonblocking(true)?;
        let mut guard = Command::new("/proc/self/exe");
        guard
            .arg0("cairn")
            .args(["guard", "--lock"])
            .arg(lock)
            .args(["--stop-signal", &job.stop_signal.to_string(), "--"])
            .args(&job.command)
            .envs(variables.iter().map(|(key, value)| (key, value)))
            // The service manager watches this process, not the command.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("WATCHDOG_USEC")
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .process_group(0);
        if let Some(folder) = replacement_dir(&job.folder) {
            guard.current_dir(folder);
        }
        let guard = guard.spawn()?;
        let (lines, orders) = UnixStream::from_std(own)?.into_split();
        let orders = Orders::new(orders);
        orders.extend(term).await;
        let (about_command, reports) = mpsc::channel(REPORTS_MAX);
        let (about_pauses, pause_reports) = sync_channel(REPORTS_MAX);
        let sorter = tokio::spawn(sort(lines, about_command, about_pauses)).abort_handle();
        let pid = guard.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let pauser = Arc::new(Pauser::new(pid, orders.clone(), pause_reports));
        let ward = Self { reports, sorter, orders, pauser, guard, late: Alarm::new()?, guard_failure: None };
        ward.set_term(term);
        Ok(ward)
    }

    /// Sets the fallback timer for a new term, which the keeper has already sent to the guard. If the guard hangs or
    /// is suspended, this process kills the command halfway between the guard's deadline and the end of the lease.
    pub(crate) fn set_term(&self, term: Term) {
        // The kernel accepts any time value, so this cannot fail.
        let _ = self.late.set(term.kill_at().after(term.span() / 20));
    }

    /// Forwards a signal to the command.
    pub(crate) async fn signal(&self, number: i32) {
        self.orders.send(AgentMessage::Signal(number)).await;
    }

    /// Kills the command with all its descendants.
    pub(crate) async fn kill(&self) {
        self.orders.send(AgentMessage::Kill).await;
    }

    /// Returns the channel to the guard.
    pub(crate) fn orders(&self) -> &Orders {
        &self.orders
    }

    pub(crate) fn pauser(&self) -> Arc<Pauser> {
        Arc::clone(&self.pauser)
    }

    /// Returns how the guard failed, if the command was killed for that reason.
    pub(crate) fn guard_failure(&self) -> Option<&'static str> {
        self.guard_failure
    }

    /// Waits for the guard's next message. [`GuardMessage::Ended`] and [`GuardMessage::Failed`] are final. Cancel-safe.
    pub(crate) async fn next(&mut self) -> GuardMessage {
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

    /// Kills the guard, the command and all descendants. Used when the guard has failed to do so.
    async fn destroy(&mut self) -> Ended {
        let _ = self.guard.start_kill();
        let _ = self.guard.wait().await;
        descendants::end(|_, _| {}).await;
        Ended { code: None, signal: Some(rustix::process::Signal::KILL.as_raw()), left: 0 }
    }
}

impl Drop for GuardedChild {
    fn drop(&mut self) {
        self.sorter.abort();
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

/// Returns the directory to start in if the working directory is no longer at `path`: `path` itself, or its nearest
/// existing ancestor. Otherwise returns `None`, so that the working directory is inherited even by a user who may not
/// enter it.
fn replacement_dir(path: &Path) -> Option<&Path> {
    let at = |path: &Path| fs::metadata(path).ok().map(|there| (there.dev(), there.ino()));
    let here = at(Path::new("."))?;
    if at(path) == Some(here) { None } else { path.ancestors().find(|there| there.is_dir()) }
}
