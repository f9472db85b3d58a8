//! Commands for names and ownership: register, claim, renew, release, unregister, expire and lapse.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;

use crate::id::{NodeId, SegmentId};
use crate::lease::{LEASE_MAX, LEASE_MIN, Lease};
use crate::meta::apply::version::check_removable;
use crate::meta::command::{Outcome, Rejection, Reply, Request, Scope};
use crate::meta::state::{COMMIT_WINDOW, EPOCHS_MAX, REGISTRATION_TTL, State};
use crate::name::Name;
use crate::node::Role;
use crate::segment::{Epoch, Kind, Registration, Segment, Version};
use crate::time::WallTime;

/// The state of the segment that the claimant saw (R3).
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    pub(super) segment: SegmentId,
    pub(super) epoch: Epoch,
    pub(super) head: Version,
}

impl State {
    pub(super) fn register(
        &mut self,
        request: &Request,
        name: &Name,
        id: SegmentId,
        owner: NodeId,
        kind: Kind,
        now: WallTime,
    ) -> Reply {
        if let Some(segment) = self.by_name(name) {
            if segment.registered.request != request.id {
                return Err(Rejection::NameTaken { owner: segment.owner });
            }
            // A retry succeeds even after its stored reply has expired. A long first save also uses this as a
            // keep-alive, which restarts the registration's time-out.
            let (id, epoch) = (segment.id, segment.registered.epoch);
            if segment.versions.is_empty() {
                let mut segment = Segment::clone(segment);
                segment.registered.at = self.time;
                self.put(segment);
            }
            return Ok(Outcome::Registered { segment: id, epoch });
        }
        self.check_new_owner(owner)?;
        // A reused id would replace an existing segment, or one whose copies are still being deleted.
        if self.segments.contains_key(&id) || self.gone.contains_key(&id) {
            return Err(Rejection::OutOfBounds("the segment's id".into()));
        }
        let epoch = self.last_epoch(name).next();
        self.epochs.remove(name);
        self.put(Segment {
            id,
            name: name.clone(),
            kind,
            owner: Some(owner),
            epoch,
            head: Version::NONE,
            versions: BTreeMap::new(),
            keep: 1,
            labels: BTreeMap::new(),
            registered: Registration { request: request.id, at: self.time, epoch },
            claimed: None,
            modified: now,
            revision: self.revision,
        });
        Ok(Outcome::Registered { segment: id, epoch })
    }

    pub(super) fn claim(
        &mut self,
        request: &Request,
        seen: Seen,
        node: NodeId,
        lease: Option<Duration>,
        now: WallTime,
    ) -> Reply {
        let Seen { segment: id, epoch, head } = seen;
        let segment = self.segment(id)?;
        if let Some((by, head)) = segment.claimed
            && by == request.id
            && segment.owner == Some(node)
        {
            return Ok(Outcome::Claimed { epoch: segment.epoch, head });
        }
        self.check_new_owner(node)?;
        if lease.is_some_and(|span| !(LEASE_MIN..=LEASE_MAX).contains(&span)) {
            return Err(Rejection::OutOfBounds("the lease".into()));
        }
        if segment.epoch != epoch {
            return Err(Rejection::StaleEpoch { current: segment.epoch });
        }
        if segment.owner != Some(node) {
            self.check_unleased(segment)?;
        }
        self.check_turn(segment, node, lease.is_some())?;
        // An update that was acknowledged after the load would be lost (R3).
        if segment.head != head {
            return Err(Rejection::HeadMoved { head: segment.head });
        }
        self.check_no_open_log(id)?;
        // Only a release can shorten the owner's lease.
        let held = self.lease(id).copied();
        let lease = match (lease.map(|span| Lease::given(self.time, span)), held) {
            (Some(new), Some(old)) => Some(Lease { until: new.until.max(old.until), ..new }),
            (new, old) => new.or(old),
        };
        let mut segment = Segment::clone(segment);
        segment.owner = Some(node);
        segment.epoch = epoch.next();
        segment.claimed = Some((request.id, head));
        segment.modified = now;
        segment.revision = self.revision;
        let epoch = segment.epoch;
        self.put(segment);
        match lease {
            Some(lease) => drop(self.leases.insert(id, lease)),
            None => drop(self.leases.remove(&id)),
        }
        self.note_claim(id, node, epoch, head);
        Ok(Outcome::Claimed { epoch, head })
    }

