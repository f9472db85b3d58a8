//! This node's unsuccessful background uploads, and when it repeats them.
//!
//! A failed upload is repeated after a back-off. If a segment's uploads keep failing, the node records them in the
//! cluster, and later gives up for long enough that its record expires. The planner then chooses another member.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_store::archive::UPLOAD_PAUSE;
use cairn_store::id::SegmentId;
use cairn_store::segment::Version;

/// Back-off before a failed upload of a version is retried. A segment's failures within this time count as one.
const BACKOFF: Duration = Duration::from_secs(30);
/// Number of consecutive failures after which a segment's uploads are recorded in the cluster.
const FAILURES_TO_RECORD: u32 = 2;
/// Number of consecutive failures after which the node gives up on a segment for [`UPLOAD_PAUSE`].
const FAILURES_TO_GIVE_UP: u32 = 5;
/// Time after which a segment's failures are forgotten.
const FORGET_AFTER: Duration = Duration::from_hours(24);
/// Maximum number of versions, and of segments, that are remembered.
const ENTRIES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Retries {
    /// The end of each version's back-off.
    delayed: BTreeMap<(SegmentId, Version), Duration>,
    segments: BTreeMap<SegmentId, Failures>,
}

/// A segment's uploads since its last successful one.
struct Failures {
    count: u32,
    /// Time of the last failure that was counted.
    last: Duration,
    /// Whether retention has removed a version during its upload.
    was_overtaken: bool,
}

impl Retries {
    /// Records the end of an upload. `is_overtaken` means that its version no longer exists.
    pub(super) fn record(
        &mut self,
        upload: (SegmentId, Version),
        has_failed: bool,
        is_overtaken: bool,
        now: Duration,
    ) {
        let (segment, _) = upload;
        if has_failed && self.delayed.len() < ENTRIES_MAX {
            self.delayed.insert(upload, now + BACKOFF);
        }
        let before = self.segments.remove(&segment).filter(|_| has_failed);
        if !has_failed && !is_overtaken {
            return;
        }
        let (count, last) = match before {
            Some(Failures { count, last, .. }) if now < last + BACKOFF => (count, last),
            Some(Failures { count, .. }) => (count.saturating_add(1), now),
            None => (u32::from(has_failed), now),
        };
        if self.segments.len() >= ENTRIES_MAX {
            self.segments.pop_first();
        }
        self.segments.insert(segment, Failures { count, last, was_overtaken: is_overtaken });
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.delayed.retain(|_, until| *until > now);
        self.segments.retain(|_, failures| failures.last + FORGET_AFTER > now);
    }

    /// Returns the versions that are backing off.
    pub(super) fn delayed(&self) -> impl Iterator<Item = (SegmentId, Version)> {
        self.delayed.keys().copied()
    }

    /// Returns the versions that are backing off after repeated failures of their segment.
    pub(super) fn failing(&self) -> impl Iterator<Item = (SegmentId, Version)> {
        self.delayed().filter(|(id, _)| self.segments.get(id).is_some_and(|it| it.count >= FAILURES_TO_RECORD))
    }

    pub(super) fn needs_record(&self, segment: SegmentId) -> bool {
        self.segments.get(&segment).is_some_and(|it| it.was_overtaken || it.count >= FAILURES_TO_RECORD)
    }

    pub(super) fn has_given_up(&self, segment: SegmentId, now: Duration) -> bool {
        self.segments.get(&segment).is_some_and(|it| it.count >= FAILURES_TO_GIVE_UP && now < it.last + UPLOAD_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::archive::UPLOAD_TTL;

    use super::*;

    const SEGMENT: SegmentId = SegmentId(uuid::Uuid::nil());

    #[test]
    fn lasting_failure_is_recorded_and_then_given_up_until_the_record_has_expired() {
        let mut retries = Retries::default();
        for round in 1..=FAILURES_TO_GIVE_UP {
            let now = BACKOFF * round;
            // Frequent saves fail many times during one brief fault.
            (1..10).for_each(|version| retries.record((SEGMENT, Version(version)), true, false, now));
            assert_eq!(retries.needs_record(SEGMENT), round >= FAILURES_TO_RECORD);
            assert_eq!(retries.failing().next().is_some(), round >= FAILURES_TO_RECORD);
            assert_eq!(retries.has_given_up(SEGMENT, now + UPLOAD_TTL), round == FAILURES_TO_GIVE_UP);
        }
        let later = BACKOFF * FAILURES_TO_GIVE_UP + UPLOAD_PAUSE;
        assert!(!retries.has_given_up(SEGMENT, later));
        retries.record((SEGMENT, Version(9)), false, false, later);
        assert!(!retries.needs_record(SEGMENT));
    }
}
