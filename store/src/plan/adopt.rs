//! Decides whether an unreferenced copy on disk belongs to a version that the cluster restored (R12).

use std::collections::BTreeSet;

use crate::digest::Digest;
use crate::id::{ClusterId, CopyId, NodeId};
use crate::segment::VersionRecord;

/// A copy on disk, as its `.toc` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The cluster in which the copy was made.
    pub cluster: ClusterId,
    /// The copy.
    pub copy: CopyId,
    /// Size in bytes.
    pub size: u64,
    /// Digest of the bytes.
    pub digest: Digest,
}

/// The decision of a recovering cluster about a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The copy is already referenced.
    Known,
    /// This node already has a durable copy of the same version.
    Spare,
    /// The copy is adopted if its bytes pass verification.
    Adopt,
    /// The copy comes from this cluster or an ancestor, but matches no restored version. It is left in place.
    Unmatched,
    /// The copy comes from an unrelated cluster and matches no known version. It is left in place.
    Stranger,
}

/// A cluster and its ancestors.
#[derive(Clone, Copy, Debug)]
pub struct Lineage<'a> {
    /// The cluster.
    pub cluster: ClusterId,
    /// The clusters from which it was restored, directly or indirectly.
    pub ancestors: &'a BTreeSet<ClusterId>,
}

/// Decides about a copy on node `me`. `record` is the cluster's record of the version that the copy claims to be.
///
/// Segment ids are unique, so a copy with the right version and digest matches regardless of the cluster that wrote
/// it. That includes an abandoned cluster that was restored from the same backup.
pub fn fate(found: &Found, me: NodeId, lineage: Lineage<'_>, record: Option<&VersionRecord>) -> Fate {
    let related = found.cluster == lineage.cluster || lineage.ancestors.contains(&found.cluster);
    match record.filter(|record| record.digest == found.digest && record.size == found.size) {
        None if related => Fate::Unmatched,
        None => Fate::Stranger,
        Some(record) if record.refers_to(found.copy) => Fate::Known,
        Some(record) if record.durable().any(|copy| copy.node == me) => Fate::Spare,
        Some(record) if record.ended.contains(&found.copy) => Fate::Unmatched,
        Some(_) => Fate::Adopt,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::id::RequestId;
    use crate::segment::{Copy, CopyState, Epoch};
    use crate::time::WallTime;

    const OURS: ClusterId = ClusterId(Uuid::from_u128(1));
    const THEIRS: ClusterId = ClusterId(Uuid::from_u128(2));
    const ME: NodeId = NodeId(1);

    fn record(copies: Vec<Copy>, ended: Vec<CopyId>) -> VersionRecord {
        VersionRecord {
            size: 5,
            digest: Digest::of(b"bytes"),
            created: WallTime(1),
            epoch: Epoch(1),
            owner: ME,
            request: RequestId(Uuid::from_u128(1)),
            wanted: 1,
            copies,
            ended,
            pinned: false,
        }
    }

    fn found() -> Found {
        let copy = CopyId(Uuid::from_u128(9));
        Found { cluster: THEIRS, copy, size: 5, digest: Digest::of(b"bytes") }
    }

    fn fate_of(found: &Found, record: Option<&VersionRecord>) -> Fate {
        fate(found, ME, Lineage { cluster: OURS, ancestors: &[THEIRS].into() }, record)
    }

    #[test]
    fn copy_is_adopted_only_if_it_matches_the_version() {
        let bare = record(Vec::new(), Vec::new());
        assert_eq!(fate_of(&found(), Some(&bare)), Fate::Adopt);
        // The `.toc` was rewritten before the node crashed.
        assert_eq!(fate_of(&Found { cluster: OURS, ..found() }, Some(&bare)), Fate::Adopt);
        // The copy was adopted by an abandoned cluster that was restored from the same backup.
        let sibling = Found { cluster: ClusterId(Uuid::from_u128(3)), ..found() };
        assert_eq!(fate_of(&sibling, Some(&bare)), Fate::Adopt);
        assert_eq!(fate_of(&Found { size: 6, ..sibling }, Some(&bare)), Fate::Stranger);
        assert_eq!(fate_of(&sibling, None), Fate::Stranger);
        assert_eq!(fate_of(&Found { digest: Digest::of(b"other"), ..found() }, Some(&bare)), Fate::Unmatched);
        assert_eq!(fate_of(&Found { size: 6, ..found() }, Some(&bare)), Fate::Unmatched);
        assert_eq!(fate_of(&found(), None), Fate::Unmatched);
        assert_eq!(fate_of(&found(), Some(&record(Vec::new(), vec![found().copy]))), Fate::Unmatched);
    }

    #[test]
    fn node_adopts_at_most_one_durable_copy_of_a_version() {
        let cases = [
            (9, ME, CopyState::Durable, Fate::Known),
            (8, ME, CopyState::Durable, Fate::Spare),
            (8, NodeId(2), CopyState::Durable, Fate::Adopt),
            // A new copy replaces a lost one, but the lost one itself is never revived.
            (8, ME, CopyState::Corrupt, Fate::Adopt),
            (9, ME, CopyState::Missing, Fate::Known),
        ];
        for (number, node, state, expected) in cases {
            let listed = Copy { id: CopyId(Uuid::from_u128(number)), node, state };
            assert_eq!(fate_of(&found(), Some(&record(vec![listed], Vec::new()))), expected, "{listed:?}");
        }
    }
}
