//! Decides which histories await an upload, and which member writes each.

use super::Rule;
use crate::archive::{Archive, Policy};
use crate::id::{NodeId, SegmentId};
use crate::segment::{Segment, Version};

/// Returns the newest version of a segment that its history has, or [`Version::NONE`].
pub fn uploaded(segment: SegmentId, rule: &Rule) -> Version {
    rule.cursors.get(&segment).map_or(Version::NONE, |cursor| cursor.uploaded_to(rule.tier))
}

/// Returns whether the newest version awaits its upload. One patch covers all saves since the previous upload.
pub fn is_behind(segment: &Segment, archive: Option<&Archive>, rule: &Rule) -> bool {
    let wanted = match archive.and_then(|archive| archive.policy).unwrap_or(rule.policy) {
        Policy::Never => Version::NONE,
        Policy::Background | Policy::Always => segment.head,
        Policy::Every(nth) => Version(segment.head.0 - segment.head.0 % u64::from(nth.max(1))),
    };
    rule.layout.has_histories() && uploaded(segment.id, rule) < wanted
}

/// Chooses the holder that uploads the newest version. The node that saved it goes first: it has each version at its
/// commit, so the writer changes only with the owner.
pub fn uploader(segment: &Segment, can_write: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let newest = segment.versions.get(&segment.head)?;
    let holders = newest.durable().map(|copy| copy.node).filter(|node| can_write(*node));
    holders.min_by_key(|node| (*node != newest.owner, *node))
}
