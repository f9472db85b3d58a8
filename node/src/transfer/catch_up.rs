//! Catching up: how a node becomes a holder of a large state that is saved more often than it can be transferred.
//!
//! The push to a node without the previous version may take minutes, while a version lives for seconds. That push
//! therefore continues after its version is removed, and later saves skip the node meanwhile. The node keeps the copy as
//! a parent (`background::local::parents`), and the next save sends it the changes since. Each round is shorter than the
//! one before, until the node needs only the patch that all holders get.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::id::{CopyId, NodeId, SegmentId};

use super::push::PushError;
use crate::env::Env;
use crate::support::jobs::Meter;
use crate::support::limits::Limits;

/// Whole versions take at most this fraction of a node's outgoing transfers, so that patches always find a permit.
const WHOLE_PUSHES_DIVISOR: usize = 4;
/// Interval at which a queued push checks whether it can start.
const QUEUE_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which a node keeps a parent that the cluster does not refer to, and for which the owner counts on it.
pub const PARENT_TIME: Duration = Duration::from_secs(600);
/// Time after a round in which the next one is expected.
const NEXT_ROUND_WITHIN: Duration = Duration::from_secs(5);
/// Time for which a save that may degrade waits for a node without the previous version, after another has its copy.
const NEWCOMER_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of finished rounds that are remembered.
const FINISHED_MAX: usize = 4096;

/// This node's pushes of patched versions that are large, or for which an fsync waits.
#[derive(Clone)]
pub struct CatchUps {
    env: Env,
    limits: Limits,
    table: Arc<Mutex<PushTable>>,
}

#[derive(Default)]
struct PushTable {
    running: BTreeMap<(SegmentId, NodeId, CopyId), Arc<PushCost>>,
    /// The end of the last round of each node that has not caught up yet.
    finished: BTreeMap<(SegmentId, NodeId), Duration>,
}

/// The progress that the pushes of one save share.
#[derive(Debug, Default)]
pub struct SaveProgress {
    /// The highest cost among the finished pushes, in bytes.
    usual_bytes: AtomicU64,
    is_committed: AtomicBool,
    has_degraded: AtomicBool,
}

impl SaveProgress {
    /// Records that the save no longer waits for its running pushes. Later saves skip their targets.
    pub fn set_degraded(&self) {
        self.has_degraded.store(true, Ordering::Relaxed);
    }

    /// Records the commit, after which no queued push starts.
    pub fn set_committed(&self) {
        self.is_committed.store(true, Ordering::Relaxed);
    }
}

/// The cost of one push, compared with the others of its save.
pub struct PushCost {
    save: Arc<SaveProgress>,
    meter: Arc<Meter>,
    size: u64,
    /// The number of bytes by which a push must exceed the others to be behind.
    margin: u64,
    /// Whether the target holds the previous version.
    is_holder: bool,
    is_queued: AtomicBool,
    is_whole: AtomicBool,
}

impl PushCost {
    /// Returns whether the target is catching up, if the save has `waited` for it since another target got its copy.
    /// A target may also be busy with a pull of its own, and then takes no bytes.
    pub fn is_catching_up(&self, waited: Duration) -> bool {
        !self.is_holder && (self.is_behind() || waited >= NEWCOMER_WAIT)
    }

    /// Returns whether the push will take much longer than the others of its save.
    fn is_behind(&self) -> bool {
        let is_costly = self.bytes() >= self.save.usual_bytes.load(Ordering::Relaxed).saturating_add(self.margin);
        self.is_queued.load(Ordering::Relaxed) || (is_costly && (self.is_whole() || !self.is_holder))
    }

    /// Returns the cost so far. A whole version counts only once the target has accepted it.
    fn bytes(&self) -> u64 {
        if self.is_whole() && self.meter.done() > 0 { self.size } else { self.meter.transferred() }
    }

    fn is_whole(&self) -> bool {
        self.is_whole.load(Ordering::Relaxed)
    }

    /// Returns whether the push waits for an earlier one.
    pub fn is_queued(&self) -> bool {
        self.is_queued.load(Ordering::Relaxed)
    }

    fn is_round(&self) -> bool {
        !self.is_queued() && (self.is_whole() || self.is_behind() || self.save.has_degraded.load(Ordering::Relaxed))
    }
}

impl CatchUps {
    pub(super) fn new(env: Env, limits: Limits) -> Self {
        Self { env, limits, table: Arc::default() }
    }

