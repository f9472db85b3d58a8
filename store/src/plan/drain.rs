//! Lists the copies on a node that is drained or removed, and how much their versions depend on them.

use crate::id::{CopyId, NodeId, SegmentId};
use crate::name::Name;
use crate::segment::{CopyState, Segment, Version};

/// A copy on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tie {
    /// The segment.
    pub segment: SegmentId,
    /// The segment's name.
    pub name: Name,
    /// The version.
    pub version: Version,
    /// The copy.
    pub copy: CopyId,
    /// Size in bytes.
    pub size: u64,
    /// Whether the version would be lost without this copy: it is durable, and no node that is up and not draining
    /// has another durable one.
    pub last: bool,
    /// Whether the version would be under-replicated without this copy, counting nodes that are up and not draining.
    pub thin: bool,
}

/// Returns the copies on `node`. `stays` returns whether another node is up and not draining.
pub fn ties<'a>(
    segments: impl Iterator<Item = &'a Segment>,
    node: NodeId,
    stays: impl Fn(NodeId) -> bool,
) -> impl Iterator<Item = Tie> {
    segments.flat_map(move |segment| {
        let tie = |(version, record): (&Version, &std::sync::Arc<crate::segment::VersionRecord>)| {
            let here = record.copies.iter().find(|copy| copy.node == node)?;
            let others = record.durable().filter(|copy| copy.node != node && stays(copy.node)).count();
            Some(Tie {
                segment: segment.id,
                name: segment.name.clone(),
                version: *version,
                copy: here.id,
                size: record.size,
                last: here.state == CopyState::Durable && others == 0,
                thin: others < record.copies_wanted(),
            })
        };
        segment.versions.iter().filter_map(tie).collect::<Vec<_>>()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::digest::Digest;
    use crate::id::RequestId;
    use crate::segment::{Copy, Epoch, Kind, Registration, VersionRecord};
    use crate::time::{LogTime, WallTime};

    fn record(copies: &[(u64, CopyState)]) -> Arc<VersionRecord> {
        let copy = |(node, state): &(u64, CopyState)| Copy {
            id: CopyId(Uuid::from_u128(u128::from(*node))),
            node: NodeId(*node),
            state: *state,
        };
        Arc::new(VersionRecord {
            size: 10,
            digest: Digest::of(b"x"),
            epoch: Epoch(1),
            owner: NodeId(1),
            request: RequestId(Uuid::nil()),
            created: WallTime(0),
            wanted: 1,
            pinned: false,
            copies: copies.iter().map(copy).collect(),
            ended: Vec::new(),
        })
    }

    fn segment(versions: Vec<Arc<VersionRecord>>) -> Segment {
        let versions: BTreeMap<Version, _> = (1..).map(Version).zip(versions).collect();
        Segment {
            id: SegmentId(Uuid::nil()),
            name: "a".parse().unwrap(),
            kind: Kind::File,
            owner: None,
            epoch: Epoch(1),
            head: Version(versions.len() as u64),
            versions,
            keep: 9,
            labels: BTreeMap::new(),
            registered: Registration { request: RequestId(Uuid::nil()), at: LogTime(0), epoch: Epoch(1) },
            claimed: None,
            modified: WallTime(0),
            revision: 1,
        }
    }

    #[test]
    fn copy_is_the_last_unless_a_safe_node_has_a_durable_one() {
        use CopyState::{Corrupt, Durable};
        let cases = [
            (vec![(1, Durable)], Some((true, true))),
            (vec![(1, Durable), (2, Durable)], Some((false, true))),
            (vec![(1, Durable), (2, Durable), (3, Durable)], Some((false, false))),
            (vec![(1, Durable), (2, Corrupt)], Some((true, true))),
            (vec![(1, Durable), (9, Durable)], Some((true, true))),
            (vec![(1, Corrupt)], Some((false, true))),
            (vec![(2, Durable)], None),
        ];
        for (copies, expected) in cases {
            let segment = segment(vec![record(&copies)]);
            let found: Vec<Tie> = ties([&segment].into_iter(), NodeId(1), |node| node != NodeId(9)).collect();
            assert_eq!(found.first().map(|tie| (tie.last, tie.thin)), expected, "{copies:?}");
        }
    }

    #[test]
    fn every_version_with_a_copy_on_the_node_is_listed() {
        let both = [(1, CopyState::Durable), (2, CopyState::Durable)];
        let segment = segment(vec![record(&both), record(&[(2, CopyState::Durable)]), record(&both)]);
        let found = ties([&segment].into_iter(), NodeId(1), |_| true).map(|tie| tie.version);
        assert_eq!(found.collect::<Vec<_>>(), [Version(1), Version(3)]);
    }
}
