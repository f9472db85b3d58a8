//! A rollback: a new version with the bytes of an older one. Its copies are new names for the files of that version.

use std::sync::Arc;

use crate::meta::apply::steer::in_progress;
use crate::meta::apply::version::{check_labels, committed_by};
use crate::meta::command::{Outcome, Rejection, Reply, Request, RollBack};
use crate::meta::reply::SteerRejection;
use crate::meta::state::{COPIES_MAX, State};
use crate::safety::Cause;
use crate::segment::{Segment, VersionRecord};
use crate::steering::{Order, Stage, Task, epoch_after_rollback};
use crate::time::WallTime;

impl State {
    /// Checks everything about a rollback except its receipts.
    ///
    /// # Errors
    /// The segment has changed, lacks the version, or has a lease whose holder has not accepted this order.
    pub fn check_rollback(&self, rollback: &RollBack) -> Result<&Arc<VersionRecord>, Rejection> {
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
        segment.versions.get(&rollback.version).ok_or(Rejection::NoSuchVersion(rollback.version))
    }

    pub(super) fn roll_back(&mut self, request: &Request, rollback: &RollBack, now: WallTime) -> Reply {
        let id = rollback.segment;
        let segment = self.segment(id)?;
        if let Some(earlier) = committed_by(segment, request) {
            return Ok(earlier);
        }
        let old = self.check_rollback(rollback)?;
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
        let attributes = self.attributes_of(id, rollback.version).cloned();
        let labels = self.labels_of(id, rollback.version).cloned().unwrap_or_default();

        let mut segment = Segment::clone(segment);
        if self.has_safety_net(id) {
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
        Ok(Outcome::Committed { segment: id, version, epoch, digest, size })
    }
}
