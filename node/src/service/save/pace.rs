//! The pace of a save's pushes: which targets have stalled, and which are catching up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::NodeId;
use cairn_store::plan::stall::{PushProgress, Stalls, stall_limit};

use super::inputs::CopyInputs;
use crate::support::jobs::Meter;
use crate::transfer::catch_up::PushCost;

/// Time for which an fsync waits for a target after another has its copy. The target may have lost power.
const FSYNC_WAIT: Duration = Duration::from_millis(250);

/// The measurements of one save.
#[derive(Default)]
pub(super) struct Pace {
    began: Duration,
    meters: BTreeMap<NodeId, Arc<Meter>>,
    /// The cost of each push of a patched version that is large, or for which an fsync waits.
    costs: BTreeMap<NodeId, Arc<PushCost>>,
    /// The time at which the first target issued its receipt.
    first_replica_at: Option<Duration>,
    stalls: Stalls,
    stalled: BTreeSet<NodeId>,
}

impl Pace {
    pub(super) fn new(now: Duration) -> Self {
        Self { began: now, ..Self::default() }
    }

    /// Starts to measure the push to `node`.
    pub(super) fn track(&mut self, node: NodeId, meter: Arc<Meter>, cost: Option<Arc<PushCost>>) {
        self.meters.insert(node, meter);
        self.costs.extend(cost.map(|cost| (node, cost)));
    }

    /// Records a target's receipt.
    pub(super) fn record_replica(&mut self, node: NodeId, now: Duration) {
        self.first_replica_at.get_or_insert(now);
        let bytes = self.meters.get(&node).map_or(0, |meter| meter.transferred());
        self.stalls.restart(bytes, now.saturating_sub(self.began));
        self.stalled.clear();
    }

    /// Measures the `pending` pushes, and returns the targets that have newly stalled.
    pub(super) fn observe(&mut self, inputs: &CopyInputs, pending: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let CopyInputs { core, request, source, .. } = inputs;
        let progress = |(node, meter): (&NodeId, &Arc<Meter>)| {
            let written = if source.patch.is_some() { meter.transferred() } else { meter.done() };
            (
                *node,
                PushProgress { done: meter.done(), written, is_queued: meter.is_queued() || self.is_queued(*node) },
            )
        };
        let pushes: Vec<_> = self.meters.iter().filter(|(node, _)| pending.contains(node)).map(progress).collect();
        let stalled =
            self.stalls.observe(core.env.clock.now(), stall_limit(core.limits.down_after, request.wait), pushes);
        let before = std::mem::replace(&mut self.stalled, stalled);
        &self.stalled - &before
    }

    pub(super) fn has_stalled(&self, node: NodeId) -> bool {
        self.stalled.contains(&node)
    }

    /// Returns whether any push may turn out to be catching up.
    pub(super) fn has_costs(&self) -> bool {
        !self.costs.is_empty()
    }

    /// Returns whether the push to `node` waits for that of an earlier version.
    pub(super) fn is_queued(&self, node: NodeId) -> bool {
        self.costs.get(&node).is_some_and(|cost| cost.is_queued())
    }

    /// Returns whether `node` is far behind a target that has its copy.
    pub(super) fn is_catching_up(&self, node: NodeId, now: Duration) -> bool {
        let known = self.first_replica_at.zip(self.costs.get(&node));
        known.is_some_and(|(first, cost)| cost.is_catching_up(now.saturating_sub(first)))
    }

    /// Returns whether the other targets are too far behind the first one for an fsync.
    pub(super) fn is_fsync_overdue(&self, now: Duration) -> bool {
        self.first_replica_at.is_some_and(|first| now >= first + FSYNC_WAIT)
    }
}
