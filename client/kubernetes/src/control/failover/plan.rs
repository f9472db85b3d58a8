//! Decides, without IO, what happens to a pod on a host whose Cairn node is down.

use super::kubelet::Kubelet;
use crate::api::Deletion;
use crate::objects::Pod;

/// The failed host's hold on a volume. For a pod with several volumes, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hold {
    /// The host does not own the volume.
    None,
    /// The host's lease has expired.
    Expired,
    /// The lease has expired, but no other host can load the newest version.
    OnlyCopy,
    /// The lease has expired, but an operator has disabled takeovers.
    Maintenance,
    Leased,
}

/// The state of the failed host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    pub(super) kubelet: Kubelet,
    pub(super) is_tainted: bool,
    /// Whether the node has been down for longer than a restart takes.
    pub(super) is_lasting: bool,
    /// The chart's `failover.evict`.
    pub(super) may_evict: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait,
    /// Warn that the pod runs under its guard alone, which keeps the lease but cannot save.
    NotSaved,
    /// Taint the host, and then delete the pod.
    Move(Deletion),
    Blocked(Obstacle),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    SwitchedOff,
    Maintenance,
    OnlyCopy,
    NoController,
    IgnoresTaint,
    /// The pod may still run, because a dead driver cannot fence it.
    KubeletAlive,
}

impl Verdict {
    /// Returns whether to keep new pods off the host. A live driver deletes the pods that it has fenced.
    pub(super) fn needs_taint(self) -> bool {
        matches!(self, Self::Move(_) | Self::Blocked(Obstacle::KubeletAlive))
    }
}

impl Obstacle {
    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::SwitchedOff => "failover.evict is off; once the host is off, delete the pod with --force",
            Self::Maintenance => "its volume is in maintenance; run `cairn maintenance NAME --end`",
            Self::OnlyCopy => {
                "no other host has the newest version of its volume; bring the host back, or see `cairn history NAME` \
                 for a version to roll back to"
            }
            Self::NoController => "no controller would replace it; delete it with --force, and create it again",
            Self::IgnoresTaint => "its replacement could get the same host; remove its nodeName or its toleration",
            Self::KubeletAlive => {
                "the host's kubelet is alive, so the pod may still run; repair Cairn's pod or the network on that \
                 host, or switch the host off"
            }
        }
    }
}

pub(super) fn judge(pod: &Pod, hold: Hold, failure: Failure) -> Verdict {
    let is_alive = failure.kubelet == Kubelet::Alive;
    let is_pending = pod.status.phase == "Pending";
    let is_terminating = pod.metadata.is_terminating();
    match hold {
        Hold::Leased if is_alive && failure.is_lasting => Verdict::NotSaved,
        Hold::Leased => Verdict::Wait,
        // Nothing shows that the host has failed: Cairn's pod may only be upgraded.
        Hold::None if is_alive && !failure.is_tainted && !failure.is_lasting => Verdict::Wait,
        _ if pod.has_ended() && !is_terminating => Verdict::Wait,
        Hold::Maintenance => Verdict::Blocked(Obstacle::Maintenance),
        Hold::OnlyCopy => Verdict::Blocked(Obstacle::OnlyCopy),
        _ if !failure.may_evict => Verdict::Blocked(Obstacle::SwitchedOff),
        _ if is_alive && (!is_pending || is_terminating) => Verdict::Blocked(Obstacle::KubeletAlive),
        _ if is_terminating => Verdict::Move(Deletion::Forced),
        _ if pod.metadata.owner_references.is_empty() => Verdict::Blocked(Obstacle::NoController),
        _ if is_pending && pod.ignores_taint() => Verdict::Blocked(Obstacle::IgnoresTaint),
        _ => Verdict::Move(if is_alive { Deletion::Graceful } else { Deletion::Forced }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Verdict::{Blocked, Move, Wait};
    use super::*;

    /// Returns a pod from its phase, followed by its peculiarities.
    fn pod(words: &str) -> Pod {
        let unless = |word, value| Vec::from_iter((!words.contains(word)).then_some(value));
        let effect = if words.contains("tolerant") { "" } else { "NoExecute" };
        let object = json!({
            "metadata": {
                "ownerReferences": unless("bare", json!({})),
                "deletionTimestamp": words.contains("terminating").then_some("2026-01-01T00:00:00Z"),
            },
            "spec": { "tolerations": [{ "operator": "Exists", "effect": effect }] },
            "status": {
                "phase": words.split(' ').next(),
                "conditions": unless("pinned", json!({ "type": "PodScheduled" })),
            },
        });
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn deletion_is_forced_only_without_a_lease_and_without_a_kubelet() {
        let dead = Failure { kubelet: Kubelet::Silent, is_tainted: false, is_lasting: false, may_evict: true };
        let alive = Failure { kubelet: Kubelet::Alive, ..dead };
        for (words, hold, failure, expected) in [
            ("Running", Hold::Expired, dead, Move(Deletion::Forced)),
            ("Running", Hold::Expired.max(Hold::Leased), dead, Wait),
            ("Running", Hold::Leased, alive, Wait),
            ("Running", Hold::Expired, alive, Blocked(Obstacle::KubeletAlive)),
            ("Running terminating", Hold::Expired, alive, Blocked(Obstacle::KubeletAlive)),
            ("Pending terminating", Hold::Expired, alive, Blocked(Obstacle::KubeletAlive)),
            ("Running", Hold::Expired, Failure { may_evict: false, ..dead }, Blocked(Obstacle::SwitchedOff)),
            ("Running", Hold::Maintenance, dead, Blocked(Obstacle::Maintenance)),
            ("Running", Hold::OnlyCopy, dead, Blocked(Obstacle::OnlyCopy)),
            ("Running bare", Hold::Expired, dead, Blocked(Obstacle::NoController)),
            ("Running bare terminating", Hold::Expired, dead, Move(Deletion::Forced)),
            ("Succeeded", Hold::None, dead, Wait),
            ("Succeeded terminating", Hold::None, dead, Move(Deletion::Forced)),
            ("Pending", Hold::None, dead, Move(Deletion::Forced)),
            ("Pending", Hold::None, alive, Wait),
            ("Pending", Hold::None, Failure { is_lasting: true, ..alive }, Move(Deletion::Graceful)),
            ("Running", Hold::Leased, Failure { is_lasting: true, ..alive }, Verdict::NotSaved),
            ("Pending", Hold::None, Failure { is_tainted: true, ..alive }, Move(Deletion::Graceful)),
            ("Pending", Hold::Expired, alive, Move(Deletion::Graceful)),
            ("Pending tolerant", Hold::Expired, dead, Blocked(Obstacle::IgnoresTaint)),
            ("Pending pinned", Hold::Expired, dead, Blocked(Obstacle::IgnoresTaint)),
        ] {
            assert_eq!(judge(&pod(words), hold, failure), expected, "{words} {hold:?} {failure:?}");
        }
    }
}
