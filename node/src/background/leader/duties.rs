//! The leader's periodic duties.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::NodeId;
use cairn_store::meta::state::REGISTRATION_TTL;
use cairn_store::meta::{Command, State};
use cairn_store::node::Role;
use cairn_store::plan::liveness::{Sign, marks};
use cairn_store::plan::voters::{Elector, choose};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use super::disown::Disowning;
use super::handover::Handover;
use crate::core::Core;
use crate::raft::View;
use crate::raft::types::Peer;

/// Time-out of one proposal or membership change.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of registrations that are expired in one round.
const EXPIRE_MAX: usize = 100;
/// Maximum number of expired leases that are ended in one round.
const LAPSES_MAX: usize = 100;
/// Maximum number of log entries that a learner may lack to become a voter, or a voter to become the leader.
const LAG_MAX: u64 = 1000;

/// Time for which the leader polls faster after a membership change, because another one is likely to follow.
const HURRY: Duration = Duration::from_secs(1);
/// Factor by which it polls faster.
const HURRY_FACTOR: u32 = 8;

/// Performs the leader's duties whenever this node leads, until the node stops.
pub async fn lead(core: Arc<Core>) {
    let mut leadership = None::<Leadership>;
    let mut handover = Handover::default();
    let mut role = core.cluster.raft.server_metrics();
    let mut hurry_until = Duration::ZERO;
    while !core.stop.is_set() {
        leadership = core.cluster.leading().map(|term| match leadership.take() {
            Some(known) if known.term == term => known,
            _ => Leadership::begin(&core, term),
        });
        if let Some(leadership) = &mut leadership {
            leadership.run_round(&core).await;
            // Use the state with this round's marks, so that a member that has just returned keeps its vote.
            if reshape(&core, &core.now(), &mut handover).await {
                hurry_until = core.env.clock.now() + HURRY;
            }
        } else if core.cluster.leader().is_some_and(|leader| leader != core.me()) {
            handover.succeeded();
        }
        let is_elected = leadership.is_none() && role.borrow_watched().current_leader == Some(core.me().0);
        let (shortest, longest) = (core.limits.work / HURRY_FACTOR, core.limits.work);
        let delay = match is_elected || core.env.clock.now() < hurry_until {
            true => shortest,
            false => until_next_lapse(&core).unwrap_or(longest).clamp(shortest, longest),
        };
        // A new leader starts immediately: leases do not run until its first entry.
        let elected = async {
            if leadership.is_some() || role.changed().await.is_err() {
                std::future::pending().await
            }
        };
        if delay < longest {
            core.env.timeout(delay, elected).await;
        } else {
            core.env.rest_unless(delay, elected).await;
        }
    }
}

/// One term in which this node leads.
struct Leadership {
    term: u64,
    since: Duration,
    /// The latest revision, and when it was first seen.
    newest: (u64, Duration),
    /// Reset in each term: under another leader, a drain may have been cancelled and restarted.
    disowning: Disowning,
}

impl Leadership {
    fn begin(core: &Core, term: u64) -> Self {
        let now = core.env.clock.now();
        Self { term, since: now, newest: (core.now().state.revision, now), disowning: Disowning::default() }
    }

    /// Runs one round: advances log time, marks members up or down, and ends expired registrations, safety pins and leases.
    async fn run_round(&mut self, core: &Core) {
        let (now, view) = (core.env.clock.now(), core.now());
        let revision = view.state.revision;
        if self.newest.0 != revision {
            self.newest = (revision, now);
        }
        // A new leader's clock starts with its first entry, and an idle leader must keep log time advancing.
        let is_idle = now.saturating_sub(self.newest.1) >= core.limits.tick;
        if is_idle || !view.stamped_in(self.term) {
            propose(core, Command::Tick).await;
        }
        mark(core, &view.state, now.saturating_sub(self.since)).await;
        expire(core, &view.state).await;
        lapse(core, &view).await;
        self.disowning.run_round(core, &view.state).await;
    }
}

/// Makes at most one membership change or handover. Returns whether the membership changed.
async fn reshape(core: &Core, view: &View, handover: &mut Handover) -> bool {
    // A draining leader gives up the leadership first, then its vote.
    let leaves = view.state.members.get(&core.me()).is_some_and(|member| member.draining);
    if leaves && handover.run_round(core, view).await {
        return false;
    }
    match membership(core, view).await {
        // Hand over only between membership changes.
        Ok(false) if !leaves => {
            handover.run_round(core, view).await;
            false
        }
        Ok(changed) => changed,
        Err(error) => {
            tracing::debug!(%error, "failed to change the membership; will retry");
            false
        }
    }
}

/// Proposes a command and returns whether it was applied. If not, the next round proposes it again.
pub(crate) async fn propose(core: &Core, command: Command) -> bool {
    match core.env.timeout(PROPOSE_TIMEOUT, core.cluster.propose_here(command)).await {
        Some(Ok(_)) => true,
        Some(Err(e)) => {
            tracing::debug!(error = ?e, "failed to apply a command of the leader; will retry");
            false
        }
        None => false,
    }
}

async fn mark(core: &Core, state: &State, leading: Duration) {
    let Some(silence) = core.cluster.silence() else { return };
    let sign = |m: &Arc<cairn_store::node::Member>| {
        let silent = if m.id == core.me() { Some(Duration::ZERO) } else { silence.get(&m.id).copied().flatten() };
        Sign { node: m.id, up: m.up, silent }
    };
    let signs: Vec<Sign> = state.members.values().map(sign).collect();
    for (node, up) in marks(&signs, leading, core.limits.down_after) {
        if propose(core, Command::Mark { node, up }).await {
            tracing::info!(node = %core.cluster.name_of(node), up, "marked a node up or down");
        }
    }
}

