//! Detects saves that outpace replication.
//!
//! A save can be acknowledged before all its copies exist, and a segment keeps a limited number of versions. If saves
//! arrive faster than copies complete, retention drops each version before it has a replica, and only the owner ever
//! holds the data.

use crate::id::NodeId;
use crate::segment::{Segment, Version, VersionRecord};

/// Returns whether a commit must wait: it would drop a version that is still being pushed, and neither that version
/// nor a newer one has a replica on a node that `counts` accepts. `keep` includes the new version.
pub fn runs_ahead(
    segment: &Segment,
    keep: u32,
    counts: impl Fn(NodeId) -> bool,
    is_pushed: impl Fn(Version) -> bool,
) -> bool {
    let elsewhere = |record: &VersionRecord| record.is_elsewhere(segment.last_owner(), &counts);
    let newest_first = segment.versions.iter().rev().take_while(|(_, record)| !elsewhere(record));
    let stay = usize::try_from(keep.saturating_sub(1)).unwrap_or(usize::MAX);
    newest_first.skip(stay).any(|(version, _)| is_pushed(*version))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::digest::Digest;
    use crate::id::{CopyId, RequestId, SegmentId};
    use crate::segment::{Copy, CopyState, Epoch, Kind, Registration};
    use crate::time::{LogTime, WallTime};

    /// Returns a segment with versions from 1 on, each with copies on the given nodes. Node 1 is the owner.
    fn segment(holders: &[&[u64]]) -> Segment {
        let copy = |node: &u64| Copy {
            id: CopyId(Uuid::from_u128((*node).into())),
            node: NodeId(*node),
            state: CopyState::Durable,
        };
        let record = |holders: &&[u64]| VersionRecord {
            size: 1,
            digest: Digest::of(b"x"),
            created: WallTime(0),
            epoch: Epoch(1),
            owner: NodeId(1),
            request: RequestId(Uuid::nil()),
            wanted: 2,
            copies: holders.iter().map(copy).collect(),
            ended: Vec::new(),
            pinned: false,
        };
        let versions = (1..).map(Version).zip(holders.iter().map(|holders| Arc::new(record(holders))));
        Segment {
            id: SegmentId(Uuid::nil()),
            name: "a".parse().unwrap(),
            kind: Kind::File,
            owner: Some(NodeId(1)),
            epoch: Epoch(1),
            head: Version(holders.len() as u64),
            versions: versions.collect::<BTreeMap<_, _>>(),
            keep: 2,
            labels: BTreeMap::new(),
            registered: Registration { request: RequestId(Uuid::nil()), at: LogTime(0), epoch: Epoch(1) },
            claimed: None,
            modified: WallTime(0),
            revision: 1,
        }
    }

    #[test]
    fn commit_waits_if_it_would_drop_a_version_that_is_being_pushed() {
        type Case = (&'static [&'static [u64]], u32, &'static [u64], bool);
        let cases: [Case; 10] = [
            (&[], 1, &[], false),
            // One version is kept besides the new one.
            (&[&[1]], 2, &[1], false),
            (&[&[1]], 1, &[1], true),
            (&[&[1], &[1]], 2, &[1, 2], true),
            // The first version is no longer being pushed.
            (&[&[1], &[1]], 2, &[2], false),
            // The first version has a replica, so it is retained until a newer version has one.
            (&[&[1, 2], &[1]], 2, &[1, 2], false),
            (&[&[1, 2], &[1], &[1]], 2, &[2, 3], true),
            (&[&[1, 2], &[1], &[1, 3]], 2, &[1, 2, 3], false),
            (&[&[1, 2], &[1], &[1]], 3, &[2, 3], false),
            // Node 9 is down.
            (&[&[1], &[1, 9]], 2, &[1, 2], true),
        ];
        for (holders, keep, pushed, expected) in cases {
            let is_pushed = |version: Version| pushed.contains(&version.0);
            assert_eq!(
                runs_ahead(&segment(holders), keep, |node| node != NodeId(9), is_pushed),
                expected,
                "{holders:?} {keep} {pushed:?}"
            );
        }
    }
}
