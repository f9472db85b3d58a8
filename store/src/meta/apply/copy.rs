//! Commands for copies: confirm, lose, retire and abandon.

use std::sync::Arc;

use crate::digest::Digest;
use crate::id::{CopyId, SegmentId};
use crate::meta::command::{Finding, Outcome, Rejection, Reply};
use crate::meta::state::{COPIES_MAX, ENDED_MAX, State};
use crate::segment::{Copy, CopyState, Receipt, Segment, Version, VersionRecord};

impl State {
    pub(super) fn confirm(&mut self, id: SegmentId, version: Version, digest: Digest, receipt: &Receipt) -> Reply {
        let segment = self.segment(id)?;
        let record = segment.versions.get(&version).ok_or(Rejection::NoSuchVersion(version))?;
        if record.digest != digest {
            return Err(Rejection::OtherBytes);
        }
        if let Some(copy) = record.copies.iter().find(|c| c.id == receipt.copy) {
            // Repeating a receipt is harmless, but it does not revive a lost copy.
            return if copy.state == CopyState::Durable { Ok(Outcome::Done) } else { Err(Rejection::CopySpent) };
        }
        if record.ended.contains(&receipt.copy) {
            return Err(Rejection::CopySpent);
        }
        if receipt.until < self.time {
            return Err(Rejection::ReceiptExpired);
        }
        self.member(receipt.node)?;
        if record.durable().any(|c| c.node == receipt.node) {
            return Err(Rejection::Redundant);
        }
        let others = record.copies.iter().filter(|c| c.node != receipt.node).count();
        if others >= COPIES_MAX {
            return Err(Rejection::TooManyCopies);
        }
        self.change_version(id, version, true, |record| {
            // The new copy replaces a lost one on the same node.
            let (replaced, kept) = record.copies.iter().partition::<Vec<Copy>, _>(|c| c.node == receipt.node);
            record.copies = kept;
            replaced.iter().for_each(|c| end(record, c.id));
            record.copies.push(Copy { id: receipt.copy, node: receipt.node, state: CopyState::Durable });
        })
    }

    pub(super) fn lose(&mut self, id: SegmentId, version: Version, copy: CopyId, finding: Finding) -> Reply {
        let segment = self.segment(id)?;
        let record = segment.versions.get(&version).ok_or(Rejection::NoSuchVersion(version))?;
        let state = CopyState::from(finding);
        // A corrupt copy is quarantined and may then be reported as missing. It keeps the state `Corrupt`.
        let changes = |c: &Copy| c.id == copy && c.state != state && c.state != CopyState::Corrupt;
        if !record.copies.iter().any(changes) {
            return Ok(Outcome::Done);
        }
        self.change_version(id, version, false, |record| {
            record.copies.iter_mut().filter(|c| c.id == copy).for_each(|c| c.state = state);
        })
    }

    /// Ends the reference to a copy. The plan may be stale, so this checks again that enough durable copies remain on
    /// nodes that are up and not draining (R8).
    pub(super) fn retire(&mut self, id: SegmentId, version: Version, copy: CopyId, stay: &[CopyId]) -> Reply {
        let segment = self.segment(id)?;
        let record = segment.versions.get(&version).ok_or(Rejection::NoSuchVersion(version))?;
        if !record.refers_to(copy) {
            return Ok(Outcome::Done);
        }
        let owners = |c: &Copy| c.id == copy && segment.owner == Some(c.node) && self.stays(c.node);
        if record.durable().any(owners) {
            return Err(Rejection::OwnersCopy);
        }
        let stays = |c: &&Copy| c.id != copy && stay.contains(&c.id) && self.stays(c.node);
        let (have, need) = (record.durable().filter(stays).count(), record.copies_wanted());
        if have < need {
            let count = |n: usize| u8::try_from(n).unwrap_or(u8::MAX);
            return Err(Rejection::TooFewStay { have: count(have), need: count(need) });
        }
        self.change_version(id, version, false, |record| {
            record.copies.retain(|c| c.id != copy);
            end(record, copy);
        })
    }

    /// Ends the reference to a copy on a node that is being removed, even if the copy has not been replaced.
    pub(super) fn abandon(&mut self, id: SegmentId, version: Version, copy: CopyId, force: bool) -> Reply {
        let record = self.segment(id)?.versions.get(&version).ok_or(Rejection::NoSuchVersion(version))?;
        let Some(abandoned) = record.copies.iter().find(|c| c.id == copy) else {
            return Ok(Outcome::Done);
        };
        let holder = self.member(abandoned.node)?;
        if !holder.draining {
            return Err(Rejection::NotDraining(abandoned.node));
        }
        let last = abandoned.state == CopyState::Durable && !record.durable().any(|c| self.stays(c.node));
        let lost_already = force && !holder.up;
        if (last || self.is_last_keeper(id, abandoned.node)) && !lost_already {
            return Err(Rejection::LastCopy(version));
        }
        self.change_version(id, version, false, |record| {
            record.copies.retain(|c| c.id != copy);
            end(record, copy);
        })
    }

    fn change_version(
        &mut self,
        id: SegmentId,
        version: Version,
        better: bool,
        change: impl FnOnce(&mut VersionRecord),
    ) -> Reply {
        let mut segment = Segment::clone(self.segment(id)?);
        let record = segment.versions.get_mut(&version).ok_or(Rejection::NoSuchVersion(version))?;
        change(Arc::make_mut(record));
        segment.revision = self.revision;
        // Gaining a copy may release an older version from retention. Losing a copy never does.
        if better {
            self.retain(&mut segment);
        }
        self.put(segment);
        Ok(Outcome::Done)
    }
}

/// Records that a reference has ended, so that a late receipt cannot create it again.
fn end(record: &mut VersionRecord, copy: CopyId) {
    if record.ended.len() >= ENDED_MAX {
        record.ended.remove(0);
    }
    record.ended.push(copy);
}
