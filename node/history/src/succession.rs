//! Decides whether a cluster may write a history (R26). That takes two answers:
//!
//! - [`Tip::is_continued_by`]: the cluster's segment descends from the newest version. Otherwise it needs an import.
//! - [`Tip::admission`]: no other cluster holds the head.

use std::time::Duration;

use cairn_store::archive::history::Cursor;
use cairn_store::archive::manifest::Manifest;
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::segment::{Epoch, Segment, Version};

use crate::download::Download;
use crate::error::Error;
use crate::format::head::{Head, Hold};
use crate::history::{Found, History};
use crate::restart::Restart;

/// The head of a history, and its newest version.
#[derive(Clone, Debug)]
pub struct Tip {
    /// `None` if the name has no objects.
    pub found: Option<Found>,
    /// The version from which the next writer continues, or [`Version::NONE`].
    pub version: Version,
    /// The restart that has ended the last writer of the caller's segment, if the caller is a single machine.
    pub restart: Option<Restart>,
    /// The number of the writer that has uploaded it.
    writer: u32,
    /// Its description, unless its object is damaged.
    manifest: Option<Manifest>,
}

/// The condition under which a cluster may take a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// There is none.
    Free,
    /// The head has been unchanged for this time.
    AfterLease(Duration),
    /// An operator has decided so.
    ByForce,
}

impl Tip {
    /// Reads the tip, and writes nothing.
    pub async fn read(history: &History) -> Result<Self, Error> {
        let mut tip = Self::read_head(history).await?;
        // The listing also shows whether the head of a removed name is stale.
        if let Some(head) = tip.head()
            && let Some(last) = history.newest_path(head).await?.pop()
            && head.terms.hold != Hold::Removed
        {
            tip.version = last.to;
            tip.writer = last.writer;
            tip.manifest = match Download::open(history, last, 0).await {
                Err(Error::Unreadable { .. }) => None,
                opened => Some(opened?.0.manifest),
            };
        }
        Ok(tip)
    }

    /// Reads only the head, with one request. The result shows a lease, but no version.
    pub async fn read_head(history: &History) -> Result<Self, Error> {
        Ok(Self { found: history.head().await?, version: Version::NONE, restart: None, writer: 0, manifest: None })
    }

    /// Returns the head.
    pub fn head(&self) -> Option<&Head> {
        self.found.as_ref().map(|found| &found.head)
    }

    /// Returns whether the name was removed. Its versions may still be readable, but no writer continues them.
    pub fn is_removed(&self) -> bool {
        self.head().is_some_and(|head| head.terms.hold == Hold::Removed)
    }

    /// Returns the newest version, and the segment that has saved it.
    pub fn newest(&self) -> Option<(SegmentId, Version)> {
        self.manifest.as_ref().map(|manifest| (manifest.segment, manifest.version))
    }

    /// Returns the description of the newest version, unless its object is damaged.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
    }

    /// Returns the size of the newest version in bytes, unless its object is damaged.
    pub fn size(&self) -> Option<u64> {
        self.manifest.as_ref().map(|manifest| manifest.size)
    }

    /// Returns an epoch of the newest generation that has written the history.
    pub fn epoch(&self) -> Epoch {
        self.head().map(|head| head.terms.epoch).unwrap_or_default()
    }

    /// Returns whether the history has no version that the segment has missed. The segment must be read after the tip.
    pub fn is_continued_by(&self, state: &State, segment: Option<&Segment>) -> bool {
        let Some(segment) = segment.filter(|_| self.version != Version::NONE) else {
            return self.version == Version::NONE;
        };
        if let Some((record, newest)) = segment.versions.get(&self.version).zip(self.manifest.as_ref()) {
            return (record.request, record.digest) == (newest.request, newest.digest);
        }
        // A disk that was restored from a snapshot gives the same numbers to other bytes. It has missed a writer,
        // the uploads of its own writer after the snapshot, or the end of the epoch before its last claim.
        if state.cursors.get(&segment.id).is_some_and(|cursor| self.is_beyond(cursor)) {
            return false;
        }
        let Some(newest) = &self.manifest else {
            return self.version <= segment.head && self.head().is_some_and(|head| head.terms.segment == segment.id);
        };
        let last = segment.claimed.filter(|_| newest.epoch < segment.epoch).map_or(segment.head, |(_, head)| head);
        newest.segment == segment.id && newest.epoch <= segment.epoch && self.version <= last
    }

    /// Returns whether the segment with this cursor cannot have uploaded the newest version.
    fn is_beyond(&self, cursor: &Cursor) -> bool {
        let restart = self.restart.filter(|restart| self.writer <= restart.writer);
        cursor.writer < self.writer || restart.is_some_and(|restart| self.version > restart.head.max(cursor.version))
    }

    /// Returns whether the head lists the segment's versions and pins, up to the newest that it has.
    pub fn keeps_same_versions(&self, segment: Option<&Segment>) -> bool {
        let Some((head, segment)) = self.head().zip(segment) else { return false };
        let own = segment.versions.range(..=self.version).map(|(version, record)| (version, record.pinned));
        own.eq(head.pins.union(&head.kept).map(|version| (version, head.pins.contains(version))))
    }

    /// Returns the lease of another boot or of another copy of the node, for which even the head's own cluster has to
    /// wait if either of the two is fenced.
    pub fn lease_of_other_boot(&self, own: Option<&str>, is_fenced: bool) -> Option<Duration> {
        let terms = &self.head()?.terms;
        let Hold::LeaseMs(lease) = terms.hold else { return None };
        terms.boot.as_deref().map_or(is_fenced, |boot| Some(boot) != own).then_some(Duration::from_millis(lease))
    }

    /// Returns the condition for the cluster of `state`, which has `segment` under the history's name.
    pub fn admission(&self, state: &State, segment: Option<&Segment>) -> Admission {
        let Some(Head { writer, terms, .. }) = self.head() else { return Admission::Free };
        let is_own = state.cluster == Some(terms.cluster);
        let is_inherited = state.origin.as_ref().is_some_and(|origin| origin.ancestors.contains(&terms.cluster));
        // A cloned machine has the same cluster, but neither the later writers nor the later versions of its original.
        let is_recorded = segment.and_then(|it| state.cursors.get(&it.id)).is_some_and(|it| *writer <= it.writer);
        match terms.hold {
            Hold::Released | Hold::Removed => Admission::Free,
            Hold::Permanent if is_own || is_inherited => Admission::Free,
            Hold::Permanent => Admission::ByForce,
            Hold::LeaseMs(_) if is_own && is_recorded && self.is_continued_by(state, segment) => Admission::Free,
            Hold::LeaseMs(lease) => Admission::AfterLease(Duration::from_millis(lease)),
        }
    }
}
