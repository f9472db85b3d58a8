//! The cgroups of pods, in version 1 or 2, as the cgroupfs or the systemd driver names them.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use cairn_store::proc::{self, Process};
use rustix::process::{Pid, Signal, kill_process};

/// Greatest depth of the kubelet's cgroup in its hierarchy, and of a process's cgroup within its pod's.
const KUBELET_DEPTH_MAX: usize = 5;
const NESTING_MAX: usize = 32;
/// Greatest depth of a pod's cgroup within the kubelet's. The level between is its class of service.
const POD_DEPTH_MAX: usize = 2;
/// The program that holds a pod's namespaces.
const SANDBOX_PROGRAM: &str = "pause";

/// The part of the freezer's hierarchy that holds this host's pods.
#[derive(Clone, Debug)]
pub(super) struct Cgroups {
    freezer: PathBuf,
    pids: PathBuf,
    /// There are several if the kubelet's configuration has changed.
    kubelets: Vec<PathBuf>,
    is_unified: bool,
}

impl Cgroups {
    /// Searches the hierarchies that are mounted at or in `root`. On a host with both versions, the freezer of version 1
    /// comes first, because not every runtime there puts its containers into version 2.
    pub(super) fn find(root: &Path) -> io::Result<Self> {
        let (freezer, pids) = if is_unified(root) {
            (root.into(), root.into())
        } else if root.join("freezer").exists() {
            (root.join("freezer"), root.join("pids"))
        } else {
            (root.join("unified"), root.join("pids"))
        };
        let is_unified = is_unified(&freezer);
        let kubelets = search(vec![freezer.clone()], KUBELET_DEPTH_MAX, |name| name.contains("kubepods"));
        if kubelets.is_empty() {
            let path = freezer.display();
            return Err(io::Error::other(format!(
                "{path} has no cgroup kubepods; run the driver privileged, with hostPID"
            )));
        }
        Ok(Self { freezer, pids, kubelets, is_unified })
    }

    /// Returns the cgroup of a pod, unless the kubelet has yet to create it or has removed it.
    pub(super) fn of_pod(&self, uid: &str) -> Option<Cgroup> {
        let plain = format!("pod{uid}");
        let slice = format!("-pod{}.slice", uid.replace('-', "_"));
        let path =
            search(self.kubelets.clone(), POD_DEPTH_MAX, |name| name == plain || name.ends_with(&slice)).pop()?;
        let pids = self.pids.join(path.strip_prefix(&self.freezer).ok()?);
        Some(Cgroup { path, pids, is_unified: self.is_unified })
    }
}

/// The cgroup of one pod. The kubelet may remove it at any time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cgroup {
    path: PathBuf,
    pids: PathBuf,
    is_unified: bool,
}

