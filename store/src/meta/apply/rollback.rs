//! A rollback: a new version with the bytes of an older one, or of given files. Its copies are new names for the files of
//! that version.

use std::sync::Arc;

use crate::branch::{BRANCH_LABEL, BranchLabel};
use crate::id::SegmentId;
use crate::level::Level;
use crate::meta::apply::steer::in_progress;
use crate::meta::apply::version::{check_labels, committed_by};
use crate::meta::command::{Outcome, Rejection, Reply, Request, RollBack, Scope};
use crate::meta::reply::SteerRejection;
use crate::meta::state::{COPIES_MAX, State};
use crate::safety::Cause;
use crate::segment::{Kind, LABELS_MAX, Segment, Version, VersionRecord};
use crate::steering::{GIVEN_FILES, GIVEN_TO, Labels, Order, Stage, Task, epoch_after_rollback, staging_name};
use crate::time::WallTime;

/// The version whose bytes a rollback takes, with its segment and its record.
pub type RollbackSource<'a> = (&'a Segment, Version, &'a Arc<VersionRecord>);

impl State {
    /// Returns the version that a rollback of `segment` to `version` takes.
    ///
    /// # Errors
    /// The version does not exist, or the given files are of another kind.
    pub fn rollback_source<'a>(
        &'a self,
        segment: &'a Segment,
        version: Version,
    ) -> Result<RollbackSource<'a>, Rejection> {
        let missing = Rejection::NoSuchVersion(version);
        if version != GIVEN_FILES || self.level < Level::GIVEN_FILES {
            return Ok((segment, version, segment.versions.get(&version).ok_or(missing)?));
        }
        // The label is the consent of a caller that may save under that name. A later version could differ from the copies.
        let first = Version::NONE.next();
        let is_meant = |given: &&Arc<Segment>| {
            given.head == first && given.labels.get(GIVEN_TO) == Some(&segment.id.to_string())
        };
        let given = staging_name(&segment.name).and_then(|name| self.by_name(&name)).filter(is_meant);
        let (given, record) = given.and_then(|given| Some((given, given.versions.get(&first)?))).ok_or(missing)?;
        if given.kind != segment.kind && (given.kind, segment.head) != (Kind::Tree, Version::NONE) {
            return Err(Rejection::OutOfBounds("the kind of the given files".into()));
        }
        self.check_unleased(given)?;
        Ok((given, first, record))
    }

    /// Checks everything about a rollback except its receipts.
    ///
    /// # Errors
    /// The segment has changed, lacks the version, or has a lease whose holder has not accepted this order.
    pub fn check_rollback(&self, rollback: &RollBack) -> Result<RollbackSource<'_>, Rejection> {
        let segment = self.segment(rollback.segment)?;
        let task = Task::RollBack(rollback.version);
        let is_meant =
            |order: &Order| Some(order.id) == rollback.order && order.task == task && order.stage == Stage::Accepted;
        match self.pending_order(segment.id) {
            Some(order) if is_meant(order) => {}
            Some(other) => return Err(in_progress(&other.task).into()),
            None if rollback.order.is_some() => return Err(Rejection::RequestExpired),
            None => self.check_unleased(segment)?,
        }
        if segment.epoch != rollback.epoch {
            return Err(Rejection::StaleEpoch { current: segment.epoch });
        }
        if segment.head != rollback.after {
            return Err(Rejection::HeadMoved { head: segment.head });
        }
        self.rollback_source(segment, rollback.version)
    }

    /// Returns the labels of `target`, but on a new branch: no files have passed the rollback before they load it (R28).
    fn labels_after_rollback(&self, segment: &Segment, target: Version, request: &Request) -> Labels {
        let mut labels = self.labels_of(segment.id, target).cloned().unwrap_or_default();
        let has_room = labels.len() < LABELS_MAX || labels.contains_key(BRANCH_LABEL);
        if let Some(last) = BranchLabel::of(&segment.labels).filter(|_| self.level >= Level::BRANCHES && has_room) {
            let counter = last.counter.saturating_add(1);
            let label = BranchLabel { branch: request.id.into(), counter, version: segment.head.next() };
            labels.insert(BRANCH_LABEL.into(), label.to_string());
        }
        labels
    }

    pub(super) fn roll_back(
        &mut self,
        request: &Request,
        rollback: &RollBack,
        given: Option<SegmentId>,
        now: WallTime,
    ) -> Reply {
        let id = rollback.segment;
        let segment = self.segment(id)?;
        if let Some(earlier) = committed_by(segment, request) {
            return Ok(earlier);
        }
        let (source, from, old) = self.check_rollback(rollback)?;
        if source.id != given.unwrap_or(id) {
            return Err(Rejection::NoSuchVersion(rollback.version));
        }
        if rollback.receipts.len() > COPIES_MAX {
            return Err(Rejection::OutOfBounds("the number of copies".into()));
        }
        let copies = self.countable(&rollback.receipts);
        if copies.is_empty() {
            return Err(SteerRejection::NoCopy(rollback.version).into());
        }
        // Without a lease, a rollback abandons a log that no keeper can close (R25).
        if self.lease(id).is_some() {
            self.check_no_open_log(id)?;
        }
        let VersionRecord { size, digest, wanted, .. } = **old;
        let (epoch, owner) = (segment.epoch, segment.last_owner().unwrap_or(old.owner));
        let record = VersionRecord {
            size,
            digest,
            created: now,
            epoch,
            owner,
            request: request.id,
            wanted,
            copies,
            ended: Vec::new(),
            pinned: false,
        };
        let attributes = self.attributes_of(source.id, from).cloned();
        let labels = self.labels_after_rollback(segment, rollback.version, request);

        let mut segment = Segment::clone(segment);
        segment.kind = source.kind;
        if segment.head == Version::NONE {
            segment.keep = source.keep;
        } else if given.is_some() {
            self.safeguard(id, segment.head, Cause::GivenFiles, now)?;
        } else if self.has_safety_net(id) {
            self.safeguard(id, segment.head, Cause::RolledBack, now)?;
            // The new version has the same bytes, and the change that followed them is undone.
            self.safety_pins.remove(&(id, rollback.version));
        }
        let version = segment.head.next();
        segment.head = version;
        segment.modified = now;
        segment.revision = self.revision;
        segment.versions.insert(version, Arc::new(record));
        segment.labels =
            Some(segment.labelled(&labels)).filter(|all| check_labels(all).is_ok()).unwrap_or(labels.clone());
        if self.lease(id).is_none() {
            // No agent takes part. The new epoch fences an application, or an agent's path, that has the newer state.
            segment.epoch = epoch_after_rollback(epoch);
            segment.claimed = None;
            self.leases.remove(&id);
        }
        self.change_order(id, |order| order.stage = Stage::Done { epoch: segment.epoch, head: version });
        self.settle_safety_pin(&segment, now);
        self.retain(&mut segment);
        self.put(segment);
        attributes.iter().for_each(|attributes| self.attach(id, version, attributes));
        self.label(id, version, &labels);
        self.logs.remove(&id);
        self.change_application(id, |application| application.failing = None);
        given.map(|given| self.unregister(given, Scope::Segment)).transpose()?;
        Ok(Outcome::Committed { segment: id, version, epoch, digest, size })
    }
}
