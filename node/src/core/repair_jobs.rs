//! The repair steps that this node has delegated as the leader. `background::leader::repair` plans and runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::id::{NodeId, SegmentId};
use cairn_store::plan::repair::{Case, Rule, Step};
use cairn_store::segment::Version;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Maximum number of steps in a plan.
const STEPS_MAX: usize = 4096;
/// Time for which this leader must have seen the need for a step before it acts. A save's last pushes may still be
/// running, and a node that is marked down may return.
const SETTLE: Duration = Duration::from_secs(5);
/// Back-off before a node that failed to take or retire a copy gets the same step again.
const FAILURE_BACKOFF: Duration = Duration::from_secs(60);
/// Maximum number of failures that are remembered.
const FAILED_MAX: usize = 4096;
/// Maximum number of versions whose consecutive failures are counted.
const FAILING_MAX: usize = 1 << 16;
/// Time after a version's last failure at which its count is dropped. The version may no longer exist.
const FAILING_TTL: Duration = Duration::from_hours(24);

type Key = (SegmentId, Version);

/// The repair steps that this leader has delegated.
#[derive(Clone, Debug, Default)]
pub struct RepairJobs {
    inner: Arc<Mutex<RepairTable>>,
    /// Notified when a step has ended.
    ended: Arc<Notify>,
}

#[derive(Debug, Default)]
struct RepairTable {
    /// Running steps. A step that makes a copy has its target node and size in bytes.
    steps: BTreeMap<Key, Option<(NodeId, u64)>>,
    /// End of the back-off for each failed step.
    failed: BTreeMap<(SegmentId, Version, NodeId), Duration>,
    /// Number of consecutive failures to copy each version, and the time of the last one.
    failing: BTreeMap<Key, (u32, Duration)>,
    /// Permits for each node, separately for making copies (`true`) and for retiring them (`false`). A retirement
    /// lasts as long as the verification of the remaining copies.
    permits: BTreeMap<(NodeId, bool), Arc<Semaphore>>,
    /// The large states with a running step that makes a copy (`true`) or retires one (`false`).
    in_sequence: BTreeSet<(SegmentId, bool)>,
    /// When this leader first saw that each version needs a step.
    seen: BTreeMap<Key, Duration>,
}

impl RepairJobs {
    /// Returns the versions that have a running step.
    pub fn at_work(&self) -> Vec<(SegmentId, Version)> {
        self.lock().steps.keys().copied().collect()
    }

    /// Returns the parameters for the next plan.
    pub(crate) fn rule(&self, now: Duration) -> Rule {
        let mut inner = self.lock();
        inner.failed.retain(|_, until| *until > now);
        let mut arriving: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (node, bytes) in inner.steps.values().flatten() {
            *arriving.entry(*node).or_default() += bytes;
        }
        let busy = inner.steps.keys().copied().collect();
        let failed = inner.failed.keys().copied().collect();
        inner.failing.retain(|_, (_, last)| now.saturating_sub(*last) < FAILING_TTL);
        let failures = inner.failing.iter().map(|(key, (count, _))| (*key, *count)).collect();
        Rule { most: STEPS_MAX, busy, arriving, failed, failures, ..Rule::default() }
    }

    /// Returns the steps that have been planned continuously for at least `SETTLE`.
    pub(crate) fn settled(&self, steps: Vec<Step>, now: Duration) -> Vec<Step> {
        let mut inner = self.lock();
        let keys: BTreeSet<Key> = steps.iter().map(|step| key(step.case())).collect();
        inner.seen.retain(|key, _| keys.contains(key));
        let mut due = |step: &Step| now.saturating_sub(*inner.seen.entry(key(step.case())).or_insert(now)) >= SETTLE;
        steps.into_iter().filter(|step| due(step)).collect()
    }

