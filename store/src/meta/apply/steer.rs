//! Rules and orders, and their effect on claims (R20).

use std::sync::Arc;

use crate::id::{NodeId, RequestId, SegmentId};
use crate::level::Level;
use crate::meta::apply::version::check_labels;
use crate::meta::command::{Kept, Outcome, Rejection, Reply, Source, SteerCommand};
use crate::meta::reply::SteerRejection;
use crate::meta::state::{Phase, State};
use crate::node::{Member, NodeName};
use crate::segment::{Epoch, Segment, Version};
use crate::steering::{
    HEAD_START, NEVER_MAX, ORDER_TTL, Order, OrderStep, Placement, REASON_CHARS_MAX, RESERVED_FOR, Rule, Stage,
    Steering, Task,
};
use crate::time::{LogTime, WallTime};

impl State {
    pub(super) fn steer(&mut self, command: &SteerCommand, now: WallTime) -> Reply {
        match command {
            SteerCommand::Set { segment, rule, .. } => self.set_rule(*segment, rule),
            SteerCommand::Post { segment, order, task, .. } => self.post(*segment, *order, task),
            SteerCommand::Advance { segment, order, step } => self.advance_order(*segment, *order, step),
            SteerCommand::RollBack { request, rollback } => self.roll_back(request, rollback, None, now),
            SteerCommand::TakeGiven { request, rollback, given } => {
                self.roll_back(request, rollback, Some(*given), now)
            }
            SteerCommand::Restore { source, kept } => self.restore_kept(*source, kept),
        }
    }

    /// Returns a segment's order, unless it has ended or expired.
    pub fn pending_order(&self, segment: SegmentId) -> Option<&Order> {
        self.steering.get(&segment)?.order.as_ref().filter(|order| order.is_pending(self.time))
    }

    /// Checks that a task is possible now, whether or not an agent has to execute it.
    ///
    /// # Errors
    /// Another order is pending, the node cannot take the name, or the version cannot be read.
    pub fn check_task(&self, segment: &Segment, task: &Task) -> Result<(), Rejection> {
        if let Some(other) = self.pending_order(segment.id) {
            return Err(in_progress(&other.task).into());
        }
        match task {
            Task::Move(name) => {
                let node = self.named(name)?.id;
                self.check_new_owner(node)?;
                if !self.is_up(node) {
                    return Err(SteerRejection::Down(name.clone()).into());
                }
                self.check_turn(segment, node, false)
            }
            Task::RollBack(version) => {
                let (.., record) = self.rollback_source(segment, *version)?;
                let is_readable = record.durable().any(|copy| self.is_up(copy.node));
                if is_readable { Ok(()) } else { Err(SteerRejection::NoCopy(*version).into()) }
            }
        }
    }

    /// Returns the other nodes that could claim the name if its owner released it now.
    pub fn successors<'a>(&'a self, segment: &'a Segment) -> impl Iterator<Item = NodeId> + 'a {
        let others = self.members.keys().copied().filter(|node| segment.owner != Some(*node) && self.is_up(*node));
        others
            .filter(|node| self.check_new_owner(*node).and_then(|()| self.check_turn(segment, *node, false)).is_ok())
    }

    /// Checks that the rules and the order let `node` claim the name. Only a claim with a lease, as agents make it,
    /// waits for the preferred node.
    pub(super) fn check_turn(&self, segment: &Segment, node: NodeId, is_leased: bool) -> Result<(), Rejection> {
        if let Some(awaited) = self.awaited_node(segment.id).filter(|awaited| *awaited != node) {
            return Err(SteerRejection::AwaitsFiles(self.member(awaited)?.profile.name.clone()).into());
        }
        let Some(steering) = self.steering.get(&segment.id) else { return Ok(()) };
        let Steering { rules, left, .. } = steering.as_ref();
        let name = &self.member(node)?.profile.name;
        if rules.placement.never.contains(name) {
            return Err(SteerRejection::Never(name.clone()).into());
        }
        if segment.owner == Some(node) {
            return Ok(());
        }
        let last = segment.owner.or(left.map(|(node, _)| node)).or_else(|| segment.last_owner());
        if rules.maintenance {
            return if last == Some(node) { Ok(()) } else { Err(SteerRejection::Maintenance.into()) };
        }
        let able = |name| self.node_named(name).map(|member| member.id).filter(|id| self.stays(*id));
        let free_since = self.leases.get(&segment.id).map(|lease| lease.until).or(left.map(|(_, since)| since));
        if let Some(Order { task: Task::Move(target), stage: Stage::Accepted, .. }) = self.pending_order(segment.id)
            && let Some(id) = able(target)
            && free_since.is_none_or(|since| self.time < since.after(RESERVED_FOR))
        {
            return if id == node { Ok(()) } else { Err(SteerRejection::Moving(target.clone()).into()) };
        }
        let is_early = is_leased && free_since.is_some_and(|since| self.time < since.after(HEAD_START));
        match &rules.placement.prefer {
            // The node that has just lost or released the name is not expected back.
            Some(first) if is_early && able(first).is_some_and(|id| id != node && Some(id) != last) => {
                Err(SteerRejection::Preferred(first.clone()).into())
            }
            _ => Ok(()),
        }
    }

    /// Records that `node` has claimed the name, which ends a pending order.
    pub(super) fn note_claim(&mut self, id: SegmentId, node: NodeId, epoch: Epoch, head: Version) {
        let Some(name) = self.name_of(node).filter(|_| self.steering.contains_key(&id)).cloned() else { return };
        self.change_steering(id, |steering| steering.left = None);
        self.change_order(id, |order| {
            order.stage = match &order.task {
                Task::Move(target) if *target == name => Stage::Done { epoch, head },
                _ => Stage::Failed(format!("node {name} has claimed the name meanwhile")),
            };
        });
    }

