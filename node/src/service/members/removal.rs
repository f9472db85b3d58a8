//! Predicts the effect of removing or temporarily stopping a node, and carries out a removal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{BLOCKS_MAX, Code, Error, Health, Loss, POLL, Progress, Removal, RemoveNodeRequest};
use cairn_store::id::NodeId;
use cairn_store::meta::{Command, Rejection, Reply, State};
use cairn_store::node::{Member, NodeName, Role};
use cairn_store::plan::drain::{Tie, ties};
use cairn_store::plan::voters::{Elector, choose};
use futures::{StreamExt, TryStreamExt};

use super::drain::refused;
use super::status::{reason, voters};
use crate::raft::View;
use crate::service::Service;
use crate::service::errors::{self, no_such_node};

/// Number of removal steps that are proposed concurrently.
const CONCURRENT_STEPS: usize = 32;
/// Maximum number of steps before the member's state is read again.
const STEPS_MAX: usize = 1024;
/// Before a node is stopped or removed, other nodes count as up only if the leader had contact with them within
/// `down_after` divided by this number.
const FRESH_DIVISOR: u32 = 3;
/// Interval at which a removal checks whether other nodes have done their part.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Service {
    pub(crate) async fn foretell_removal(
        &self,
        node: NodeName,
        force: bool,
        wait: Duration,
    ) -> Result<Removal, Error> {
        let view = self.live_view(self.deadline(wait)).await?;
        let member = view.state.node_named(&node).ok_or_else(|| no_such_node(&node))?.clone();
        self.blocking(move || foretell(&view, &member, force)).await
    }

    /// Advances a removal for a bounded time. Every step can be repeated, by any node.
    pub(crate) async fn remove_member(&self, request: RemoveNodeRequest) -> Result<Progress<()>, Error> {
        let core = &self.core;
        let deadline = self.deadline(request.wait);
        let until = core.env.clock.now() + POLL;
        let view = core.cluster.read(deadline).await?;
        let Some(member) = view.state.members.get(&request.node).cloned() else {
            return self.end_removal(&view, request.node, until).await;
        };
        let name = &member.profile.name;
        // A briefly unresponsive node must not abort a removal that has begun. `apply` checks what matters by then.
        let asked = if request.begun { view.clone() } else { self.live_view(deadline).await? };
        let seen = asked.state.members.get(&request.node).cloned().unwrap_or_else(|| member.clone());
        let foretold = self.blocking(move || foretell(&asked, &seen, request.force)).await?;
        if let Some(refusal) = foretold.refusal {
            return Err(match (request.begun, member.draining) {
                (true, _) => half_way(name, &refusal),
                // An earlier try whose reply was lost may have started the removal.
                (false, true) => refusal.unknown(),
                (false, false) => refusal,
            });
        }
        if !member.draining {
            if request.begun {
                let what = format!("the drain of {name} was cancelled, which also cancels its removal");
                let hint = format!("start again with `cairn node remove {name}`");
                return Err(Error::new(Code::Conflict, what).hint(hint));
            }
            let command = Command::Drain { node: member.id, draining: true };
            core.cluster.propose(command.by(self.caller.who()), deadline).await?.map_err(|e| refused(name, &e))?;
        }
        let running = |left: u64| Ok(Progress::Running { done: 0, total: left, steps: 0 });
        let left = foretold.copies.saturating_add(foretold.owned).saturating_add(2);
        // Hand over the leadership first, and the vote if there is a successor, so that nothing waits for an
        // election.
        if !self.wait_until(until, |view| !has_to_hand_over(view, core.cluster.leader(), member.id)).await {
            return running(left);
        }
        let state = core.now().state;
        if foretold.copies + foretold.owned > 0 {
            self.release_batch(state, &member, request.force, deadline)
                .await
                .map_err(|error| half_way(name, &error))?;
            return running(left);
        }
        let command = Command::Remove { node: member.id, incarnation: member.incarnation };
        match core
            .cluster
            .propose(command.by(self.caller.who()), deadline)
            .await
            .map_err(|error| half_way(name, &error))?
        {
            // `NotEmptied`: a concurrent save added a copy on the node, or a name was registered.
            Ok(_) | Err(Rejection::NotEmptied { .. }) => running(left),
            Err(rejection) => Err(half_way(name, &refused(name, &rejection))),
        }
    }

    /// Waits until a node that is no longer a member has also left Raft's membership.
    async fn end_removal(&self, view: &View, node: NodeId, until: Duration) -> Result<Progress<()>, Error> {
        if !view.state.removed.contains_key(&node) {
            return Err(Error::new(Code::NotFound, format!("there is no node {node}")).hint("see `cairn node ls`"));
        }
        let is_over = |view: &View| view.membership.membership().nodes().all(|(id, _)| *id != node.0);
        // The removed node itself never receives that change.
        if self.core.me() == node || self.wait_until(until, is_over).await {
            return Ok(Progress::Done(()));
        }
        Ok(Progress::Running { done: 0, total: 1, steps: 0 })
    }

    /// Releases the next batch of the member's copies and ownerships.
    async fn release_batch(
        &self,
        state: State,
        member: &Member,
        force: bool,
        deadline: Duration,
    ) -> Result<(), Error> {
        let node = member.id;
        let steps = self.blocking(move || {
            let copies = ties(segments(&state), node, |other| state.stays(other));
            let abandon = |tie: Tie| {
                let Tie { segment, version, copy, .. } = tie;
                (tie.name, Command::Abandon { segment, version, copy, force })
            };
            let free = state.owned_by(node).filter(|segment| state.lease(segment.id).is_none());
            let owned = free.map(|s| (s.name.clone(), Command::Disown { segment: s.id, node }));
            owned.chain(copies.map(abandon)).take(STEPS_MAX).collect::<Vec<_>>()
        });
        let take = |(name, command): (_, Command)| async move {
            match self.core.cluster.propose(command.by(self.caller.who()), deadline).await? {
                // The segment or version has been removed meanwhile. A leased segment waits until its lease expires.
                Err(Rejection::NoSuchSegment | Rejection::NoSuchVersion(_) | Rejection::Leased { .. }) => Ok(()),
                reply => errors::answer(&self.core, &name, Reply::from(reply)).map(drop),
            }
        };
        let steps = futures::stream::iter(steps.await?.into_iter().map(take));
        steps.buffer_unordered(CONCURRENT_STEPS).try_collect::<()>().await
    }

    async fn wait_until(&self, until: Duration, holds: impl Fn(&View) -> bool) -> bool {
        let clock = &self.core.env.clock;
        while !holds(&self.core.now()) {
            if clock.now() >= until {
                return false;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        true
    }

    pub(crate) async fn why_not_stop(&self, node: NodeName, wait: Duration) -> Result<Health, Error> {
        let view = self.live_view(self.deadline(wait)).await?;
        let member = view.state.node_named(&node).ok_or_else(|| no_such_node(&node))?.clone();
        self.blocking(move || Health { reasons: reasons_not_to_stop(&view, &member) }).await
    }

    /// Returns the current state, with members marked down if the leader has had no recent contact with them. The log
    /// still shows a node as up shortly after it has stopped.
    async fn live_view(&self, deadline: Duration) -> Result<View, Error> {
        let mut view = self.core.cluster.read(deadline).await?;
        let contacts = self
            .last_contacts()
            .await
            .ok_or_else(|| Error::unavailable("no leader is available to report which nodes are up"))?;
        let fresh = u64::try_from((self.core.limits.down_after / FRESH_DIVISOR).as_millis()).unwrap_or(u64::MAX);
        let leader = self.core.cluster.leader();
        let silent = |id: &NodeId| leader != Some(*id) && contacts.get(id).is_none_or(|silence| *silence > fresh);
        view.state = view.state.preview_down(view.state.members.keys().copied().filter(silent));
        Ok(view)
    }
}

fn segments(state: &State) -> impl Iterator<Item = &cairn_store::segment::Segment> {
    state.segments.values().map(Arc::as_ref)
}

/// Wraps an error that interrupted a removal. The completed steps are not undone.
fn half_way(name: &NodeName, error: &Error) -> Error {
    Error { message: format!("the removal of {name} stopped half-way: {}", error.message), ..error.clone() }
        .unknown()
        .hint(format!(
            "{name} is still being drained and cannot own segments: finish with `cairn node drain {name}`, \
             or cancel with `cairn node undrain {name}`"
        ))
}

/// Whether a draining member still has to hand over its vote or the leadership.
fn has_to_hand_over(view: &View, leader: Option<NodeId>, node: NodeId) -> bool {
    let voters = voters(view);
    let leads = leader == Some(node) && voters.iter().any(|voter| *voter != node);
    leads || (voters.contains(&node) && has_heir(&view.state, &voters, node))
}

/// Whether another member would replace `node` as a voter, judged from the replicated state alone.
fn has_heir(state: &State, voters: &BTreeSet<NodeId>, node: NodeId) -> bool {
    choose_without(state, voters, node).is_some_and(|chosen| chosen.len() >= voters.len())
}

/// Returns the number of voters after the removal of `node`.
fn voters_without(view: &View, node: NodeId) -> usize {
    let mut voters = voters(view);
    let chosen = choose_without(&view.state, &voters, node);
    voters.remove(&node);
    chosen.unwrap_or(voters).len()
}

/// Returns the voters after the removal of `node`. `None` if the other voters would not change.
fn choose_without(state: &State, voters: &BTreeSet<NodeId>, node: NodeId) -> Option<BTreeSet<NodeId>> {
    let elector = |m: &Arc<Member>| Elector {
        node: m.id,
        zone: m.profile.zone.clone(),
        executor: m.profile.role == Role::Executor,
        ready: m.up && !m.draining,
        leads: false,
        leaving: m.draining,
    };
    let others: Vec<Elector> = state.members.values().filter(|m| m.id != node).map(elector).collect();
    choose(&others, voters)
}

/// Predicts the effect of removing `member`.
fn foretell(view: &View, member: &Member, force: bool) -> Removal {
    let state = &view.state;
    let (mut losses, mut lost, mut thin) = (Vec::new(), 0u64, 0u64);
    for tie in ties(segments(state), member.id, |other| state.stays(other)) {
        thin += u64::from(tie.thin && !tie.last);
        if tie.last {
            lost += 1;
            if losses.len() < BLOCKS_MAX {
                losses.push(Loss { name: tie.name, version: tie.version, size: tie.size });
            }
        }
    }
    let usage = state.usage_of(member.id);
    Removal {
        node: member.profile.name.clone(),
        id: member.id,
        copies: usage.copies,
        bytes: state.used_bytes(member.id),
        owned: u64::try_from(state.owned_by(member.id).count()).unwrap_or(u64::MAX),
        thin,
        lost,
        voters: u64::try_from(voters_without(view, member.id)).unwrap_or(u64::MAX),
        refusal: refusal(view, member, force, lost, &losses),
        losses,
    }
}

fn refusal(view: &View, member: &Member, force: bool, lost: u64, losses: &[Loss]) -> Option<Error> {
    let (state, name) = (&view.state, &member.profile.name);
    if let Err(rejection) = state.preview_drain(member.id) {
        return Some(refused(name, &rejection));
    }
    if let Some(why) = no_quorum_for_removal(view, member) {
        let error = Error::new(Code::Conflict, format!("cannot remove {name}: {why}"));
        return Some(error.hint("add nodes or bring them back first; see `cairn node ls`"));
    }
    let leased = state.owned_by(member.id).filter(|segment| state.lease(segment.id).is_some());
    if let Some(what) = reason(&format!("{name} holds unexpired leases"), leased.map(|s| s.name.to_string())) {
        let error = Error::new(Code::Conflict, what);
        return Some(
            error.hint("stop the applications that hold them, or wait until they expire; see `cairn show NAME`"),
        );
    }
    if lost == 0 {
        return None;
    }
    let which = losses.iter().map(|loss| format!("version {} of {}", loss.version, loss.name));
    let what = reason(&format!("{name} has the last good copy of"), which).unwrap_or_default();
    match (member.up, force) {
        (true, _) => {
            Some(Error::new(Code::Conflict, what).hint(format!("move the copies with `cairn node drain {name}`")))
        }
        (false, true) => None,
        (false, false) => Some(Error::new(Code::Conflict, what).hint(format!(
            "restart and drain the node, or abandon these versions with `cairn node remove {name} --force` \
             (--dry-run lists them)"
        ))),
    }
}

/// Explains why the quorum would be lost while the member's vote is removed. `None` if it would hold.
fn no_quorum_for_removal(view: &View, member: &Member) -> Option<String> {
    // A member with a successor keeps voting until the successor takes over.
    let inherited = member.up && has_heir(&view.state, &voters(view), member.id);
    if inherited { None } else { no_quorum_without(view, member) }
}

/// Explains why the other voters have no quorum without `member`. `None` if they have one.
fn no_quorum_without(view: &View, member: &Member) -> Option<String> {
    let voters = voters(view);
    if !voters.contains(&member.id) {
        return None;
    }
    let up = voters.iter().filter(|id| **id != member.id && view.state.is_up(**id)).count();
    let (all, needed, name) = (voters.len(), voters.len() / 2 + 1, &member.profile.name);
    (up < needed).then(|| format!("{needed} of {all} voters must be up, and without {name} only {up} would be"))
}

/// Returns the reasons why a member should not be stopped now.
fn reasons_not_to_stop(view: &View, member: &Member) -> Vec<String> {
    let state = &view.state;
    let no_quorum = no_quorum_without(view, member).map(|why| format!("no quorum: {why}"));
    let only = ties(segments(state), member.id, |other| state.is_up(other)).filter(|tie| tie.last);
    let only = only.map(|tie| format!("version {} of {}", tie.version, tie.name));
    no_quorum.into_iter().chain(reason("no other live node has a good copy of", only)).collect()
}