    /// Marks a step as running. `None` if its node has no free permit.
    ///
    /// The steps of a large state run one after another, so that each builds on the version before it.
    pub(crate) fn begin(&self, step: &Step, transfers: usize, is_large: bool) -> Option<RunningStep> {
        let (node, bytes) = match step {
            Step::Make { of, to } => (*to, Some((*to, of.size))),
            Step::Retire { node, .. } => (*node, None),
        };
        let mut inner = self.lock();
        let sequence = is_large.then_some((step.case().segment, bytes.is_some()));
        if sequence.is_some_and(|sequence| inner.in_sequence.contains(&sequence)) {
            return None;
        }
        let permits =
            inner.permits.entry((node, bytes.is_some())).or_insert_with(|| Arc::new(Semaphore::new(transfers)));
        // A copy that only gains a zone leaves the node's last permit to repairs.
        let is_spread = bytes.is_some() && step.case().live >= step.case().wanted;
        if is_spread && transfers > 1 && permits.available_permits() == 1 {
            return None;
        }
        let permit = permits.clone().try_acquire_owned().ok()?;
        inner.steps.insert(key(step.case()), bytes);
        inner.in_sequence.extend(sequence);
        Some(RunningStep { repair_jobs: self.clone(), key: key(step.case()), sequence, _permit: permit })
    }

    pub(crate) fn note_failure(&self, of: &Case, node: NodeId, now: Duration) {
        let mut inner = self.lock();
        if inner.failed.len() < FAILED_MAX {
            inner.failed.insert((of.segment, of.version, node), now + FAILURE_BACKOFF);
        }
    }

    /// Records the result of an attempt to copy a version, so that versions that keep failing do not hold up the others.
    pub(crate) fn note_attempt(&self, of: &Case, has_failed: bool, now: Duration) {
        let mut inner = self.lock();
        let earlier = inner.failing.remove(&key(of)).map_or(0, |(count, _)| count);
        if has_failed && inner.failing.len() < FAILING_MAX {
            inner.failing.insert(key(of), (earlier.saturating_add(1), now));
        }
    }

    /// Forgets when steps were first seen: observations from an earlier term must not trigger action in the next.
    pub(crate) fn forget(&self) {
        self.lock().seen.clear();
    }

    /// Waits until a step has ended.
    pub(crate) async fn ended(&self) {
        self.ended.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, RepairTable> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(of: &Case) -> Key {
    (of.segment, of.version)
}

/// Marks a step as running until it is dropped.
pub(crate) struct RunningStep {
    repair_jobs: RepairJobs,
    key: Key,
    sequence: Option<(SegmentId, bool)>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for RunningStep {
    fn drop(&mut self) {
        let mut inner = self.repair_jobs.lock();
        inner.steps.remove(&self.key);
        inner.in_sequence.retain(|sequence| Some(*sequence) != self.sequence);
        self.repair_jobs.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spreading_leaves_the_last_permit_to_a_repair() {
        let jobs = RepairJobs::default();
        let running = [(1, 2), (2, 2), (3, 1)].map(|(version, live)| {
            let of =
                Case { live, wanted: 2, segment: SegmentId(uuid::Uuid::nil()), version: Version(version), size: 1 };
            jobs.begin(&Step::Make { of, to: NodeId(1) }, 2, false)
        });
        assert_eq!(running.map(|step| step.is_some()), [true, false, true]);
    }

    #[test]
    fn failures_of_a_version_outlast_the_back_off_and_end_with_a_success() {
        let of = Case { live: 1, wanted: 2, segment: SegmentId(uuid::Uuid::nil()), version: Version(1), size: 1 };
        let jobs = RepairJobs::default();
        for (has_failed, count) in [(true, Some(&1)), (true, Some(&2)), (false, None), (true, Some(&1))] {
            jobs.note_attempt(&of, has_failed, Duration::ZERO);
            assert_eq!(jobs.rule(2 * FAILURE_BACKOFF).failures.get(&key(&of)), count);
        }
        assert!(jobs.rule(FAILING_TTL).failures.is_empty());
    }
}
