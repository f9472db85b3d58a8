//! Decides whether a volume's agent stays, without IO.

use std::time::Duration;

use tokio::time::Instant;

use crate::room::Room;

/// Time after the kubelet's last request for which a volume without pods stays. It covers a call and the longest delay
/// before the next one. A kubelet that has restarted may never unstage the volume.
const UNUSED_MAX: Duration = Duration::from_secs(300);

/// The state of a staged volume, which the kubelet's calls share with its supervisor.
#[derive(Clone, Debug, Default)]
pub(super) struct Condition {
    /// Time of the last stage or publish. `None` after the last unpublish, an unstage, or a restart of the driver.
    pub(super) asked_at: Option<Instant>,
    /// Whether a reboot has ended the pods, and the kubelet has yet to show whether they return.
    pub(super) awaits_kubelet: bool,
    pub(super) is_ready: bool,
    /// Whether the current agent was asked to leave.
    pub(super) is_leaving: bool,
    /// Whether the last agent has saved and released the volume, and no other has started.
    pub(super) has_left: bool,
    /// The agent's last problem since it became ready or was asked to leave.
    pub(super) trouble: Option<String>,
    /// Time since the boot at which a save was last requested.
    pub(super) save_requested_at: Duration,
    /// Number of the last save that the control loops have requested.
    pub(super) save_number: u64,
    /// Time since the boot before which a version has every write.
    pub(super) saved_until: Duration,
    /// Capacity of the PersistentVolume, in bytes. `None` until the API server has replied.
    pub(super) size: Option<u64>,
    /// The last measurement.
    pub(super) room: Option<Room>,
}

/// The other inputs of the decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Circumstances {
    pub(super) now: Instant,
    /// Whether the volume has a pod that is not evicted.
    pub(super) has_pods: bool,
    pub(super) has_mount: bool,
    pub(super) is_driver_stopping: bool,
}

/// The supervisor's next step with its agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Keep,
    /// Have it stop any pods, save the volume and release it.
    Leave,
    /// Kill it. The guard keeps the pods and the lease for the next agent.
    Kill,
}

impl Condition {
    /// Returns whether the running agent has yet to complete a requested save.
    pub(super) fn owes_save(&self) -> bool {
        self.is_ready && self.saved_until < self.save_requested_at
    }

    pub(super) fn is_wanted(&self, circumstances: Circumstances) -> bool {
        let Circumstances { now, has_pods, has_mount, is_driver_stopping } = circumstances;
        match is_driver_stopping {
            // A mount ends with the driver's container.
            true => has_pods && !has_mount,
            false => has_pods || self.asked_at.is_some_and(|at| now.duration_since(at) < UNUSED_MAX),
        }
    }

    pub(super) fn next_step(&self, circumstances: Circumstances) -> Step {
        match (self.is_wanted(circumstances), self.is_leaving) {
            (true, _) if circumstances.is_driver_stopping => Step::Kill,
            // A new pod on this host need not wait for a last save that fails.
            (true, true) if self.trouble.is_some() => Step::Kill,
            (false, false) => Step::Leave,
            _ => Step::Keep,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_stays_for_pods_and_recent_requests() {
        for (facts, expected) in [
            ("pods", Step::Keep),
            ("pods mount trouble", Step::Keep),
            ("asked", Step::Keep),
            ("asked long-ago", Step::Leave),
            ("", Step::Leave),
            ("leaving trouble", Step::Keep),
            ("asked leaving", Step::Keep),
            ("asked leaving trouble", Step::Kill),
            ("stopping pods", Step::Kill),
            ("stopping asked", Step::Leave),
            ("stopping pods mount", Step::Leave),
            ("stopping asked pods mount leaving trouble", Step::Keep),
        ] {
            let start = Instant::now();
            let condition = Condition {
                asked_at: facts.contains("asked").then_some(start),
                is_leaving: facts.contains("leaving"),
                trouble: facts.contains("trouble").then(String::new),
                ..Condition::default()
            };
            let circumstances = Circumstances {
                now: if facts.contains("long-ago") { start + UNUSED_MAX } else { start },
                has_pods: facts.contains("pods"),
                has_mount: facts.contains("mount"),
                is_driver_stopping: facts.contains("stopping"),
            };
            assert_eq!(condition.next_step(circumstances), expected, "{facts}");
        }
    }
}
