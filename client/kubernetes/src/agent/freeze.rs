//! A pause of a volume's pods, through the freezer of their cgroups.

use std::fs::File;
use std::io;
use std::time::Duration;

use cairn_client_guard::cgroup::Cgroup;
use cairn_client_guard::messages::PauseEnd;
use tokio::time::{Instant, sleep, sleep_until};

use super::pods::Pods;

/// Interval at which the pods are checked while they freeze.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A pause. Dropping it thaws the pods.
pub(super) struct Freeze {
    /// The agent's number for this pause.
    pub(super) number: u64,
    begun: Instant,
    ends_at: Instant,
    locked: Vec<(Cgroup, File)>,
    is_complete: bool,
}

impl Freeze {
    pub(super) fn new(number: u64, limit: Duration) -> Self {
        let begun = Instant::now();
        Self { number, begun, ends_at: begun + limit, locked: Vec::new(), is_complete: false }
    }

    /// Thaws the pods, and returns the duration of the pause.
    pub(super) fn end(self) -> Duration {
        self.begun.elapsed()
    }

    /// Waits until the pods are frozen, and returns their processes. The next call waits for the limit. Cancel-safe.
    pub(super) async fn next(&mut self, pods: &Pods) -> Result<Vec<i32>, PauseEnd> {
        if self.is_complete {
            sleep_until(self.ends_at).await;
            return Err(PauseEnd::Expired);
        }
        let failed = |error| PauseEnd::Failed(format!("a pod cannot be frozen: {error}"));
        for cgroup in pods.cgroups().map_err(failed)? {
            while !self
                .freeze(&cgroup)
                .or_else(|error| if cgroup.exists() { Err(failed(error)) } else { Ok(true) })?
            {
                if Instant::now() >= self.ends_at {
                    let cause = match self.holds(&cgroup) {
                        true => "one of its processes waits for a disk or a mount",
                        false => "the cut of its other volume takes that long",
                    };
                    return Err(PauseEnd::Failed(format!("a pod cannot be frozen within pauseMax: {cause}")));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        self.is_complete = true;
        Ok(self
            .locked
            .iter()
            .flat_map(|(cgroup, _)| cgroup.processes())
            .map(|pid| pid.as_raw_nonzero().get())
            .collect())
    }

    fn holds(&self, cgroup: &Cgroup) -> bool {
        self.locked.iter().any(|(locked, _)| locked == cgroup)
    }

    /// Returns whether the pod is frozen for this pause.
    fn freeze(&mut self, cgroup: &Cgroup) -> io::Result<bool> {
        if !self.holds(cgroup) {
            let Some(lock) = cgroup.lock()? else { return Ok(false) };
            self.locked.push((cgroup.clone(), lock));
        }
        cgroup.freeze()
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        self.locked.iter().for_each(|(cgroup, _)| cgroup.thaw());
    }
}