    pub(super) fn renew(&mut self, id: SegmentId, epoch: Epoch) -> Reply {
        let segment = self.segment(id)?;
        if segment.epoch != epoch {
            return Err(Rejection::StaleEpoch { current: segment.epoch });
        }
        let lease = self.lease(id).copied().ok_or(Rejection::NoLease)?;
        let new = Lease::given(self.time, lease.span);
        self.leases.insert(id, Lease { until: new.until.max(lease.until), ..new });
        Ok(Outcome::Renewed { span: lease.span })
    }

    /// Every claim and rollback raises the epoch, and a release removes the owner. Without those, no other node has used
    /// the name since the lease expired.
    pub(super) fn revive(&mut self, id: SegmentId, epoch: Epoch, span: Duration) -> Reply {
        if !(LEASE_MIN..=LEASE_MAX).contains(&span) {
            return Err(Rejection::OutOfBounds("the lease".into()));
        }
        match self.renew(id, epoch) {
            Err(Rejection::NoLease) if self.segment(id)?.owner.is_some() => {
                self.leases.insert(id, Lease::given(self.time, span));
                Ok(Outcome::Renewed { span })
            }
            reply => reply,
        }
    }

    pub(super) fn lapse(&mut self, id: SegmentId) -> Reply {
        if self.lease(id).is_some() {
            return Err(Rejection::NotLapsed);
        }
        if let Some(until) = self.leases.get(&id).map(|lease| lease.until) {
            self.note_left(id, until);
        }
        self.leases.remove(&id);
        Ok(Outcome::Done)
    }

    pub(super) fn release(&mut self, id: SegmentId, epoch: Epoch, now: WallTime) -> Reply {
        let segment = self.segment(id)?;
        if segment.epoch != epoch {
            return Err(Rejection::StaleEpoch { current: segment.epoch });
        }
        if segment.owner.is_none() {
            return Err(Rejection::NotOwner { owner: None });
        }
        let mut segment = Segment::clone(segment);
        segment.owner = None;
        segment.modified = now;
        segment.revision = self.revision;
        self.note_left(id, self.time);
        self.put(segment);
        self.leases.remove(&id);
        Ok(Outcome::Done)
    }

    /// Ends a draining node's ownership on behalf of the leader. It is rejected for a node that is not draining.
    pub(super) fn disown(&mut self, id: SegmentId, node: NodeId, now: WallTime) -> Reply {
        if !self.member(node)?.draining {
            return Err(Rejection::NotDraining(node));
        }
        let segment = self.segment(id)?;
        if segment.owner != Some(node) {
            return Ok(Outcome::Done);
        }
        self.check_unleased(segment)?;
        let epoch = segment.epoch;
        self.release(id, epoch, now)
    }

    /// Checks whether a removal would succeed now, without changing anything. Applying it runs the same check.
    pub fn can_unregister(&self, id: SegmentId, scope: Scope) -> Result<(), Rejection> {
        let segment = self.segment(id)?;
        match scope {
            Scope::IfEmpty if !segment.versions.is_empty() => Err(Rejection::NotEmpty),
            Scope::Version(version) => check_removable(segment, version),
            Scope::IfNewest(digest)
                if segment.versions.get(&segment.head).is_none_or(|head| head.digest != digest) =>
            {
                Err(Rejection::HeadMoved { head: segment.head })
            }
            Scope::Segment => self.check_unleased(segment),
            Scope::IfNewest(_) => self.check_unleased(segment).and(self.check_no_open_log(id)),
            Scope::IfEmpty => {
                self.check_unleased(segment)?;
                // Only the registration's own epoch may undo it. A higher epoch means that the name was claimed
                // since.
                let current = segment.epoch;
                if current == segment.registered.epoch { Ok(()) } else { Err(Rejection::StaleEpoch { current }) }
            }
        }
    }

