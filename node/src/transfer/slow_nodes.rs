//! The nodes at which a push has [stalled](cairn_store::plan::stall). Later saves avoid them, so that only one save
//! waits for a slow node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::id::NodeId;

/// Time after which a save tries a slow node again.
const AVOIDED_FOR: Duration = Duration::from_secs(30);

/// The time of each member's latest stall.
#[derive(Debug, Default)]
pub struct SlowNodes(Mutex<BTreeMap<NodeId, Duration>>);

impl SlowNodes {
    /// Records that a push to `node` has stalled.
    pub fn insert(&self, node: NodeId, now: Duration) {
        self.lock().insert(node, now);
    }

    /// Forgets the stall of a node that has replied or stopped since.
    pub fn remove(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    /// Returns the nodes to avoid.
    pub fn at(&self, now: Duration) -> BTreeSet<NodeId> {
        let mut stalls = self.lock();
        stalls.retain(|_, stalled| now.saturating_sub(*stalled) < AVOIDED_FOR);
        stalls.keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Duration>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
