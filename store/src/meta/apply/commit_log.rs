//! Commands and queries for commit logs (R25).

use std::sync::Arc;

use crate::commit_log::CommitLog;
use crate::id::{NodeId, SegmentId};
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::{COPIES_MAX, State};
use crate::meta::{Fold, LogCommand};
use crate::segment::{REPLICAS_MAX, SIZE_MAX, Segment, Version, VersionRecord};
use crate::time::WallTime;

impl State {
    /// Returns the log that may have confirmed records beyond the head.
    pub fn open_log(&self, segment: SegmentId) -> Option<&Arc<CommitLog>> {
        self.logs.get(&segment).filter(|log| log.is_open)
    }

    /// Returns the log that a keeper may close: an open one, or a closed one whose few holders are all down.
    pub fn closable_log(&self, segment: SegmentId) -> Option<&Arc<CommitLog>> {
        let (log, head) = self.logs.get(&segment).zip(self.head_of(segment))?;
        let is_stranded = self.needs_records(segment) && !head.durable().any(|copy| self.is_up(copy.node));
        (log.is_open || is_stranded).then_some(log)
    }

    /// Returns whether the records of a segment's log are not yet in a version with a copy for each keeper.
    pub fn needs_records(&self, segment: SegmentId) -> bool {
        let known = self.logs.get(&segment).zip(self.head_of(segment));
        known.is_some_and(|(log, head)| log.is_open || head.durable().count() < log.keepers.len())
    }

    /// Returns the record of the newest version.
    pub fn head_of(&self, segment: SegmentId) -> Option<&Arc<VersionRecord>> {
        self.version(segment, self.segments.get(&segment)?.head)
    }

    /// Returns whether `node` keeps an open log, and no keeper of that log is up and not draining.
    pub(super) fn is_last_keeper(&self, segment: SegmentId, node: NodeId) -> bool {
        let keepers = self.open_log(segment).map(|log| log.keepers.as_slice()).unwrap_or_default();
        keepers.contains(&node) && !keepers.iter().any(|keeper| self.stays(*keeper))
    }

    /// A command makes this check last, so that only a request that can succeed closes a log.
    pub(super) fn check_no_open_log(&self, segment: SegmentId) -> Result<(), Rejection> {
        self.open_log(segment).map_or(Ok(()), |_| Err(Rejection::LogOpen))
    }

    pub(super) fn change_log(&mut self, command: &LogCommand, now: WallTime) -> Reply {
        match command {
            LogCommand::Open { segment, log, epoch, head, keepers } => {
                let log = CommitLog { id: *log, epoch: *epoch, keepers: keepers.clone(), position: 0, is_open: true };
                self.begin_log(*segment, *head, log)
            }
            LogCommand::Fold(fold) => self.fold(fold, now),
            LogCommand::Close { segment, log, position } => {
                let known = self.open_log(*segment).filter(|known| (known.id, known.position) == (*log, *position));
                let closed = CommitLog { is_open: false, ..CommitLog::clone(known.ok_or(Rejection::LogChanged)?) };
                self.logs.insert(*segment, Arc::new(closed));
                Ok(Outcome::Done)
            }
        }
    }

    fn begin_log(&mut self, id: SegmentId, head: Version, log: CommitLog) -> Reply {
        let segment = self.segment(id)?;
        if !(2..=usize::from(REPLICAS_MAX) + 1).contains(&log.keepers.len()) {
            return Err(Rejection::OutOfBounds("the number of keepers".into()));
        }
        log.keepers.iter().try_for_each(|keeper| self.member(*keeper).map(drop))?;
        if segment.owner != Some(log.writer()) {
            return Err(Rejection::NotOwner { owner: segment.owner });
        }
        if segment.epoch != log.epoch {
            return Err(Rejection::StaleEpoch { current: segment.epoch });
        }
        if segment.head != head || head == Version::NONE {
            return Err(Rejection::HeadMoved { head: segment.head });
        }
        // A delayed duplicate must not revive a closed log, whose files may be deleted.
        if self.logs.get(&id).is_some_and(|known| **known != log) {
            return Err(Rejection::LogChanged);
        }
        self.logs.insert(id, Arc::new(log));
        Ok(Outcome::Done)
    }

    fn fold(&mut self, fold: &Fold, now: WallTime) -> Reply {
        let Fold { segment: id, after, position, size, digest, .. } = *fold;
        let log = CommitLog { position, is_open: !fold.closes, ..self.check_fold(fold)?.clone() };
        let copies = self.countable(&fold.receipts);
        if !copies.iter().any(|copy| copy.node == fold.node) {
            return Err(Rejection::NoOwnCopy);
        }
        let mut segment = Segment::clone(self.segment(id)?);
        let epoch = segment.epoch;
        let record = VersionRecord {
            size,
            digest,
            created: now,
            epoch,
            owner: fold.node,
            request: fold.request,
            wanted: self.head_of(id).ok_or(Rejection::NoSuchVersion(after))?.wanted,
            copies,
            ended: Vec::new(),
            pinned: false,
        };
        let attributes = self.attributes_of(id, after).cloned();
        let labels = self.labels_of(id, after).cloned().unwrap_or_default();

        let version = after.next();
        segment.head = version;
        segment.modified = now;
        segment.revision = self.revision;
        segment.versions.insert(version, Arc::new(record));
        self.settle_safety_pin(&segment, now);
        self.retain(&mut segment);
        self.put(segment);
        attributes.iter().for_each(|attributes| self.attach(id, version, attributes));
        self.label(id, version, &labels);
        self.logs.insert(id, Arc::new(log));
        Ok(Outcome::Committed { segment: id, version, epoch, digest, size })
    }

    fn check_fold(&self, fold: &Fold) -> Result<&CommitLog, Rejection> {
        let head = self.segment(fold.segment)?.head;
        let log = if fold.closes { self.closable_log(fold.segment) } else { self.open_log(fold.segment) };
        let log = log.filter(|log| log.id == fold.log).ok_or(Rejection::LogChanged)?;
        if head != fold.after {
            return Err(Rejection::HeadMoved { head });
        }
        // An earlier close may have included one record that was never confirmed.
        let confirmed = log.position.saturating_sub((!log.is_open).into());
        if fold.position < confirmed || fold.size > SIZE_MAX || fold.receipts.len() > COPIES_MAX {
            return Err(Rejection::OutOfBounds("the fold".into()));
        }
        Ok(log)
    }
}
