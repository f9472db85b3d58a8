//! The queries of a commit log's keepers: who they are, when the log ends, and which records they still need (R25).

use std::ops::RangeInclusive;

use crate::commit_log::{CommitLog, LogBase};
use crate::id::{CommitLogId, NodeId, SegmentId};
use crate::meta::state::State;
use crate::segment::Version;

/// Returns the keepers of a new log: the writer, and `others` holders of the head. `None` if those are too few.
pub fn choose(state: &State, segment: SegmentId, writer: NodeId, others: RangeInclusive<u8>) -> Option<Vec<NodeId>> {
    let zone = |node: &NodeId| state.members.get(node).map(|member| &member.profile.zone);
    let holders = state.head_of(segment)?.durable().map(|copy| copy.node);
    let mut holders: Vec<NodeId> = holders.filter(|node| *node != writer && state.stays(*node)).collect();
    holders.sort_by_key(|node| zone(node) == zone(&writer));
    holders.truncate((*others.end()).into());
    let is_enough = holders.len() >= usize::from(*others.start()).max(1) && state.stays(writer);
    is_enough.then(|| std::iter::once(writer).chain(holders).collect())
}

/// Returns whether an open log must end, because a keeper is down or draining, or the writer is no longer the owner.
pub fn must_close(state: &State, segment: SegmentId, log: &CommitLog) -> bool {
    let owner = state.segments.get(&segment).and_then(|segment| segment.owner);
    owner != Some(log.writer()) || !log.keepers.iter().all(|keeper| state.stays(*keeper))
}

/// Returns the head, if it belongs to this log.
pub fn head(state: &State, segment: SegmentId, log: CommitLogId) -> Option<LogBase> {
    let position = state.logs.get(&segment).filter(|known| known.id == log)?.position;
    Some(LogBase { version: state.segments.get(&segment)?.head, digest: state.head_of(segment)?.digest, position })
}

/// Returns the head, if it belongs to this log and `keeper` has a copy of it. The keeper then needs no earlier record.
pub fn held_head(state: &State, segment: SegmentId, log: CommitLogId, keeper: NodeId) -> Option<LogBase> {
    let is_held = state.head_of(segment)?.durable().any(|copy| copy.node == keeper);
    head(state, segment, log).filter(|_| is_held)
}

/// Returns whether a keeper whose base is `base` may delete a log. The state must be newer than the log's creation.
pub fn may_delete(state: &State, segment: SegmentId, log: CommitLogId, base: Version) -> bool {
    match state.logs.get(&segment) {
        Some(known) if known.id == log => !state.needs_records(segment),
        // Until the head moves, the command that opens the log may still arrive.
        _ => state.segments.get(&segment).is_none_or(|segment| segment.head > base),
    }
}
