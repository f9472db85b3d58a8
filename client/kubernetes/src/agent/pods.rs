//! The pods to which a volume is published on this host. All of it blocks.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_client_guard::cgroup::Cgroup;
use cairn_client_guard::enclosure::Enclosure;
use cairn_client_guard::gate::Gate;
use cairn_client_guard::pauser::Guarded;
use cairn_client_mount as mount;
use cairn_store::proc::Process;
use rustix::process::Pid;

use super::cgroup::{Cgroups, terminate};
use super::directory::{Pod, VolumeDir};
use super::target;

/// Time after which the mount is aborted, if killed processes still wait for it.
const MOUNT_EXIT_MAX: Duration = Duration::from_secs(2);
/// Longest wait for killed processes to exit, and the interval between checks.
const EXIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug)]
pub(crate) struct Pods {
    pub(crate) dir: VolumeDir,
    cgroups: Cgroups,
    /// The records that were last read.
    known: Arc<Mutex<Option<Vec<Pod>>>>,
}

impl Pods {
    pub(crate) fn of(dir: VolumeDir) -> io::Result<Self> {
        // The root directory of process 1 is that of the host.
        Ok(Self { dir, cgroups: Cgroups::find(&Process::of(1).path("root/sys/fs/cgroup"))?, known: Arc::default() })
    }

    /// Reads the pods' records. Falls back on the previous ones, so that a failed disk does not prevent a fence.
    pub(crate) fn list(&self) -> io::Result<Vec<Pod>> {
        let read = self.dir.pods();
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        read.inspect(|pods| *known = Some(pods.clone())).or_else(|error| known.clone().ok_or(error))
    }

    /// Returns the pods that must be deleted, including those whose records a full or failed disk could not change.
    pub(crate) fn evicted(&self) -> Vec<Pod> {
        let has_failed = self.dir.disk_failure().is_some();
        let mut pods = self.list().unwrap_or_default();
        // The kubelet removes the target's directory after the unpublish.
        pods.retain(|pod| pod.target.parent().is_some_and(|parent| parent.try_exists().unwrap_or(true)));
        pods.retain(|pod| pod.is_evicted || has_failed || target::is_blocked(&pod.target));
        pods
    }

    /// Checks that a pod can be frozen and fenced. Once it is published, a missing cgroup means that it has ended.
    pub(crate) fn check_cgroup(&self, pod: &Pod) -> io::Result<()> {
        let message = "the pod has no cgroup in which to freeze and fence it; unless it is being deleted, check that \
                       the kubelet has cgroupsPerQOS, and that the host has only one cgroup named kubepods";
        self.cgroups.of_pod(&pod.uid).map(drop).ok_or_else(|| io::Error::other(message))
    }

    /// Thaws the pods that a dead guard has left frozen.
    pub(crate) fn thaw(&self) -> io::Result<()> {
        for cgroup in self.cgroups()? {
            if let Ok(Some(_lock)) = cgroup.lock() {
                cgroup.thaw();
            }
        }
        Ok(())
    }

    /// Has the plugin delete the pods, so that the kubelet shuts them down. Returns whether all have ended.
    pub(super) fn evict(&self) -> io::Result<bool> {
        self.list()?.iter().try_for_each(|pod| self.dir.evict(pod))?;
        Ok(self.cgroups()?.iter().all(|cgroup| cgroup.processes().is_empty()))
    }

    /// Asks a pod to shut down, in place of the kubelet.
    pub(crate) fn terminate(&self, pod: &Pod) {
        if let Some(cgroup) = self.cgroups.of_pod(&pod.uid) {
            terminate(&cgroup);
        }
    }

    /// Fences the pods, and waits until their processes have exited.
    pub(crate) fn fence_and_wait(&self) -> io::Result<()> {
        let result = self.fence();
        let start = Instant::now();
        while self.kill()? {
            if start.elapsed() >= EXIT_MAX {
                return Err(io::Error::other(format!("killed processes have not exited within {EXIT_MAX:?}")));
            }
            if start.elapsed() >= MOUNT_EXIT_MAX {
                mount::abort(&self.dir.data());
            }
            sleep(POLL_INTERVAL);
        }
        result
    }

    /// Kills and blocks the fenced pods again. Returns whether all are blocked, so that the kubelet cannot restart them.
    pub(crate) fn repeat_fence(&self) -> bool {
        let mut is_complete = true;
        for pod in self.evicted().iter().filter(|pod| target::is_mounted(&pod.target).is_ok_and(|is| !is)) {
            if let Some(cgroup) = self.cgroups.of_pod(&pod.uid) {
                cgroup.fence();
            }
            is_complete &= target::block(&pod.target).is_ok() && target::is_blocked(&pod.target);
        }
        is_complete
    }

    /// Runs [`Pods::fence_and_wait`] on a thread that may block.
    pub(crate) async fn until_fenced(&self) -> io::Result<()> {
        let pods = self.clone();
        tokio::task::spawn_blocking(move || pods.fence_and_wait()).await?
    }
}

impl Enclosure for Pods {
    const IS_SHARED: bool = true;

    fn gate(&self) -> Gate {
        self.dir.gate()
    }

    fn cgroups(&self) -> io::Result<BTreeSet<Cgroup>> {
        Ok(self.list()?.iter().filter_map(|pod| self.cgroups.of_pod(&pod.uid)).collect())
    }

    /// Blocks the pods' targets, and has the plugin delete the pods. The kubelet restarts a container without passing the gate.
    fn end_run(&self) -> io::Result<()> {
        let mut result = Ok(());
        for pod in self.list()? {
            result = result.and(target::block(&pod.target)).and(self.dir.evict(&pod));
        }
        result
    }
}

impl Guarded for Pods {
    fn processes(&self, _guard: Pid) -> Vec<Pid> {
        self.cgroups().unwrap_or_default().iter().flat_map(Cgroup::processes).collect()
    }
}