    pub(super) fn unregister(&mut self, id: SegmentId, scope: Scope) -> Reply {
        self.can_unregister(id, scope)?;
        match scope {
            Scope::Version(version) => self.remove_version(id, version),
            Scope::Segment | Scope::IfEmpty | Scope::IfNewest(_) => {
                self.end(id);
                Ok(Outcome::Done)
            }
        }
    }

    /// Returns whether a registration without a version must not expire.
    pub fn is_in_use(&self, id: SegmentId) -> bool {
        self.lease(id).is_some() || self.awaited_node(id).is_some()
    }

    pub(super) fn expire(&mut self, id: SegmentId) -> Reply {
        let segment = self.segment(id)?;
        if !segment.versions.is_empty() {
            return Err(Rejection::NotEmpty);
        }
        if self.time < segment.registered.at.after(REGISTRATION_TTL) || self.is_in_use(id) {
            return Err(Rejection::NotExpired);
        }
        self.end(id);
        Ok(Outcome::Done)
    }

    /// Frees the name and remembers its last epoch. The id stays in `gone` until all its receipts have expired.
    fn end(&mut self, id: SegmentId) {
        if let Some(segment) = self.take(id) {
            self.epochs.insert(segment.name.clone(), segment.epoch);
            if self.epochs.len() > EPOCHS_MAX {
                // Fold them all into the floor. The only effect is that new names start at a higher epoch.
                let highest = self.epochs.values().copied().max();
                self.floor = highest.map_or(self.floor, |highest| highest.max(self.floor));
                self.epochs = OrdMap::new();
            }
            self.remember_gone(id, self.time.after(COMMIT_WINDOW));
            self.forget_beside(id);
        }
    }

    /// Returns whether a segment that had `name` in `epoch` may have been removed. If not, and the segment is unknown,
    /// this state has never seen its registration (R2).
    pub fn may_have_removed(&self, name: &Name, epoch: Epoch) -> bool {
        epoch <= self.last_epoch(name)
            || self.by_name(name).is_some_and(|successor| epoch < successor.registered.epoch)
    }

    /// Returns the highest epoch that a free name may have had (R2).
    pub(super) fn last_epoch(&self, name: &Name) -> Epoch {
        let origin = self.origin.as_ref().map(|origin| origin.floor);
        self.epochs.get(name).copied().max(origin).unwrap_or_default().max(self.floor)
    }

    /// Checks that the segment has no live lease (R5).
    pub(super) fn check_unleased(&self, segment: &Segment) -> Result<(), Rejection> {
        match (segment.owner, self.lease(segment.id)) {
            (Some(owner), Some(lease)) => Err(Rejection::Leased { owner, until: lease.until }),
            _ => Ok(()),
        }
    }

    pub(super) fn segment(&self, id: SegmentId) -> Result<&Arc<Segment>, Rejection> {
        self.segments.get(&id).ok_or(Rejection::NoSuchSegment)
    }

    /// Checks that a node may become an owner.
    pub(super) fn check_new_owner(&self, node: NodeId) -> Result<(), Rejection> {
        self.check_executor(node)?;
        if self.member(node)?.draining { Err(Rejection::Draining(node)) } else { Ok(()) }
    }

    pub(super) fn check_executor(&self, node: NodeId) -> Result<(), Rejection> {
        match self.member(node)?.profile.role {
            Role::Executor => Ok(()),
            Role::Storage => Err(Rejection::StorageOnly),
        }
    }
}