    /// Records that the owner's lease or ownership ended at this time.
    pub(super) fn note_left(&mut self, id: SegmentId, at: LogTime) {
        let owner = self.segments.get(&id).and_then(|segment| segment.owner);
        if self.steering.contains_key(&id) {
            self.change_steering(id, |steering| steering.left = owner.map(|owner| (owner, at)));
        }
    }

    /// Returns the versions that the segment's order and rules ask for, the most valuable first.
    pub(super) fn steered_versions(&self, segment: &Segment) -> Vec<Version> {
        let Some(steering) = self.steering.get(&segment.id) else { return Vec::new() };
        let ordered = self.pending_order(segment.id).and_then(|order| match order.task {
            Task::RollBack(version) => Some(version),
            Task::Move(_) => None,
        });
        ordered.into_iter().chain(steering.rules.retention.kept(segment)).collect()
    }

    fn set_rule(&mut self, id: SegmentId, rule: &Rule) -> Reply {
        self.segment(id)?;
        if let Rule::Placement(placement) = rule {
            check_placement(placement)?;
            placement.never.iter().try_for_each(|name| self.named(name).map(drop))?;
            placement.prefer.iter().try_for_each(|name| self.check_executor(self.named(name)?.id))?;
        }
        // The agent may have stopped its command already, and the target must then be able to claim the name.
        if let (Rule::Placement(_) | Rule::Maintenance(true), Some(order)) = (rule, self.pending_order(id)) {
            return Err(in_progress(&order.task).into());
        }
        if let Rule::Maintenance(is_on) = rule {
            let now = self.time;
            self.change_application(id, |application| {
                application.maintenance_since = is_on.then_some(application.maintenance_since.unwrap_or(now));
            });
        }
        match rule {
            Rule::Placement(placement) => {
                self.change_steering(id, |steering| steering.rules.placement = placement.clone())
            }
            Rule::Maintenance(is_on) => self.change_steering(id, |steering| steering.rules.maintenance = *is_on),
            Rule::Retention(retention) => {
                self.change_steering(id, |steering| steering.rules.retention = *retention);
                if self.level >= Level::TRIMMING {
                    return self.retain_better(id);
                }
            }
            Rule::Keep(keep) => return self.set_keep(id, *keep),
        }
        Ok(Outcome::Done)
    }

    fn post(&mut self, id: SegmentId, order: RequestId, task: &Task) -> Reply {
        self.check_task(self.segment(id)?, task)?;
        self.lease(id).ok_or(Rejection::NoLease)?;
        let order = Order { id: order, task: task.clone(), stage: Stage::Posted, until: self.time.after(ORDER_TTL) };
        self.change_steering(id, |steering| steering.order = Some(order));
        Ok(Outcome::Done)
    }

    fn advance_order(&mut self, id: SegmentId, order: RequestId, step: &OrderStep) -> Reply {
        let current = self.segment(id)?.epoch;
        if matches!(step, OrderStep::Accept(epoch) if *epoch != current) {
            return Err(Rejection::StaleEpoch { current });
        }
        let until = self.time.after(ORDER_TTL);
        if self.pending_order(id).is_some_and(|pending| pending.id == order) {
            self.change_order(id, |order| match step {
                OrderStep::Extend => order.until = until,
                OrderStep::Accept(_) => order.stage = Stage::Accepted,
                OrderStep::Fail(why) => order.stage = Stage::Failed(why.chars().take(REASON_CHARS_MAX).collect()),
            });
        }
        Ok(Outcome::Done)
    }

    fn restore_kept(&mut self, source: Source, kept: &[(SegmentId, Kept)]) -> Reply {
        if self.origin_of(source)?.phase != Phase::Loading {
            // The step is a duplicate.
            return Ok(Outcome::Done);
        }
        kept.iter().try_for_each(|(_, part)| match part {
            Kept::Rules(rules) => check_placement(&rules.placement),
            Kept::Labels(_, labels) => check_labels(labels),
        })?;
        for (id, part) in kept {
            match part {
                Kept::Rules(_) if !self.segments.contains_key(id) => {}
                Kept::Rules(rules) => self.change_steering(*id, |steering| steering.rules = rules.clone()),
                Kept::Labels(version, labels) => {
                    let labels = self.restore_safety_pin(*id, *version, labels);
                    self.label(*id, *version, &labels);
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn named(&self, name: &NodeName) -> Result<&Arc<Member>, SteerRejection> {
        self.node_named(name).ok_or_else(|| SteerRejection::NoSuchNode(name.clone()))
    }

    /// Changes the segment's order, if it is pending.
    pub(super) fn change_order(&mut self, id: SegmentId, change: impl FnOnce(&mut Order)) {
        if let Some(mut order) = self.pending_order(id).cloned() {
            change(&mut order);
            self.change_steering(id, |steering| steering.order = Some(order));
        }
    }

    fn change_steering(&mut self, id: SegmentId, change: impl FnOnce(&mut Steering)) {
        change(Arc::make_mut(self.steering.entry(id).or_default()));
    }
}

pub(super) fn in_progress(task: &Task) -> SteerRejection {
    match task {
        Task::Move(target) => SteerRejection::Moving(target.clone()),
        Task::RollBack(version) => SteerRejection::RollingBack(*version),
    }
}

fn check_placement(Placement { prefer, never }: &Placement) -> Result<(), Rejection> {
    if never.len() > NEVER_MAX {
        return Err(Rejection::OutOfBounds("the number of excluded nodes".into()));
    }
    prefer
        .iter()
        .find(|name| never.contains(name))
        .map_or(Ok(()), |name| Err(SteerRejection::Never(name.clone()).into()))
}