    /// Registers the push of a version of `size` bytes. `is_holder` says whether the target has the previous version.
    pub fn track(
        &self,
        key: (SegmentId, NodeId, CopyId),
        save: Arc<SaveProgress>,
        meter: Arc<Meter>,
        size: u64,
        is_holder: bool,
    ) -> TrackedPush {
        let (is_queued, is_whole) = Default::default();
        let margin = self.limits.large_bytes;
        let cost = Arc::new(PushCost { save, meter, size, margin, is_holder, is_queued, is_whole });
        self.lock().running.insert(key, cost.clone());
        TrackedPush { all: self.clone(), key, cost }
    }

    /// Returns whether one of the `nodes` is receiving a version of a segment that it needs as a parent.
    pub fn is_sending_parent(&self, segment: SegmentId, nodes: &BTreeSet<NodeId>) -> bool {
        self.lock().running.iter().any(|((of, node, _), cost)| {
            let is_first = !cost.is_holder && !cost.is_queued.load(Ordering::Relaxed);
            *of == segment && nodes.contains(node) && (is_first || cost.is_round())
        })
    }

    /// Returns the nodes that are catching up with a segment. They have a parent, or will have one.
    pub fn nodes(&self, segment: SegmentId) -> BTreeSet<NodeId> {
        self.active_within(segment, PARENT_TIME)
    }

    /// Returns whether saves are bringing a node up to date. A repair would transfer the same bytes again.
    pub fn is_active(&self, segment: SegmentId) -> bool {
        !self.active_within(segment, NEXT_ROUND_WITHIN).is_empty()
    }

    fn active_within(&self, segment: SegmentId, span: Duration) -> BTreeSet<NodeId> {
        let (table, now) = (self.lock(), self.env.clock.now());
        let finished = table.finished.range((segment, NodeId(0))..=(segment, NodeId(u64::MAX)));
        let recent = finished.filter(|(_, at)| now.saturating_sub(**at) < span).map(|((_, node), _)| *node);
        recent.chain(table.receiving(segment)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, PushTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PushTable {
    fn receiving(&self, segment: SegmentId) -> impl Iterator<Item = NodeId> {
        let rounds = self.running.iter().filter(move |((of, ..), cost)| *of == segment && cost.is_round());
        rounds.map(|((_, node, _), _)| *node)
    }
}

/// A push that is registered until it is dropped.
pub struct TrackedPush {
    all: CatchUps,
    key: (SegmentId, NodeId, CopyId),
    /// Its cost.
    pub cost: Arc<PushCost>,
}

impl TrackedPush {
    /// Waits until the target has received its current round and, for a whole version, until this node may send one more.
    ///
    /// # Errors
    /// The save was committed meanwhile. The next save includes its changes.
    pub async fn queue(&self, is_whole: bool) -> Result<(), PushError> {
        while !self.try_start(is_whole) {
            self.cost.meter.tick(1);
            self.all.env.clock.sleep(QUEUE_INTERVAL).await;
            if self.cost.save.is_committed.load(Ordering::Relaxed) {
                return Err(PushError::Skipped);
            }
        }
        Ok(())
    }

    fn try_start(&self, is_whole: bool) -> bool {
        let (table, (segment, node, _)) = (self.all.lock(), self.key);
        let others = || table.running.iter().filter(|(key, _)| **key != self.key);
        let is_receiving = others().any(|((of, to, _), cost)| (*of, *to) == (segment, node) && cost.is_round());
        let whole_max = (self.all.limits.transfers / WHOLE_PUSHES_DIVISOR).max(1);
        let is_queued =
            is_receiving || (is_whole && others().filter(|(_, cost)| cost.is_whole()).count() >= whole_max);
        self.cost.is_queued.store(is_queued, Ordering::Relaxed);
        self.cost.is_whole.store(is_whole && !is_queued, Ordering::Relaxed);
        !is_queued
    }

    /// Records that the target has the version.
    pub fn finish(self) {
        let (mut table, (segment, node, _), now) = (self.all.lock(), self.key, self.all.env.clock.now());
        if self.cost.is_round() {
            table.finished.retain(|_, at| now.saturating_sub(*at) < PARENT_TIME);
            if table.finished.len() < FINISHED_MAX {
                table.finished.insert((segment, node), now);
            }
        } else {
            table.finished.remove(&(segment, node));
        }
        self.cost.save.usual_bytes.fetch_max(self.cost.bytes(), Ordering::Relaxed);
    }
}

impl Drop for TrackedPush {
    fn drop(&mut self) {
        self.all.lock().running.remove(&self.key);
    }
}
