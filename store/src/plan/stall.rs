//! Decides which targets of a save have stalled.
//!
//! A node with a slow or hung disk may still answer the leader, so it is never marked down. A save therefore measures
//! the progress of its own pushes. Time counts only since the save's latest receipt, so a load that slows all nodes
//! alike stalls none of them for long.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::NodeId;

/// Bytes per second that a healthy disk makes durable at least.
const SYNC_RATE_MIN: u64 = 16 << 20;
/// A push makes no progress while it is this many times slower than a finished one, and below this rate in bytes per
/// second. A healthy node behind a link of 100 Mbit/s is faster.
const SLOWDOWN_MAX: f64 = 16.0;
const PUSH_RATE_MIN: f64 = (8 << 20) as f64;

/// Time without progress after which a push has stalled, as a multiple of `limits.down_after`. A save takes equally
/// long to give up a node that has lost power.
const STALL_FACTOR: u32 = 2;
/// A client's time-out lowers that time no further than this, because a busy disk can take seconds for one fsync.
const HURRIED_LIMIT_MIN: Duration = Duration::from_secs(6);

/// Returns the time without progress after which a push has stalled. The client gives up after `timeout` without
/// progress, and a third of that time remains for the commit.
pub fn stall_limit(down_after: Duration, timeout: Duration) -> Duration {
    (down_after * STALL_FACTOR).min((timeout * 2 / 3).max(HURRIED_LIMIT_MIN))
}

/// The progress of a running push.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PushProgress {
    /// Bytes that the target has received or reused.
    pub done: u64,
    /// Bytes that the target may have to sync.
    pub written: u64,
    /// Whether the push waits for other transfers of the owner, which says nothing about the target.
    pub is_queued: bool,
}

/// The pushes of one save.
#[derive(Debug, Default)]
pub struct Stalls {
    /// The latest progress of each push, and the time at which it was first seen.
    pushes: BTreeMap<NodeId, (PushProgress, Duration)>,
    /// Bytes per second up to which a push makes no progress.
    rate_min: f64,
}

impl Stalls {
    /// Records the running pushes. Returns the targets without progress for `limit`, plus the time to sync their bytes.
    pub fn observe(
        &mut self,
        now: Duration,
        limit: Duration,
        pushes: impl IntoIterator<Item = (NodeId, PushProgress)>,
    ) -> BTreeSet<NodeId> {
        let mut stalled = BTreeSet::new();
        for (node, push) in pushes {
            let (known, since) = self.pushes.entry(node).or_insert((push, now));
            let bytes = push.done.abs_diff(known.done).max(push.written.abs_diff(known.written));
            if bytes as f64 > self.rate_min * limit.as_secs_f64() || push.is_queued || known.is_queued {
                (*known, *since) = (push, now);
            }
            if now.saturating_sub(*since) >= limit + Duration::from_secs(push.written / SYNC_RATE_MIN) {
                stalled.insert(node);
            }
        }
        stalled
    }

    /// Gives all targets their full time again, after one has made these bytes durable in this time.
    pub fn restart(&mut self, bytes: u64, taken: Duration) {
        let rate = bytes as f64 / taken.as_secs_f64().max(f64::MIN_POSITIVE);
        self.rate_min = (rate / SLOWDOWN_MAX).clamp(self.rate_min, PUSH_RATE_MIN);
        self.pushes.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn moving_push_stalls_only_if_it_is_slow_and_another_was_far_faster() {
        for (finished_mib, mib, expected) in [(100, 1, true), (10, 1, false), (1000, 10, false)] {
            let mut stalls = Stalls::default();
            stalls.restart(finished_mib << 20, Duration::from_secs(1));
            let has_stalled = (0..20).any(|second| {
                let push = PushProgress { done: (second * mib) << 20, ..PushProgress::default() };
                !stalls.observe(Duration::from_secs(second), Duration::from_secs(4), [(NodeId(1), push)]).is_empty()
            });
            assert_eq!(has_stalled, expected, "{mib} MiB/s beside {finished_mib}");
        }
    }

    proptest! {
        #[test]
        fn only_a_started_push_without_progress_stalls(limit in 1..20u64, syncing in 0..20u64, receipt in 0..60u64) {
            let mut stalls = Stalls::default();
            let silent = PushProgress { written: syncing * SYNC_RATE_MIN, ..PushProgress::default() };
            for second in 0..60 {
                if second == receipt {
                    stalls.restart(0, Duration::ZERO);
                }
                let pushes = [silent, PushProgress { done: second, ..silent }, PushProgress { is_queued: true, ..silent }];
                let pushes = (1..).map(NodeId).zip(pushes);
                let stalled = stalls.observe(Duration::from_secs(second), Duration::from_secs(limit), pushes);
                let waited = second.checked_sub(receipt).unwrap_or(second);
                prop_assert_eq!(stalled, BTreeSet::from_iter((waited >= limit + syncing).then_some(NodeId(1))));
            }
        }
    }
}
