//! A pause: all processes of the command are stopped with SIGSTOP, and resumed with SIGCONT.
//!
//! `su`, `sudo` and shells with job control react to a stopped child. A process is therefore stopped only once its
//! parent has stopped, and resumed before its parent. A stopped process starts no children, so the list is complete as
//! soon as a fresh look at all children finds no new one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_client_files::fcntl::ResumeAtDeath;
use cairn_client_protocol::fault::Cause;
use cairn_store::proc::Process;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgid, getpid, kill_process};
use tokio::time::Instant;

use crate::descendants::children;

/// Interval at which processes are checked while they stop.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A pause of this process's descendants. Dropping it resumes them.
pub(super) struct Pause {
    /// The agent's number for this pause.
    pub(super) number: u64,
    begun: Instant,
    ends_at: Instant,
    /// The processes that have been found, parents first.
    found: Vec<Pid>,
    /// Those that were sent SIGSTOP, parents first. A process that was stopped before stays stopped.
    signalled: Vec<Pid>,
    /// Those that have not stopped yet.
    pending: Vec<Pid>,
    is_complete: bool,
    /// For each process group. Without it, a process would stay stopped if agent and guard were killed together.
    groups: BTreeMap<i32, Option<ResumeAtDeath>>,
}

/// The next event of a pause.
pub(super) enum PauseEvent {
    /// These are all the processes, and none can run.
    Stopped(Vec<Pid>),
    /// The command cannot be stopped, for this reason.
    Failed(String),
    /// The processes have been stopped for the limit of the pause.
    Expired,
}

/// The state of all threads of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ThreadsState {
    Runnable,
    Stopped,
    /// The process is stopped, and a debugger has taken hold of at least one thread.
    Traced,
    /// The process has exited, or /proc hides it.
    Unseen,
}

impl Pause {
    pub(super) fn new(number: u64, limit: Duration) -> Self {
        let begun = Instant::now();
        Self {
            number,
            begun,
            ends_at: begun + limit,
            found: Vec::new(),
            signalled: Vec::new(),
            pending: Vec::new(),
            is_complete: false,
            groups: BTreeMap::new(),
        }
    }

    /// Resumes the processes, and returns the duration of the pause.
    pub(super) fn end(self) -> Duration {
        self.begun.elapsed()
    }

    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> PauseEvent {
        if self.is_complete {
            tokio::time::sleep_until(self.ends_at).await;
            return PauseEvent::Expired;
        }
        loop {
            self.pending.retain(|pid| state(*pid) == ThreadsState::Runnable);
            if Instant::now() >= self.ends_at {
                return self.pending.first().map_or(PauseEvent::Expired, |pid| {
                    PauseEvent::Failed(format!("{} cannot be stopped within --pause-max", describe(*pid)))
                });
            }
            if !self.pending.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            match self.stop_children() {
                Ok(0) => {
                    self.is_complete = true;
                    return PauseEvent::Stopped(self.found.clone());
                }
                // The guard's other timers must get their turn, however fast the command starts processes.
                Ok(_) => tokio::task::yield_now().await,
                Err(why) => return PauseEvent::Failed(why),
            }
        }
    }

    /// Sends SIGSTOP to the children of the stopped processes and of the guard. Returns how many were new.
    fn stop_children(&mut self) -> Result<usize, String> {
        let known: BTreeSet<_> = self.found.iter().map(|pid| pid.as_raw_nonzero()).collect();
        // The guard comes last: it adopts the children of a process that exits meanwhile.
        let parents: Vec<Pid> = self.found.iter().copied().chain([getpid()]).collect();
        let mut new = children(&parents);
        new.retain(|pid| !known.contains(&pid.as_raw_nonzero()));
        for pid in new.iter().copied() {
            self.found.push(pid);
            if state(pid) == ThreadsState::Stopped {
                continue;
            }
            if let Ok(group) = getpgid(Some(pid)) {
                self.groups.entry(group.as_raw_nonzero().get()).or_insert_with(|| ResumeAtDeath::new(group).ok());
            }
            match kill_process(pid, Signal::STOP) {
                Ok(()) => {
                    self.signalled.push(pid);
                    self.pending.push(pid);
                }
                Err(Errno::SRCH) => {}
                Err(error) => return Err(format!("{} cannot be stopped: {}", describe(pid), Cause(&error.into()))),
            }
        }
        Ok(new.len())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        for pid in self.signalled.iter().rev() {
            // The process may have been killed.
            let _ = kill_process(*pid, Signal::CONT);
        }
    }
}

fn state(pid: Pid) -> ThreadsState {
    combine(Process::of(pid.as_raw_nonzero()).threads().filter_map(|thread| Some(thread.stat()?.state)))
}

/// Combines the state letters of a process's threads.
fn combine(threads: impl Iterator<Item = u8>) -> ThreadsState {
    let mut all = ThreadsState::Unseen;
    for letter in threads {
        match letter {
            b'Z' | b'X' => {}
            b't' => all = ThreadsState::Traced,
            b'T' if all == ThreadsState::Unseen => all = ThreadsState::Stopped,
            b'T' => {}
            _ => return ThreadsState::Runnable,
        }
    }
    all
}

fn describe(pid: Pid) -> String {
    Process::of(pid.as_raw_nonzero()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_has_stopped_only_when_all_its_threads_have() {
        let states = ["TT", "ZT", "TD", "ST", "Tt", "Z", ""].map(|letters| combine(letters.bytes()));
        use ThreadsState::{Runnable, Stopped, Traced, Unseen};
        assert_eq!(states, [Stopped, Stopped, Runnable, Runnable, Traced, Unseen, Unseen]);
    }
}
