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
use std::time::Duration;

use cairn_client::agent::Ended;
use cairn_client::lease::{Alarm, Term};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::descendants;
use super::orders::{Order, Word};

/// Time-out for sending an order to the guard.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A running command. Dropping this kills it and all its descendants.
pub(super) struct Ward {
    reports: Lines<BufReader<OwnedReadHalf>>,
    orders: Orders,
    guard: Child,
    /// Fires when the guard should already have killed the command.
    late: Alarm,
    /// The reason why this process had to kill the command in place of the guard.
    guard_failure: Option<&'static str>,
}

/// The channel to the guard. The lease keeper has a clone, so that renewals reach the guard even while the agent is
/// busy.
#[derive(Clone, Debug)]
pub(super) struct Orders(Arc<Mutex<OwnedWriteHalf>>);

impl Orders {
    /// Sends the deadlines of a renewed lease.
    pub(super) async fn extend(&self, term: Term) {
        self.send(Order::Until { stop: term.stop_at(), kill: term.kill_at() }).await;
    }

    /// Sends an order to the guard. If the guard has exited, [`Ward::next`] reports that.
    pub(super) async fn send(&self, order: Order) {
        let Ok(mut line) = serde_json::to_string(&order) else { return };
        line.push('\n');
        // A suspended guard does not read. In that case the agent kills the command itself.
        let _ = timeout(SEND_TIMEOUT, async { self.0.lock().await.write_all(line.as_bytes()).await }).await;
    }
}

impl Ward {
    /// Starts the guard, which starts the command in `folder` or its nearest existing ancestor. Must be called on a
    /// thread that runs until this process exits.
    pub(super) async fn start(
        command: &[OsString],
        folder: &Path,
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
            .arg("--")
            .args(command)
            .envs(variables.iter().map(|(key, value)| (key, value)))
            // The service manager watches this process, not the command.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("WATCHDOG_USEC")
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .process_group(0);
        if let Some(folder) = replacement_dir(folder) {
            guard.current_dir(folder);
        }
        let guard = guard.spawn()?;
        let (reports, orders) = UnixStream::from_std(own)?.into_split();
        let orders = Orders(Arc::new(Mutex::new(orders)));
        orders.extend(term).await;
        let reports = BufReader::new(reports).lines();
        let ward = Self { reports, orders, guard, late: Alarm::new()?, guard_failure: None };
        ward.set_term(term);
        Ok(ward)
    }

    /// Sets the fallback timer for a new term, which the keeper has already sent to the guard. If the guard hangs or
    /// is suspended, this process kills the command halfway between the guard's deadline and the end of the lease.
    pub(super) fn set_term(&self, term: Term) {
        // The kernel accepts any time value, so this cannot fail.
        let _ = self.late.set(term.kill_at().after(term.span() / 20));
    }

    /// Forwards a signal to the command.
    pub(super) async fn signal(&self, number: i32) {
        self.orders.send(Order::Signal(number)).await;
    }

    /// Kills the command with all its descendants.
    pub(super) async fn kill(&self) {
        self.orders.send(Order::Kill).await;
    }

    /// Returns the channel to the guard.
    pub(super) fn orders(&self) -> &Orders {
        &self.orders
    }

    /// Returns how the guard failed, if the command was killed for that reason.
    pub(super) fn guard_failure(&self) -> Option<&'static str> {
        self.guard_failure
    }

    /// Waits for the guard's next message. [`Word::Ended`] and [`Word::Failed`] are final. Cancel-safe.
    pub(super) async fn next(&mut self) -> Word {
        let (line, failure) = tokio::select! {
            line = self.reports.next_line() => (line.ok().flatten(), "the guard process ended unexpectedly"),
            _ = self.late.ring() => (None, "the guard process missed the deadline of the lease"),
        };
        if let Some(message) = line.and_then(|line| serde_json::from_str(&line).ok()) {
            return message;
        }
        self.guard_failure.get_or_insert(failure);
        // The guard died or hangs. Its death kills the command, but not the command's descendants.
        Word::Ended(self.destroy().await)
    }

    /// Kills the guard, the command and all descendants. Used when the guard has failed to do so.
    async fn destroy(&mut self) -> Ended {
        let _ = self.guard.start_kill();
        let _ = self.guard.wait().await;
        descendants::end(|_, _| {}).await;
        Ended { code: None, signal: Some(rustix::process::Signal::KILL.as_raw()), left: 0 }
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
