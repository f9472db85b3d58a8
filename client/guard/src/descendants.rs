//! Finds, reaps and kills all descendants of this process, including daemonised ones.
//!
//! This process adopts orphaned descendants (`PR_SET_CHILD_SUBREAPER`), so if it has no children it has no
//! descendants.
//!
//! With `hidepid` or systemd's `ProtectProc=`, /proc hides a process that is not dumpable, such as `ssh-agent`, even
//! from its own user. Its parent's `children` file still lists it. The children of a hidden process are adopted once
//! it is killed, and are found in the next round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::proc::Process;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper, test_kill_process, wait,
};

/// Delays between attempts to kill all descendants.
const KILL_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(5), Duration::from_secs(1));

/// Makes this process adopt its orphaned descendants.
pub fn adopt() -> rustix::io::Result<()> {
    set_child_subreaper(Some(getpid()))
}

/// Result of [`reap`].
pub(crate) enum Reaped {
    Child(Pid, WaitStatus),
    /// No child has exited.
    NoneExited,
    /// There are no children, and so no descendants.
    Childless,
}

/// Reaps one child that has exited, without blocking.
pub(crate) fn reap() -> Reaped {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => return Reaped::Child(pid, status),
            Ok(None) => return Reaped::NoneExited,
            Err(Errno::INTR) => {}
            Err(_) => return Reaped::Childless,
        }
    }
}

/// Kills all descendants and waits until they have exited. Calls `ended` for each reaped child.
pub(crate) async fn end(mut ended: impl FnMut(Pid, WaitStatus)) {
    let mut backoff = KILL_BACKOFF;
    loop {
        for pid in descendants(getpid()) {
            // The process may have exited already.
            let _ = kill_process(pid, Signal::KILL);
        }
        loop {
            match reap() {
                Reaped::Child(pid, status) => ended(pid, status),
                Reaped::NoneExited => break,
                Reaped::Childless => return,
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns the living descendants of `root`, excluding `root` itself.
pub(crate) fn descendants(root: Pid) -> Vec<Pid> {
    let mut children = children_by_parent();
    below(root, |parent| children.remove(&parent).unwrap_or_default().into_iter().chain(hidden_children(parent)))
}

/// Works like [`descendants`], usually without a look at the machine's other processes.
pub(crate) fn current(root: Pid) -> Vec<Pid> {
    // A list may skip a child whose sibling exits meanwhile. The next one then differs.
    let first = Process::lists_children().then(|| listed_below(root));
    first.filter(|first| *first == listed_below(root)).unwrap_or_else(|| descendants(root))
}

/// Returns the living descendants according to the lists of children.
fn listed_below(root: Pid) -> Vec<Pid> {
    let is_alive = |child: &i32| Process::of(child).stat().is_none_or(|stat| stat.is_alive);
    below(root, |parent| Process::of(parent).children().into_iter().filter(is_alive))
}

fn below<I: Iterator<Item = i32>>(root: Pid, mut children_of: impl FnMut(i32) -> I) -> Vec<Pid> {
    let (mut found, mut next) = (BTreeSet::new(), vec![root.as_raw_nonzero().get()]);
    while let Some(parent) = next.pop() {
        next.extend(children_of(parent).filter(|child| found.insert(*child)));
    }
    found.into_iter().filter_map(Pid::from_raw).collect()
}

/// Returns the children of these processes, some of which may have exited. The list is complete for a parent that is
/// stopped.
pub(crate) fn children(parents: &[Pid]) -> Vec<Pid> {
    let parents = parents.iter().map(|parent| parent.as_raw_nonzero().get());
    let children: BTreeSet<i32> = if Process::lists_children() {
        parents.flat_map(|parent| Process::of(parent).children()).collect()
    } else {
        let mut all = children_by_parent();
        parents.flat_map(|parent| all.remove(&parent).unwrap_or_default()).collect()
    };
    children.into_iter().filter_map(Pid::from_raw).collect()
}

/// Groups the visible processes that are alive by their parent. Leaves out most of those that are not descendants.
///
/// Without lists of children, every cut needs this several times, and a machine may have thousands of processes. A
/// process outside this one's descendants never becomes one, so it is read only once. Process 1 is the exception,
/// because it adopts any orphan.
fn children_by_parent() -> BTreeMap<i32, Vec<i32>> {
    /// The ids of those processes, with the inodes of their directories. An id that is used again has a new inode.
    static OUTSIDE: Mutex<BTreeMap<i32, u64>> = Mutex::new(BTreeMap::new());
    let mut known = OUTSIDE.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut outside, mut inodes) = (BTreeMap::new(), BTreeMap::new());
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, inode) in Process::ids() {
        if known.get(&pid) == Some(&inode) {
            outside.insert(pid, inode);
        } else if let Some(parent) = parent_of(pid) {
            children.entry(parent).or_default().push(pid);
            inodes.insert(pid, inode);
        }
    }
    if !getpid().is_init() {
        let found = outsiders(&children, outside.keys().copied().collect(), getpid().as_raw_nonzero().get());
        outside.extend(found.into_iter().filter_map(|pid| Some((pid, *inodes.get(&pid)?))));
    }
    *known = outside;
    children
}

/// Returns the processes in `children` that certainly do not descend from `own`, given that the `known` ones do not. A
/// process whose parent has exited during the scan is not among them.
fn outsiders(children: &BTreeMap<i32, Vec<i32>>, known: Vec<i32>, own: i32) -> BTreeSet<i32> {
    // The first processes have the parent 0.
    let (mut found, mut next) = (BTreeSet::new(), [known, vec![0]].concat());
    while let Some(parent) = next.pop() {
        let children = children.get(&parent).into_iter().flatten().copied();
        next.extend(children.filter(|child| *child != own && found.insert(*child)));
    }
    found
}

/// Returns the parent of a process that is alive.
fn parent_of(pid: i32) -> Option<i32> {
    Some(Process::of(pid).stat().filter(|stat| stat.is_alive)?.parent)
}

/// Returns the children of `parent` whose entries in /proc cannot be read.
fn hidden_children(parent: i32) -> Vec<i32> {
    let mut children = Process::of(parent).children();
    let exists = |pid: i32| Pid::from_raw(pid).is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH));
    children.retain(|pid| Process::of(pid).stat().is_none() && exists(*pid));
    children
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outsiders_are_neither_descendants_nor_orphans_of_the_scan() {
        let (own, exited) = (20, 40);
        let parents =
            [(0, vec![1]), (1, vec![10, 11]), (10, vec![own]), (own, vec![21]), (30, vec![31]), (exited, vec![41])];
        assert_eq!(outsiders(&parents.into(), vec![30], own), [1, 10, 11, 31].into());
    }

    #[test]
    fn descendants_finds_a_forked_process() {
        let mut child = std::process::Command::new("sh").args(["-c", "sleep 100 & wait"]).spawn().unwrap();
        let root = i32::try_from(child.id()).ok().and_then(Pid::from_raw).unwrap();
        let all = loop {
            let all = descendants(root);
            if !all.is_empty() {
                break all;
            }
        };
        assert_eq!(current(root), all);
        for pid in all {
            kill_process(pid, Signal::KILL).unwrap();
        }
        assert!(child.wait().unwrap().success(), "the shell should exit after its child");
    }
}
