//! The agent's side of a pause: it asks the guard to stop and resume the command, from a thread that may block.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Handle;

use super::messages::{AgentMessage, GuardChannel, PauseEnd, PauseReport};

/// Time after the limit of a pause within which the guard must have replied.
const REPLY_MARGIN: Duration = Duration::from_secs(2);

/// The [`Pauser`] of the running command, if there is one. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct CurrentPauser(Arc<Mutex<Option<Arc<Pauser>>>>);

impl CurrentPauser {
    /// Returns the pauser, or `None` if no command is running.
    pub fn get(&self) -> Option<Arc<Pauser>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, pauser: Option<Pauser>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = pauser.map(Arc::new);
    }
}

/// The processes that a guard pauses.
pub trait Guarded: Debug + Send + Sync + 'static {
    /// Returns the processes that the guard with this id is in charge of.
    fn processes(&self, guard: Pid) -> Vec<Pid>;
}

/// The means to pause one run of the command.
#[derive(Debug)]
pub struct Pauser {
    guard: Option<Pid>,
    guarded: Box<dyn Guarded>,
    orders: GuardChannel,
    reports: Mutex<Receiver<(u64, PauseReport)>>,
    runtime: Handle,
    pauses: AtomicU64,
}

impl Pauser {
    /// Must be called within the runtime.
    pub(crate) fn new(
        guard: Option<Pid>,
        guarded: impl Guarded,
        orders: GuardChannel,
        reports: Receiver<(u64, PauseReport)>,
    ) -> Self {
        Self {
            guard,
            guarded: Box::new(guarded),
            orders,
            reports: Mutex::new(reports),
            runtime: Handle::current(),
            pauses: AtomicU64::new(0),
        }
    }

    /// Returns the command's processes.
    pub fn processes(&self) -> Vec<Pid> {
        self.guard.map(|guard| self.guarded.processes(guard)).unwrap_or_default()
    }

    /// Stops the command's processes, calls `work` with them, and resumes them. The guard resumes them by itself after
    /// `limit`. Returns the result of `work` if the pause has lasted for all of it, and the duration of the pause.
    pub fn pause<T>(&self, limit: Duration, work: impl FnOnce(&[Pid]) -> T) -> (Result<T, PauseEnd>, Duration) {
        let (number, begun) = (self.pauses.fetch_add(1, Ordering::Relaxed), Instant::now());
        self.runtime.block_on(self.orders.send(AgentMessage::Pause { number, limit }));
        let mut result = None;
        let mut report = self.report(number, begun + limit);
        if let Some(PauseReport::Stopped(processes)) = &report {
            result = Some(work(&processes.iter().copied().filter_map(Pid::from_raw).collect::<Vec<_>>()));
        }
        if !matches!(report, Some(PauseReport::Ended(..))) {
            self.runtime.block_on(self.orders.send(AgentMessage::Resume { number }));
            report = self.report(number, (begun + limit).max(Instant::now()));
        }
        match (report, result) {
            (Some(PauseReport::Ended(PauseEnd::Resumed, length)), Some(result)) => (Ok(result), length),
            (Some(PauseReport::Ended(end, length)), _) => (Err(end), length),
            _ => (Err(PauseEnd::Failed("the guard process does not reply".into())), begun.elapsed().min(limit)),
        }
    }

    /// Waits for the next report about this pause, which is due at `due`.
    fn report(&self, number: u64, due: Instant) -> Option<PauseReport> {
        let reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            match reports.recv_timeout((due + REPLY_MARGIN).saturating_duration_since(Instant::now())) {
                Ok((of, report)) if of == number => return Some(report),
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Some(PauseReport::Ended(PauseEnd::Interrupted, Duration::ZERO));
                }
                Err(RecvTimeoutError::Timeout) => {
                    // A guard that was itself stopped during a pause cannot end it.
                    let _ = self.guard.map(|guard| kill_process(guard, Signal::CONT));
                    return None;
                }
            }
        }
    }
}

/// The total time for which the command has been paused, including a pause in progress.
#[derive(Debug, Default)]
pub struct PausedTime(Mutex<(Duration, Option<Range<Instant>>)>);

impl PausedTime {
    /// Counts the time that `work` takes. The guard resumes the command after `limit`, even if `work` hangs.
    pub fn count<T>(&self, limit: Duration, work: impl FnOnce() -> T) -> T {
        let (earlier, now) = (self.total(), Instant::now());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = (earlier, Some(now..now + limit));
        let result = work();
        let total = self.total();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = (total, None);
        result
    }

    /// Returns the total time of all pauses, including a current one.
    pub fn total(&self) -> Duration {
        let (earlier, pause) = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        earlier + pause.map_or(Duration::ZERO, |pause| pause.end.min(Instant::now()) - pause.start)
    }
}