impl Cgroup {
    pub(super) fn processes(&self) -> Vec<Pid> {
        let groups = levels(vec![self.path.clone()]).take(NESTING_MAX).flatten();
        let lists: String = groups.filter_map(|group| fs::read_to_string(group.join("cgroup.procs")).ok()).collect();
        lists.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect()
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Takes the right to freeze and thaw the pod. Returns `None` if the guard of another volume has it.
    pub(super) fn lock(&self) -> io::Result<Option<File>> {
        let file = File::open(&self.path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Asks the kernel to freeze the pod, and returns whether it has.
    pub(super) fn freeze(&self) -> io::Result<bool> {
        let (control, value, status, frozen) = match self.is_unified {
            true => ("cgroup.freeze", "1", "cgroup.events", "frozen 1"),
            false => ("freezer.state", "FROZEN", "freezer.state", "FROZEN"),
        };
        write(&self.path.join(control), value)?;
        Ok(fs::read_to_string(self.path.join(status))?.lines().any(|line| line == frozen))
    }

    pub(super) fn thaw(&self) {
        let (control, value) = if self.is_unified { ("cgroup.freeze", "0") } else { ("freezer.state", "THAWED") };
        // This fails only for a cgroup that was removed.
        let _ = write(&self.path.join(control), value);
    }

    /// Sends SIGTERM to the processes that the runtime has started. It spares the sandbox, whose end would kill all
    /// containers that share its process namespace.
    pub(super) fn terminate(&self) {
        let processes = self.processes();
        for &pid in &processes {
            let status = Process::of(pid.as_raw_nonzero()).read("status").unwrap_or_default();
            let field = |key| proc::field(&status, key);
            let parent = field("PPid").and_then(|parent| Pid::from_raw(parent.parse().ok()?));
            if parent.is_some_and(|parent| !processes.contains(&parent)) && field("Name") != Some(SANDBOX_PROGRAM) {
                // The process may have exited.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
    }

    /// Kills the pod's processes, and forbids new ones. Returns whether there were any.
    pub(super) fn kill(&self) -> bool {
        // The limit also stops a container that the runtime is just starting. A host may lack this controller.
        let _ = write(&self.pids.join("pids.max"), "0");
        let processes = self.processes();
        for pid in &processes {
            // The process may have exited.
            let _ = kill_process(*pid, Signal::KILL);
        }
        // In version 1, a frozen process does not die.
        self.thaw();
        !processes.is_empty()
    }
}

pub(super) fn is_unified(hierarchy: &Path) -> bool {
    hierarchy.join("cgroup.controllers").exists()
}

/// Writes to an existing control file.
pub(super) fn write(file: &Path, value: &str) -> io::Result<()> {
    File::options().write(true).open(file)?.write_all(value.as_bytes())
}

pub(super) fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}

/// Returns `roots`, then their children, and so on. Each level is read only when it is needed.
fn levels(roots: Vec<PathBuf>) -> impl Iterator<Item = Vec<PathBuf>> {
    let mut level = roots.clone();
    std::iter::once(roots).chain(std::iter::from_fn(move || {
        level = level.iter().flat_map(|dir| children(dir)).collect();
        (!level.is_empty()).then(|| level.clone())
    }))
}

/// Returns the shallowest directories below `roots` whose names match.
fn search(roots: Vec<PathBuf>, depth: usize, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    for mut level in levels(roots).skip(1).take(depth) {
        level.retain(|dir| dir.file_name().and_then(|name| name.to_str()).is_some_and(&matches));
        if !level.is_empty() {
            return level;
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn pod_is_found_in_each_layout() {
        for path in [
            "freezer/kubepods/poda-1",
            "freezer/kubepods/besteffort/poda-1",
            "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-poda_1.slice",
            "kubelet.slice/kubelet-kubepods.slice/kubelet-kubepods-poda_1.slice",
        ] {
            let root = tempfile::tempdir().unwrap();
            assert!(Cgroups::find(root.path()).is_err());
            fs::create_dir_all(root.path().join(path)).unwrap();
            if !path.starts_with("freezer") {
                fs::write(root.path().join("cgroup.controllers"), "").unwrap();
            }
            let cgroups = Cgroups::find(root.path()).unwrap();
            let found = cgroups.of_pod("a-1").unwrap();
            assert_eq!(found.path, root.path().join(path));
            assert_eq!(found.pids, root.path().join(path.replace("freezer", "pids")));
            assert_eq!(cgroups.of_pod("a"), None);
        }
    }

    /// Uses each hierarchy with a freezer in which this user can create a cgroup.
    #[test]
    fn container_is_frozen_with_its_pod_and_dies_while_frozen() {
        let hierarchies = ["", "unified", "freezer"].map(|name| Path::new("/sys/fs/cgroup").join(name));
        let mounted: Vec<_> =
            hierarchies.iter().filter(|hierarchy| hierarchy.join("cgroup.procs").exists()).collect();
        if mounted.is_empty() {
            cairn_skip::skipped("no cgroups are mounted");
        }
        for hierarchy in mounted {
            let path = hierarchy.join(format!("cairn-test-{}", uuid::Uuid::now_v7()));
            let container = path.join("container");
            if fs::create_dir_all(&container).is_err() {
                cairn_skip::skipped(format!("cannot create a cgroup in {}", hierarchy.display()));
                continue;
            }
            let pod = Cgroup { pids: path.clone(), path, is_unified: is_unified(hierarchy) };
            let mut child = Command::new("sleep").arg("100").spawn().unwrap();
            write(&container.join("cgroup.procs"), &child.id().to_string()).unwrap();
            let lock = pod.lock().unwrap();
            assert!(lock.is_some() && pod.lock().unwrap().is_none());
            while !pod.freeze().unwrap() {
                std::thread::yield_now();
            }
            assert!(pod.kill());
            assert_eq!(child.wait().unwrap().signal(), Some(9));
            while fs::remove_dir(&container).is_err() {
                std::thread::yield_now();
            }
            fs::remove_dir(&pod.path).unwrap();
        }
    }
}
