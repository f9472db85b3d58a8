//! Transfers the leadership to a voter that has free space and is not draining. This is needed when the leader is
//! draining, or when its disk is full and it refuses space-consuming commands for the whole cluster (R17).

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::id::NodeId;
use cairn_store::node::Role;
use cairn_store::plan::handover::{Successor, successor};

use super::duties::caught_up;
use crate::core::Core;
use crate::raft::View;

/// Delay after a try. Each try costs the cluster an election.
const RETRY_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(10));
/// Delay after all candidates have been tried. They may all be tried again afterwards.
const EXHAUSTED_DELAY: Duration = Duration::from_secs(600);

/// The voters that have been tried, and the time of the next try.
#[derive(Debug)]
pub struct Handover {
    tried: BTreeSet<NodeId>,
    /// Earliest time of the next try, by the node's clock.
    due: Duration,
    backoff: Backoff,
}

impl Default for Handover {
    fn default() -> Self {
        Self { tried: BTreeSet::new(), due: Duration::ZERO, backoff: RETRY_BACKOFF }
    }
}

impl Handover {
    /// Records that another node is the leader. All candidates become eligible again, but the current delay still
    /// applies.
    pub fn succeeded(&mut self) {
        self.tried.clear();
    }

    /// Hands over the leadership if necessary, and returns whether it did. Call only while this node is the leader.
    ///
    /// A failed handover leads to an ordinary election, because openraft's leader stops sending heartbeats once it
    /// has handed over.
    pub async fn run_round(&mut self, core: &Core, view: &View) -> bool {
        let leaves = view.state.members.get(&core.me()).is_some_and(|member| member.draining);
        if !(core.storage.space.is_low() || leaves) || core.env.clock.now() < self.due {
            return false;
        }
        let voters: BTreeSet<NodeId> =
            view.membership.voter_ids().map(NodeId).filter(|id| *id != core.me()).collect();
        let members = || view.state.members.values().filter(|member| voters.contains(&member.id));
        let ready = |member: &cairn_store::node::Member| member.up && !member.draining && caught_up(core, member.id);
        let room = core.cluster.with_room(members().filter(|member| ready(member)).map(|member| member.id)).await;
        let voter = |member: &std::sync::Arc<cairn_store::node::Member>| Successor {
            node: member.id,
            ready: ready(member),
            executor: member.profile.role == Role::Executor,
            room: room.get(&member.id) == Some(&true),
        };
        let chosen = successor(&members().map(voter).collect::<Vec<_>>(), &self.tried);
        let now = core.env.clock.now();
        let Some(to) = chosen else {
            // A voter without free space may have some soon.
            let exhausted = !self.tried.is_empty();
            self.tried.clear();
            self.due = match leaves {
                // A successor may become a voter at any moment.
                true => now,
                false => now + if exhausted { EXHAUSTED_DELAY } else { self.backoff.next_delay() },
            };
            return false;
        };
        self.tried.insert(to);
        self.due = now + self.backoff.next_delay();
        let why = if leaves { "this node is being drained" } else { "the leader's disk is full" };
        tracing::warn!(to = %core.cluster.name_of(to), why, "handing over the leadership");
        // This fails only if Raft has stopped, and then the node stops too.
        core.cluster.raft.trigger().transfer_leader(to.0).await.is_ok()
    }
}
