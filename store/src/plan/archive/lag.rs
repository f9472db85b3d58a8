//! Measures how far global storage is behind a segment.
//!
//! The age of the version that waits does not show that: each save replaces it with a younger one.

use std::time::Duration;

use super::{Rule, history, is_whole, waits};
use crate::archive::Archive;
use crate::archive::history::Layout;
use crate::id::SegmentId;
use crate::segment::{Segment, Version};
use crate::time::{LogTime, WallTime};

/// Returns the newest version that is complete in the cluster's global storage, or [`Version::NONE`].
pub fn newest_archived(segment: SegmentId, archive: Option<&Archive>, rule: &Rule) -> Version {
    let newest = archive.and_then(|archive| archive.objects.iter().rfind(|(_, object)| is_whole(object, rule)));
    let as_object = newest.map_or(Version::NONE, |(version, _)| *version);
    match rule.layout {
        Layout::Plain => as_object,
        Layout::History => history::uploaded(segment, rule),
        Layout::Both => history::uploaded(segment, rule).min(as_object),
    }
}

/// Returns the age of the first save after the newest archived version, or zero if no later version awaits an upload.
/// If retention has removed that save, the age is that of the event before it.
pub fn unarchived_for(segment: &Segment, archive: Option<&Archive>, rule: &Rule, now: WallTime) -> Duration {
    let first = newest_archived(segment.id, archive, rule).next();
    if !segment.versions.range(first..).any(|(version, _)| waits(segment, *version, archive, rule)) {
        return Duration::ZERO;
    }
    match segment.versions.range(..=first).next_back() {
        Some((_, record)) => Duration::from_millis(now.0.saturating_sub(record.created.0)),
        None => age_of_name(segment, rule.time, now),
    }
}

/// Returns the time since a segment's registration. Log time stands still without a leader, so the oldest version may
/// show a higher age.
pub fn age_of_name(segment: &Segment, time: LogTime, now: WallTime) -> Duration {
    let oldest = segment.versions.values().next().map_or(0, |record| now.0.saturating_sub(record.created.0));
    Duration::from_millis(time.0.saturating_sub(segment.registered.at.0).max(oldest))
}
