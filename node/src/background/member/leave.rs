//! Stops a node that has been removed from the cluster. The other members no longer accept its connections.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::NodeId;

use crate::cluster::links::Port;
use crate::core::Core;
use crate::support::stop::Fault;

/// Time that a removed node keeps running, so that it can reply to a client that requested the removal through it.
const LINGER: Duration = Duration::from_secs(3);
/// Maximum time that a removed node keeps running while it still appears to be a voter. The others may need its vote
/// to remove that vote, and it may never learn that they have. Long enough for several elections.
const VOTE_LINGER: Duration = Duration::from_secs(10);

/// Watches for this node's removal until the node stops.
pub async fn leave(core: Arc<Core>) {
    let mut since = None;
    let mut asked = core.env.clock.now();
    let mut last = core.me();
    while !core.stop.is_set() {
        let now = core.env.clock.now();
        let (removed, votes) = standing(&core);
        // A member that reports the removal has also removed this node's vote.
        let notified = core.cluster.links.was_removed();
        let (removed, votes) = (removed || notified, votes && !notified);
        // A node that was offline during its removal learns of it from any member that it contacts. A follower that
        // the leader has dropped opens no connections, so every node greets another member periodically.
        let pace = if removed { core.limits.work } else { core.limits.tick };
        if !notified && now.saturating_sub(asked) >= pace {
            asked = now;
            last = greet_next(&core, last).await;
        }
        if removed {
            let known = now.saturating_sub(*since.get_or_insert(now));
            if known >= if votes { VOTE_LINGER } else { LINGER } {
                if !votes {
                    mark(&core).await;
                }
                core.stop.fault(if votes { Fault::StillVotes } else { Fault::Removed });
                return;
            }
        }
        core.env.rest(core.limits.work).await;
    }
}

async fn mark(core: &Core) {
    let incarnation = core.cluster.identity.incarnation;
    if let Err(error) = core.env.on_disk(move |disk| disk.mark_removed(incarnation)).await {
        // The node stops anyway, and learns of its removal again after a restart.
        tracing::warn!(%error, "failed to record this node's removal on disk");
    }
}

/// Greets the member after `last`, round robin. [`crate::cluster::links::Links`] records a reply that this node
/// was removed.
async fn greet_next(core: &Core, last: NodeId) -> NodeId {
    let members = core.now().state.members;
    let others = || members.values().filter(|member| member.id != core.me());
    // Skip members that are down, which would only time out, unless no member is up. A state from before this node's
    // join is too old for that, and the node needs the replies of a majority.
    let skips = members.contains_key(&core.me()) && others().any(|member| member.up);
    let ids = || others().filter(|member| member.up || !skips).map(|member| member.id);
    let Some(next) = ids().find(|id| *id > last).or_else(|| ids().next()) else { return last };
    // If the member is unreachable, the next call tries another one.
    let _ = core.cluster.links.dial(next, Port::Rpc, None).await;
    next
}

/// Returns whether this node is removed, and whether it is a voter, according to its applied state.
fn standing(core: &Core) -> (bool, bool) {
    let view = core.cluster.view.borrow();
    let votes = view.membership.voter_ids().map(NodeId).any(|id| id == core.me());
    (view.state.removed.contains_key(&core.me()), votes)
}
