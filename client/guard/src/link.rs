//! The agent's connection to a guard process: it carries terms, orders, pauses and reports.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use cairn_client_agent::host::GuardMessage;
use cairn_client_protocol::lease::{Alarm, Term};
use rustix::process::Pid;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedReadHalf;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::messages::{AgentMessage, GuardChannel, Line, PauseReport};
use super::pauser::{CurrentPauser, Guarded, Pauser};

/// Maximum number of unread reports from the guard, about the command and about pauses.
const REPORTS_MAX: usize = 16;
/// Time in which an agent that was suspended past its deadline still finds the guard's earlier reports.
const LAST_REPORT_WAIT: Duration = Duration::from_millis(5);
/// The same for the agent of a machine that is alone, after the end of its lease. The guard has probably slept too.
const WAKE_UP_WAIT: Duration = Duration::from_secs(1);
/// The failure of a guard that still runs, but has not stopped the command in time.
pub(super) const MISSED_DEADLINE: &str = "the guard process missed the deadline of the lease";

/// A running guard. Dropping this closes its socket.
pub struct GuardLink {
    reports: mpsc::Receiver<Result<GuardMessage, &'static str>>,
    tasks: [AbortHandle; 2],
    orders: GuardChannel,
    pauser: CurrentPauser,
    guard: Child,
}

impl GuardLink {
    /// Starts a guard, and sends it each of the `terms`. `pauser` can pause the `guarded` processes until this link is
    /// dropped. Only a machine that `is_alone` gives its guard time to wake up, because no standby can have taken over.
    pub async fn start(
        mut guard: Command,
        guarded: impl Guarded,
        mut terms: watch::Receiver<Term>,
        pauser: CurrentPauser,
        is_alone: bool,
    ) -> io::Result<Self> {
        let (own, theirs) = StdStream::pair()?;
        own.set_nonblocking(true)?;
        let guard = guard.stdin(OwnedFd::from(theirs)).process_group(0).spawn()?;
        let (lines, orders) = UnixStream::from_std(own)?.into_split();
        let orders = GuardChannel::new(orders);
        let (late, term) = (Arc::new(Alarm::new()?), *terms.borrow_and_update());
        extend(&orders, &late, term).await;
        let lone_terms = is_alone.then(|| terms.clone());
        let extender = tokio::spawn(keep_extending(orders.clone(), Arc::clone(&late), terms)).abort_handle();
        let (about_command, reports) = mpsc::channel(REPORTS_MAX);
        let (about_pauses, pause_reports) = sync_channel(REPORTS_MAX);
        let sorter = tokio::spawn(sort(lines, (late, lone_terms), about_command, about_pauses)).abort_handle();
        let pid = guard.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        pauser.set(Some(Pauser::new(pid, guarded, orders.clone(), pause_reports)));
        Ok(Self { reports, tasks: [sorter, extender], orders, pauser, guard })
    }

    /// Waits for the guard's next message. The error says how the guard has failed. Cancel-safe.
    pub async fn next(&mut self) -> Result<GuardMessage, &'static str> {
        self.reports.recv().await.unwrap_or(Err("the guard process ended unexpectedly"))
    }

    /// Sends a message to the guard.
    pub async fn send(&self, order: AgentMessage) {
        self.orders.send(order).await;
    }

    /// Kills the guard itself, and waits for its exit.
    pub async fn kill_guard(&mut self) {
        let _ = self.guard.start_kill();
        let _ = self.guard.wait().await;
    }
}

impl Drop for GuardLink {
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
/// driver is busy. Reports a failure when `late` rings, unless the command is frozen and so may outlast its lease.
async fn sort(
    socket: OwnedReadHalf,
    (late, lone_terms): (Arc<Alarm>, Option<watch::Receiver<Term>>),
    about_command: mpsc::Sender<Result<GuardMessage, &'static str>>,
    about_pauses: SyncSender<(u64, PauseReport)>,
) {
    let mut lines = BufReader::new(socket).lines();
    let (mut is_late, mut is_frozen) = (false, false);
    let mut wait = LAST_REPORT_WAIT;
    loop {
        let line = tokio::select! {
            biased;
            line = lines.next_line() => line,
            _ = late.ring(), if !is_late && !is_frozen => {
                is_late = true;
                let has_slept = lone_terms.as_ref().is_some_and(|terms| terms.borrow().end().left().is_zero());
                wait = if has_slept { WAKE_UP_WAIT } else { LAST_REPORT_WAIT };
                continue;
            }
            () = sleep(wait), if is_late => {
                is_late = false;
                drop(about_command.send(Err(MISSED_DEADLINE)).await);
                continue;
            }
        };
        // A report without a reader is dropped.
        match line.ok().flatten().and_then(|line| serde_json::from_str(&line).ok()) {
            Some(Line::Command(message)) => {
                is_frozen = message == GuardMessage::Frozen || is_frozen && message != GuardMessage::Thawed;
                is_late &= !is_frozen;
                drop(about_command.send(Ok(message)).await);
            }
            Some(Line::Pause(number, report)) => drop(about_pauses.try_send((number, report))),
            None => return,
        }
    }
}
