//! The cgroups of pods, in version 1 or 2, as the cgroupfs or the systemd driver names them.

use std::io;
use std::path::{Path, PathBuf};

use cairn_client_guard::cgroup::{Cgroup, levels};
use cairn_store::proc::{self, Process};
use rustix::process::{Pid, Signal, kill_process};

/// Greatest depth of the kubelet's cgroup in its hierarchy.
const KUBELET_DEPTH_MAX: usize = 5;
/// Greatest depth of a pod's cgroup within the kubelet's. The level between is its class of service.
const POD_DEPTH_MAX: usize = 2;
/// The program that holds a pod's namespaces.
const SANDBOX_PROGRAM: &str = "pause";

/// The part of the freezer's hierarchy that holds this host's pods.
#[derive(Clone, Debug)]
pub(super) struct Cgroups {
    root: Cgroup,
    /// There are several if the kubelet's configuration has changed.
    kubelets: Vec<PathBuf>,
}

impl Cgroups {
    /// Searches the hierarchies that are mounted at or in `mount`.
    pub(super) fn find(mount: &Path) -> io::Result<Self> {
        let root = Cgroup::root(mount);
        let kubelets = search(vec![root.path.clone()], KUBELET_DEPTH_MAX, |name| name.contains("kubepods"));
        if kubelets.is_empty() {
            let path = root.path.display();
            return Err(io::Error::other(format!(
                "{path} has no cgroup kubepods; run the driver privileged, with hostPID"
            )));
        }
        Ok(Self { root, kubelets })
    }

    /// Returns the cgroup of a pod, unless the kubelet has yet to create it or has removed it.
    pub(super) fn of_pod(&self, uid: &str) -> Option<Cgroup> {
        let plain = format!("pod{uid}");
        let slice = format!("-pod{}.slice", uid.replace('-', "_"));
        let path =
            search(self.kubelets.clone(), POD_DEPTH_MAX, |name| name == plain || name.ends_with(&slice)).pop()?;
        Some(self.root.join(path.strip_prefix(&self.root.path).ok()?))
    }
}

/// Sends SIGTERM to the processes that the runtime has started. It spares the sandbox, whose end would kill all
/// containers that share its process namespace.
pub(super) fn terminate(pod: &Cgroup) {
    let processes = pod.processes();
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
    use std::fs;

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
}
