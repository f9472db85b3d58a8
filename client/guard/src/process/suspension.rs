//! Keeps the command from running: its descendants with SIGSTOP, and its enclosure with the freezer.
//!
//! `su`, `sudo` and shells with job control react to a stopped child. A process is therefore stopped only once its
//! parent has stopped, and resumed before its parent. A stopped process starts no children, so the list is complete as
//! soon as a fresh look at all children finds no new one.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::File;
use std::io;
use std::time::Duration;

use cairn_client_files::fcntl::SignalAtDeath;
use cairn_client_protocol::fault::Cause;
use cairn_store::proc::Process;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgid, getpid, kill_process};
use tokio::time::sleep;

use super::threads::{self, ThreadsState};
use crate::cgroup::Cgroup;
use crate::descendants::children;
use crate::enclosure::Enclosure;

/// Interval at which processes are checked while they stop.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The reason for a [`Suspension`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A cut. It waits for all system calls, and the command continues whatever happens to the guard.
    Cut,
    /// The lease is in doubt. An fsync may keep waiting, and the command dies unless the guard resumes it.
    Outage,
}

/// The command while it cannot run. Dropping this ends the suspension as its [`Purpose`] says.
pub(super) struct Suspension<E: Enclosure> {
    purpose: Purpose,
    /// The signal that ends it.
    end: Signal,
    enclosure: Option<E>,
    /// The cgroups to thaw. A shared one stays locked until then.
    frozen: BTreeMap<Cgroup, Option<File>>,
    /// The reason why a cgroup is not frozen yet.
    delay: Option<&'static str>,
    /// The descendants that have been found, parents first.
    found: Vec<Pid>,
    /// Those that were sent SIGSTOP, parents first. A process that was stopped before stays stopped.
    signalled: Vec<Pid>,
    /// Those that have not stopped yet.
    pending: Vec<Pid>,
    /// Sends `end` to each process group if agent and guard are killed together.
    groups: BTreeMap<i32, SignalAtDeath>,
    pub(super) is_complete: bool,
}

impl<E: Enclosure> Suspension<E> {
    pub(super) fn new(purpose: Purpose, enclosure: Option<E>) -> Self {
        Self {
            purpose,
            end: if purpose == Purpose::Cut { Signal::CONT } else { Signal::KILL },
            enclosure,
            frozen: BTreeMap::new(),
            delay: None,
            found: Vec::new(),
            signalled: Vec::new(),
            pending: Vec::new(),
            groups: BTreeMap::new(),
            is_complete: false,
        }
    }

    /// Waits until no process can run. Cancel-safe.
    pub(super) async fn complete(&mut self) -> Result<(), String> {
        loop {
            self.pending.retain(|pid| match self.purpose {
                Purpose::Cut => threads::state(*pid) == ThreadsState::Runnable,
                Purpose::Outage => !threads::stop_each(*pid),
            });
            if !self.pending.is_empty() {
                sleep(POLL_INTERVAL).await;
            } else if self.stop_children()? > 0 {
                // The guard's other timers must get their turn, however fast the command starts processes.
                tokio::task::yield_now().await;
            } else {
                break;
            }
        }
        while !self.freeze()? {
            sleep(POLL_INTERVAL).await;
        }
        self.is_complete = true;
        Ok(())
    }

    /// Returns all processes of a complete suspension.
    pub(super) fn processes(&self) -> impl Iterator<Item = Pid> {
        let cgroups = self.enclosure.iter().flat_map(|enclosure| enclosure.cgroups().unwrap_or_default());
        // In version 1, a unit's processes are in two cgroups.
        let enclosed: HashSet<Pid> = cgroups.flat_map(|it| it.processes()).collect();
        self.found.iter().copied().chain(enclosed)
    }

    /// Returns the reason why the suspension is incomplete.
    pub(super) fn obstacle(&self) -> Option<String> {
        match self.pending.first().map(|pid| Process::of(pid.as_raw_nonzero())) {
            Some(process) => Some(format!("{process} cannot be stopped within --pause-max")),
            None => Some(format!("the cgroup cannot be frozen within the pause's limit: {}", self.delay?)),
        }
    }

    /// Returns whether another process has thawed the cgroup or, in an outage, has resumed a descendant.
    pub(super) fn is_broken(&self) -> bool {
        self.frozen.keys().any(Cgroup::is_thawed)
            || self.purpose == Purpose::Outage && self.found.iter().copied().any(threads::has_resumed)
    }

    /// Lets the command continue, whatever the purpose was.
    pub(super) fn resume(mut self) {
        self.end = Signal::CONT;
    }

    /// Freezes the enclosure, with the processes that were added since the last call. Returns whether it is frozen.
    pub(super) fn freeze(&mut self) -> Result<bool, String> {
        let failed = |error| format!("the cgroup cannot be frozen: {}", Cause(&error));
        let Some(enclosure) = &self.enclosure else { return Ok(true) };
        self.delay = (!enclosure.gather().map_err(failed)?).then_some("its manager keeps starting processes");
        for cgroup in enclosure.freezers().map_err(failed)? {
            match self.freeze_one(&cgroup) {
                Ok(Some(is_at_rest)) if is_at_rest || self.purpose == Purpose::Outage => {}
                Ok(Some(_)) => self.delay = Some("one of its processes waits for a disk or a mount"),
                Ok(None) => {
                    self.delay = Some("the cut of another volume takes that long");
                    break;
                }
                Err(_) if !cgroup.exists() => drop(self.frozen.remove(&cgroup)),
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(self.delay.is_none())
    }

    /// Returns whether the processes are at rest, or `None` while another guard has frozen the cgroup.
    fn freeze_one(&mut self, cgroup: &Cgroup) -> io::Result<Option<bool>> {
        if !self.frozen.contains_key(cgroup) {
            match E::IS_SHARED.then(|| cgroup.lock()).transpose()? {
                Some(None) => return Ok(None),
                lock => self.frozen.insert(cgroup.clone(), lock.flatten()),
            };
        }
        cgroup.freeze().map(Some)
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
            self.stop(pid).map_err(|error| {
                format!("{} cannot be stopped: {}", Process::of(pid.as_raw_nonzero()), Cause(&error))
            })?;
        }
        Ok(new.len())
    }

    fn stop(&mut self, pid: Pid) -> io::Result<()> {
        let was_stopped = threads::state(pid) == ThreadsState::Stopped;
        match self.purpose {
            Purpose::Outage => self.arm(pid)?,
            Purpose::Cut if !was_stopped => drop(self.arm(pid)),
            Purpose::Cut => {}
        }
        if was_stopped {
            return Ok(());
        }
        match kill_process(pid, Signal::STOP) {
            Ok(()) => {
                self.signalled.push(pid);
                self.pending.push(pid);
                Ok(())
            }
            Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn arm(&mut self, pid: Pid) -> io::Result<()> {
        let group = getpgid(Some(pid)).ok().filter(|group| !self.groups.contains_key(&group.as_raw_nonzero().get()));
        if let Some(group) = group {
            self.groups.insert(group.as_raw_nonzero().get(), SignalAtDeath::new(group, self.end)?);
        }
        Ok(())
    }
}

impl<E: Enclosure> Drop for Suspension<E> {
    fn drop(&mut self) {
        if let Some(enclosure) = self.enclosure.as_ref().filter(|_| self.end == Signal::KILL) {
            // The guard repeats the fence before it exits.
            let _ = enclosure.fence();
        }
        self.frozen.keys().for_each(Cgroup::thaw);
        for pid in self.signalled.iter().rev() {
            // The process may have been killed.
            let _ = kill_process(*pid, self.end);
        }
    }
}
