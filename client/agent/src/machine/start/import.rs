//! Translates a mark for a history that was just imported.
//!
//! The mark has an epoch, which means nothing to a new segment. A second file beside the state therefore records the
//! versions that the files have passed. The ownership continues only if the history ends at one of those (R26).
//! A restored machine gives the same numbers to other versions, which the decision then finds by their branches.

use cairn_client_protocol::api::history::Taken;
use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::segment::{Epoch, Version};
use serde::{Deserialize, Serialize};

use crate::machine::ancestry::KnownCluster;
use crate::machine::mark::Mark;

/// The segment to which the mark refers, and its history.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Lineage {
    /// The segment.
    pub segment: SegmentId,
    /// The epoch at the take. A mark with an earlier one was already outdated then.
    epoch: Epoch,
    cluster: ClusterId,
    /// The history's newest version at the take.
    stored: Option<(SegmentId, Version)>,
    /// The segment's newest version, as of a second ago at most.
    pub head: Version,
}

impl From<&Taken> for Lineage {
    fn from(&Taken { segment, epoch, cluster, stored, head, .. }: &Taken) -> Self {
        Self { segment, epoch, cluster, stored, head }
    }
}

impl Lineage {
    /// Returns the mark to write after a take, or `None` if `mark` stays. That write must precede the one of `self`.
    pub fn follow(&self, mark: Option<Mark>, before: Option<Self>) -> Option<Mark> {
        let is_new_segment = before.is_none_or(|before| before.segment != self.segment);
        mark.filter(|_| is_new_segment).map(|mark| self.translate(mark, before))
    }

    /// Returns the mark for this segment, which has none of the former pins. `before` belongs to the given mark.
    pub(super) fn translate(&self, mark: Mark, before: Option<Self>) -> Mark {
        if before.is_none_or(|before| !self.continues(&before, mark.epoch)) {
            return Mark {
                ancestry: mark.ancestry,
                left: mark.left,
                ..Mark::new(mark.name, Epoch::default(), mark.held)
            };
        }
        let mut ancestry = mark.ancestry;
        if let Some(ancestry) = &mut ancestry {
            ancestry.segment = self.segment;
            ancestry.cluster = KnownCluster { id: self.cluster, peers: Vec::new() };
        }
        Mark {
            ancestry,
            digest: mark.digest,
            snapshot: mark.snapshot,
            left: mark.left,
            ..Mark::new(mark.name, self.epoch, mark.held)
        }
    }

    fn continues(&self, before: &Self, marked: Epoch) -> bool {
        let has_passed = self.stored.is_some_and(|stored| before.has_passed(stored));
        // A node that has kept its directory imports only if the history has overtaken it.
        let is_new_node = before.cluster != self.cluster;
        has_passed && is_new_node && marked >= before.epoch
    }

    fn has_passed(&self, (segment, version): (SegmentId, Version)) -> bool {
        self.stored == Some((segment, version)) || (segment == self.segment && version <= self.head)
    }
}
