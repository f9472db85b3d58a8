//! Freezes and fences a cgroup of version 1 or 2. Containers, units and pods are controlled in this way, because they are
//! not the guard's descendants, and their engine may hang.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};

/// Greatest depth of a process's cgroup below a [`Cgroup`].
const NESTING_MAX: usize = 32;

/// A cgroup with its descendants. Its manager may remove it at any time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cgroup {
    /// Its directory in the hierarchy of the freezer.
    pub path: PathBuf,
    /// Its directory in the hierarchy that limits the number of processes.
    pub pids: PathBuf,
    pub(crate) is_unified: bool,
}

impl Cgroup {
    /// Returns the root of the hierarchies that are mounted at or in `mount`. On a host with both versions, the freezer of
    /// version 1 comes first, because not every runtime there puts its containers into version 2.
    pub fn root(mount: &Path) -> Self {
        let path = mount.join("freezer");
        if is_unified(mount) || !path.exists() {
            return Self::unified_root(mount);
        }
        Self { path, pids: mount.join("pids"), is_unified: false }
    }

    fn unified_root(mount: &Path) -> Self {
        let [path, pids] =
            ["unified", "pids"].map(|name| if is_unified(mount) { mount.into() } else { mount.join(name) });
        Self { path, pids, is_unified: true }
    }

    /// Returns the root of the hierarchy in which systemd tracks its units. In version 1, that has no freezer.
    pub(crate) fn root_of_units(mount: &Path) -> Self {
        match Self::unified_root(mount) {
            unified if is_unified(&unified.path) => unified,
            missing => Self { path: mount.join("systemd"), is_unified: false, ..missing },
        }
    }

    /// Returns the cgroup at this relative path.
    pub fn join(&self, below: impl AsRef<Path>) -> Self {
        Self { path: self.path.join(&below), pids: self.pids.join(below), ..*self }
    }

    /// Returns all of its processes.
    pub fn processes(&self) -> Vec<Pid> {
        self.tree().flat_map(|group| members(&group)).collect()
    }

    fn tree(&self) -> impl Iterator<Item = PathBuf> {
        levels(vec![self.path.clone()]).take(NESTING_MAX).flatten()
    }

    /// Returns whether it exists.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Takes the right to freeze and thaw it. Returns `None` if another guard has that.
    pub fn lock(&self) -> io::Result<Option<File>> {
        let file = File::open(&self.path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Keeps the processes from running their own code. Returns whether their system calls have come to rest too.
    pub fn freeze(&self) -> io::Result<bool> {
        let (control, value, status, frozen) = match self.is_unified {
            true => ("cgroup.freeze", "1", "cgroup.events", "frozen 1"),
            false => ("freezer.state", "FROZEN", "freezer.state", "FROZEN"),
        };
        write(&self.path.join(control), value)?;
        Ok(fs::read_to_string(self.path.join(status))?.lines().any(|line| line == frozen))
    }

    /// Lets the processes run again.
    pub fn thaw(&self) {
        let (control, value) = self.thawed();
        // This fails only for a cgroup that was removed.
        let _ = write(&control, value);
    }

    pub(crate) fn is_thawed(&self) -> bool {
        let (control, value) = self.thawed();
        fs::read_to_string(control).map_or(true, |found| found.trim_end() == value)
    }

    /// Returns the freezer's control file, and its value while the processes may run.
    fn thawed(&self) -> (PathBuf, &'static str) {
        let (control, value) = if self.is_unified { ("cgroup.freeze", "0") } else { ("freezer.state", "THAWED") };
        (self.path.join(control), value)
    }

    /// Kills the processes, and forbids new ones. Returns whether there were any; repeat it until there are none.
    pub fn fence(&self) -> bool {
        // The limits also stop a container that the runtime is just starting.
        self.set_limits("0");
        let processes = self.processes();
        for pid in &processes {
            // The process may have exited.
            let _ = kill_process(*pid, Signal::KILL);
        }
        // In version 1, a frozen process does not die. A container may also have been paused by itself.
        for path in self.tree() {
            Self { path, ..self.clone() }.thaw();
        }
        !processes.is_empty()
    }

    /// Allows new processes after a fence.
    pub(crate) fn lift_fence(&self) {
        self.set_limits("max");
    }

    fn set_limits(&self, value: &str) {
        for limit in [self.pids.join("pids.max"), self.path.join("cgroup.max.descendants")] {
            // A host may lack either.
            let _ = write(&limit, value);
        }
    }
}

/// Returns whether a hierarchy is of version 2.
pub fn is_unified(hierarchy: &Path) -> bool {
    hierarchy.join("cgroup.controllers").exists()
}

/// Returns the processes of a cgroup, without those of its descendants.
pub(crate) fn members(dir: &Path) -> Vec<Pid> {
    let list = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    list.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect()
}

/// Writes to an existing control file.
pub fn write(file: &Path, value: &str) -> io::Result<()> {
    File::options().write(true).open(file)?.write_all(value.as_bytes())
}

/// Returns the cgroups directly below `dir`.
pub fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

/// Returns `roots`, then their children, and so on. Each level is read only when it is needed.
pub fn levels(roots: Vec<PathBuf>) -> impl Iterator<Item = Vec<PathBuf>> {
    let mut level = roots.clone();
    std::iter::once(roots).chain(std::iter::from_fn(move || {
        level = level.iter().flat_map(|dir| children(dir)).collect();
        (!level.is_empty()).then(|| level.clone())
    }))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    /// Uses each hierarchy with a freezer in which this user can create a cgroup.
    #[test]
    fn container_is_frozen_with_its_parent_and_dies_while_frozen() {
        let hierarchies = ["", "unified", "freezer"].map(|name| Path::new("/sys/fs/cgroup").join(name));
        let mounted: Vec<_> =
            hierarchies.iter().filter(|hierarchy| hierarchy.join("cgroup.procs").exists()).collect();
        if mounted.is_empty() {
            cairn_skip::skipped("no cgroups are mounted");
        }
        for hierarchy in mounted {
            let path = hierarchy.join(format!("cairn-test-{}", std::process::id()));
            let container = path.join("container");
            if fs::create_dir_all(&container).is_err() {
                cairn_skip::skipped(format!("cannot create a cgroup in {}", hierarchy.display()));
                continue;
            }
            let parent = Cgroup { pids: path.clone(), path, is_unified: is_unified(hierarchy) };
            let mut child = Command::new("sleep").arg("100").spawn().unwrap();
            write(&container.join("cgroup.procs"), &child.id().to_string()).unwrap();
            let lock = parent.lock().unwrap();
            assert!(lock.is_some() && parent.lock().unwrap().is_none());
            while !parent.freeze().unwrap() {
                std::thread::yield_now();
            }
            parent.join("container").freeze().unwrap();
            assert!(parent.fence());
            assert_eq!(child.wait().unwrap().signal(), Some(9));
            while fs::remove_dir(&container).is_err() {
                std::thread::yield_now();
            }
            fs::remove_dir(&parent.path).unwrap();
        }
    }
}