async fn expire(core: &Core, state: &State) {
    let due = state.open.iter().take_while(|(since, _)| since.after(REGISTRATION_TTL) <= state.time);
    let due = due.map(|(_, segment)| *segment).filter(|segment| !state.is_in_use(*segment));
    let due: Vec<_> = due.take(EXPIRE_MAX).collect();
    for segment in due {
        propose(core, Command::Expire { segment }).await;
    }
    for end in state.expired_safety_pins().take(EXPIRE_MAX).collect::<Vec<_>>() {
        propose(core, Command::Safety(end)).await;
    }
}

/// Ends expired leases, so that watchers get an event. Claims do not wait for this.
async fn lapse(core: &Core, view: &View) {
    let Some(term) = core.cluster.leading() else { return };
    let now = view.clock(term, core.env.clock.now());
    let over = view.state.leases.iter().filter(|(_, lease)| !lease.is_live(now)).map(|(segment, _)| *segment);
    for segment in over.take(LAPSES_MAX).collect::<Vec<_>>() {
        if !propose(core, Command::Lapse { segment }).await {
            return;
        }
    }
}

/// Returns the time until the first lease expires, if this node leads. A standby waits for that entry.
fn until_next_lapse(core: &Core) -> Option<Duration> {
    let (term, view) = (core.cluster.leading()?, core.now());
    let now = view.clock(term, core.env.clock.now());
    view.state.leases.values().map(|lease| lease.remaining(now)).min()
}

/// Makes at most one change to Raft's membership: adds or removes a learner, updates an address or changes the
/// voters. Returns whether it made one.
async fn membership(core: &Core, view: &View) -> Result<bool, String> {
    let membership = view.membership.membership();
    let known: std::collections::BTreeMap<u64, Peer> =
        membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
    // A leader that has dropped itself is about to step down, and openraft forbids it any further change.
    if !known.contains_key(&core.me().0) {
        return Ok(false);
    }
    for member in view.state.members.values() {
        let peer = Peer {
            rpc: member.profile.rpc.clone(),
            data: member.profile.data.clone(),
            incarnation: Some(member.incarnation),
        };
        match known.get(&member.id.0) {
            None => {
                tracing::info!(node = %member.profile.name, "adding a member as a learner");
                let added = core.cluster.raft.add_learner(member.id.0, peer, false);
                return within(core, added).await.map(|()| true);
            }
            Some(now) if *now != peer => {
                let change = ChangeMembers::SetNodes([(member.id.0, peer)].into());
                return within(core, core.cluster.raft.change_membership(change, true)).await.map(|()| true);
            }
            Some(_) => {}
        }
    }
    // The leader that starts a joint configuration normally ends it. If it did not, a later leader does.
    if let [_, .., last] = membership.get_joint_config().as_slice() {
        tracing::info!(voters = ?last, "completing a change of voters");
        return within(core, core.cluster.raft.change_membership(last.clone(), true)).await.map(|()| true);
    }
    let voters: BTreeSet<NodeId> = membership.voter_ids().map(NodeId).collect();
    let removed = |id: &u64| view.state.removed.contains_key(&NodeId(*id));
    if let Some(id) = known.keys().find(|id| removed(id) && !voters.contains(&NodeId(**id))) {
        tracing::info!(node = %NodeId(*id), "dropping a removed node from Raft's membership");
        let change = ChangeMembers::RemoveNodes([*id].into());
        return within(core, core.cluster.raft.change_membership(change, true)).await.map(|()| true);
    }
    if let Some(voters) = choose(&electors(core, view), &voters) {
        tracing::info!(?voters, "changing the voters");
        let ids: BTreeSet<u64> = voters.iter().map(|id| id.0).collect();
        return within(core, core.cluster.raft.change_membership(ids, true)).await.map(|()| true);
    }
    Ok(false)
}

fn electors(core: &Core, view: &View) -> Vec<Elector> {
    let long_down = |id| id != core.me() && view.state.is_gone(id, core.limits.repair_after);
    let elector = |m: &Arc<cairn_store::node::Member>| Elector {
        node: m.id,
        zone: m.profile.zone.clone(),
        executor: m.profile.role == Role::Executor,
        ready: m.up && !m.draining && caught_up(core, m.id),
        leads: m.id == core.me(),
        leaving: m.draining || long_down(m.id),
    };
    view.state.members.values().map(elector).collect()
}

/// Whether a member's log is within `LAG_MAX` entries of this leader's.
pub(crate) fn caught_up(core: &Core, id: NodeId) -> bool {
    let metrics = core.cluster.raft_metrics.borrow_watched();
    let last = metrics.last_log_index.unwrap_or(0);
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&id.0).cloned().flatten());
    id == core.me() || matched.is_some_and(|log| last.saturating_sub(log.index()) <= LAG_MAX)
}

async fn within<T, E: std::fmt::Display>(
    core: &Core,
    change: impl Future<Output = Result<T, E>>,
) -> Result<(), String> {
    match core.env.timeout(PROPOSE_TIMEOUT, change).await {
        Some(done) => done.map(drop).map_err(|e| e.to_string()),
        None => Err("the membership change timed out".into()),
    }
}
