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

/// The latest progress of each push of one save, and the time at which it was first seen.
#[derive(Debug, Default)]
pub struct Stalls(BTreeMap<NodeId, (PushProgress, Duration)>);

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
            let known = self.0.get(&node).filter(|(known, _)| *known == push && !push.is_queued);
            let since = known.map_or(now, |(_, since)| *since);
            self.0.insert(node, (push, since));
            if now.saturating_sub(since) >= limit + Duration::from_secs(push.written / SYNC_RATE_MIN) {
                stalled.insert(node);
            }
        }
        stalled
    }

    /// Gives all targets their full time again, after a receipt.
    pub fn restart(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_started_push_without_progress_stalls(limit in 1..20u64, syncing in 0..20u64, receipt in 0..60u64) {
            let mut stalls = Stalls::default();
            let silent = PushProgress { written: syncing * SYNC_RATE_MIN, ..PushProgress::default() };
            for second in 0..60 {
                if second == receipt {
                    stalls.restart();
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
