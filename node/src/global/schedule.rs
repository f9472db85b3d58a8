//! This node's input to the archive planner: the background uploads that have to wait.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::archive::{Policy, Upload};
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::plan::archive::Rule;
use cairn_store::segment::Version;

use super::GlobalStorage;
use super::retries::Retries;
use crate::cluster::planning::is_refilling;

/// Maximum number of steps in an archive plan.
const STEPS_MAX: usize = 1024;

/// A wait for the pending uploads.
pub(crate) struct Finishing<'a>(&'a GlobalStorage);

impl Drop for Finishing<'_> {
    fn drop(&mut self) {
        self.0.lock().finishers -= 1;
    }
}

impl GlobalStorage {
    /// Returns the parameters of an archive plan. With `mine`, the plan covers this node's own uploads.
    pub fn archive_rule(&self, state: &State, mine: bool) -> Rule {
        let busy = if mine { self.busy(self.env.clock.now()) } else { Default::default() };
        let failing = self.lock().retries.failing().collect();
        Rule {
            cluster: self.cluster.id(),
            tier: state.tier(),
            policy: self.limits.archive,
            layout: self.limits.layout,
            cursors: state.cursors.clone(),
            me: mine.then_some(self.cluster.me()),
            most: STEPS_MAX,
            busy,
            failing,
            paused: state.uploads.keys().copied().filter(|segment| mine && self.is_paused(state, *segment)).collect(),
            down: state.members.keys().copied().filter(|node| !state.is_up(*node)).collect(),
            uploads: state.uploads.clone(),
            time: state.time,
        }
    }

    /// Ends the current back-offs, and all rests until the result is dropped, because the node is about to stop.
    pub(crate) fn begin_finishing(&self) -> Finishing<'_> {
        let mut inner = self.lock();
        inner.finishers += 1;
        inner.retries = Retries::default();
        self.ended.notify_one();
        Finishing(self)
    }

    pub(crate) fn is_finishing(&self) -> bool {
        self.lock().finishers > 0
    }

    /// Returns whether a segment's next background upload waits: for one on this node, for a rest, or after failures.
    fn is_paused(&self, state: &State, segment: SegmentId) -> bool {
        let policy = state.archive(segment).and_then(|archive| archive.policy).unwrap_or(self.limits.archive);
        let has_given_up = self.lock().retries.has_given_up(segment, self.env.clock.now());
        if has_given_up && self.has_successor(state, segment) {
            return true;
        }
        match state.upload_of(segment) {
            None => false,
            Some(Upload::Resting { .. }) => {
                policy == Policy::Background && !is_refilling(state, segment) && !self.is_finishing()
            }
            Some(Upload::Running { node, version, .. }) if node == self.cluster.me() => {
                self.lock().busy.contains(&(segment, version))
            }
            Some(Upload::Running { .. }) => false,
        }
    }

    /// Returns whether another member would take over this node's recorded upload. A holder yields only to a holder.
    fn has_successor(&self, state: &State, segment: SegmentId) -> bool {
        let Some(Upload::Running { version, .. }) = state.uploads.get(&segment) else { return false };
        let Some(record) = state.version(segment, *version) else { return false };
        let holds = |node| record.durable().any(|copy| copy.node == node);
        let me = self.cluster.me();
        let mut others = state.tiers.keys().copied().filter(|node| *node != me && state.stays(*node));
        others.any(|node| self.is_writable_by(state, node) && (holds(node) || !holds(me)))
    }

    /// Returns the version of a segment that another member has recorded as its upload, and may still be uploading.
    pub(crate) fn uploaded_elsewhere(&self, state: &State, segment: SegmentId) -> Option<Version> {
        let Upload::Running { node, version, .. } = state.upload_of(segment)? else { return None };
        let is_able = node != self.cluster.me() && state.is_up(node) && self.is_writable_by(state, node);
        // A record that was applied after the end of the upload stays until it expires.
        (is_able && !state.is_archived(segment, version)).then_some(version)
    }

    /// Returns the versions that are being uploaded or are backing off after a failure.
    fn busy(&self, now: Duration) -> BTreeSet<(SegmentId, Version)> {
        let mut inner = self.lock();
        inner.retries.expire(now);
        inner.busy.iter().copied().chain(inner.retries.delayed()).collect()
    }
}
