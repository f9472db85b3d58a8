//! The reports of agents (R22).

use std::sync::Arc;

use crate::application::{Application, FellBack, OwnerReport, Report};
use crate::id::{NodeId, SegmentId};
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::State;
use crate::segment::{Epoch, Segment, Version};
use crate::time::WallTime;

impl State {
    /// Returns whether `node` may commit versions of the segment: as its owner or, during the lease, as the deputy.
    pub fn may_commit(&self, segment: &Segment, node: NodeId) -> bool {
        let deputy = || self.applications.get(&segment.id)?.deputy;
        segment.owner == Some(node) || deputy() == Some((segment.epoch, node)) && self.lease(segment.id).is_some()
    }

    /// Returns the member whose files a name without a version waits for (R28). It does not wait for one that may
    /// never own it.
    pub fn awaited_node(&self, id: SegmentId) -> Option<NodeId> {
        let member = self.members.get(self.first_files.get(&id)?)?;
        let never = self.steering.get(&id).map(|steering| &steering.rules.placement.never);
        never.is_none_or(|never| !never.contains(&member.profile.name)).then_some(member.id)
    }

    pub(super) fn report(&mut self, id: SegmentId, node: NodeId, report: Report, now: WallTime) -> Reply {
        self.check_executor(node)?;
        let mut application = self.application_or_new(self.segment(id)?);
        application.agents.retain(|node| self.members.contains_key(node));
        match report {
            Report::Joined => drop(application.agents.insert(node)),
            Report::Left => {
                application.agents.remove(&node);
                application.is_stopped |= application.agents.is_empty();
            }
            Report::Pin(version) => self.pin_for_agent(id, &mut application, version)?,
            Report::Unpin(version) => self.unpin_for_agent(id, &mut application, version)?,
            Report::Owner(epoch, report) => self.owner_report(id, &mut application, (node, epoch), report, now)?,
            Report::Safeguard(version, cause) => self.safeguard(id, version, cause, now).map(drop)?,
            Report::HasFiles => {
                if self.segment(id)?.head == Version::NONE && self.awaited_node(id).is_none() {
                    self.first_files.insert(id, node);
                }
            }
            Report::NoRoom => {
                if let Some(end) = self.next_to_give_way(|holder| holder == node) {
                    self.change_safety_pin(end, now)?;
                }
            }
        }
        self.applications.insert(id, Arc::new(application));
        Ok(Outcome::Done)
    }

    fn owner_report(
        &mut self,
        id: SegmentId,
        application: &mut Application,
        (node, epoch): (NodeId, Epoch),
        report: OwnerReport,
        now: WallTime,
    ) -> Result<(), Rejection> {
        let Segment { epoch: current, head, .. } = **self.segment(id)?;
        if epoch != current {
            return Err(Rejection::StaleEpoch { current });
        }
        application.agents.insert(node);
        application.is_stopped = report == OwnerReport::Stopped;
        if std::mem::replace(&mut application.reported_epoch, epoch).next() < epoch {
            // An owner in between has sent no reports, and may have run well.
            application.worked_until = None;
        }
        match report {
            OwnerReport::Started(version) => {
                if application.failing.is_none() || application.worked_until.is_none() {
                    let newest = self.segment(id)?.versions.get(&head).filter(|_| version.is_some());
                    application.worked_until = Some(newest.map_or(now, |record| record.created));
                }
                application.started_from = version;
                application.fell_back.take_if(|step| Some(step.from) == version);
                version.into_iter().for_each(|version| self.void_safety_pin(id, version));
            }
            OwnerReport::Steady(needed) => {
                application.end_failures();
                application.proven = application.started_from.or(application.proven);
                for version in application.pins.range(..needed).copied().collect::<Vec<_>>() {
                    self.unpin_for_agent(id, application, version)?;
                }
                self.release_held_pins(id, node, needed);
            }
            OwnerReport::Failed => {
                application.worked_until.get_or_insert(now);
                application.add_failure(node, head, self.time);
            }
            OwnerReport::Stopped => application.end_failures(),
            OwnerReport::FellBack(to) => {
                // An agent of an older release knows nothing of safety pins.
                if self.barred_versions(self.segment(id)?).contains(&to) {
                    return Err(Rejection::Pinned(to));
                }
                // After a first step back, the newest version may have an older state than the abandoned one.
                let is_repeated = application.failing.as_ref().is_some_and(|failing| failing.has_fallen_back);
                let from = application.fell_back.filter(|_| is_repeated).map_or(head, |step| step.from);
                self.pin_for_agent(id, application, from)?;
                application.fell_back = Some(FellBack { from, to, at: now, head });
                application.failing.iter_mut().for_each(|failing| failing.has_fallen_back = true);
            }
            OwnerReport::Deputy(deputy) => {
                self.lease(id).ok_or(Rejection::NoLease)?;
                self.check_new_owner(deputy)?;
                application.deputy = Some((epoch, deputy));
            }
        }
        Ok(())
    }

    fn application_or_new(&self, segment: &Segment) -> Application {
        if let Some(application) = self.applications.get(&segment.id) {
            return Application::clone(application);
        }
        let pinned = segment.versions.iter().filter(|(_, record)| record.pinned);
        let in_maintenance = self.steering.get(&segment.id).is_some_and(|steering| steering.rules.maintenance);
        Application {
            earlier_pins: pinned.map(|(version, _)| *version).collect(),
            maintenance_since: in_maintenance.then_some(self.time),
            ..Application::default()
        }
    }

    fn pin_for_agent(
        &mut self,
        id: SegmentId,
        application: &mut Application,
        version: Version,
    ) -> Result<(), Rejection> {
        if self.segment(id)?.versions.get(&version).is_none_or(|record| !record.pinned) {
            self.pin(id, version)?;
            application.pins.insert(version);
        }
        Ok(())
    }

    fn unpin_for_agent(
        &mut self,
        id: SegmentId,
        application: &mut Application,
        version: Version,
    ) -> Result<(), Rejection> {
        if application.may_unpin(version) {
            self.unpin(id, Some(version))?;
            application.pins.remove(&version);
            application.earlier_pins.remove(&version);
        }
        Ok(())
    }

    /// Pins a version so that no agent unpins it.
    pub(super) fn pin_for_person(&mut self, id: SegmentId, version: Version) -> Reply {
        self.pin(id, version)?;
        self.change_application(id, |application| {
            application.pins.remove(&version);
            application.earlier_pins.remove(&version);
        });
        Ok(Outcome::Done)
    }

    /// Unpins one version or all, including those of agents.
    pub(super) fn unpin_for_person(&mut self, id: SegmentId, only: Option<Version>) -> Reply {
        self.unpin(id, only)?;
        let stays = |version: &Version| only.is_some_and(|only| only != *version);
        self.change_application(id, |application| {
            application.pins.retain(stays);
            application.earlier_pins.retain(stays);
            application.fell_back = application.fell_back.filter(|step| stays(&step.from));
        });
        self.end_safety_pins(id, only)
    }

    /// Changes the record of a segment that has one.
    pub(super) fn change_application(&mut self, id: SegmentId, change: impl FnOnce(&mut Application)) {
        if let Some(application) = self.applications.get_mut(&id) {
            change(Arc::make_mut(application));
        }
    }
}
