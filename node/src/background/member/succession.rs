//! Starts an election early when the leader has evidently failed.
//!
//! openraft waits for the leader's lease (`raft.election_max`) and then for an election time-out. A voter that misses
//! heartbeats connects to the leader instead. If nothing listens there, it ends the lease immediately. If the machine
//! is silent, it waits for the lease only. If the leader replies, openraft's own time-outs apply.
//!
//! The election starts with a pre-vote, so a majority must have come to the same result. Reads never rely on the
//! leader's lease, and log time stands still without a leader (R4), so an early election is safe.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::NodeId;
use openraft::async_runtime::WatchReceiver;

use crate::cluster::links::{LinkError, Port};
use crate::core::Core;
use crate::raft::message::TransferRequest;
use crate::raft::types::Vote;

/// Number of heartbeat intervals without a message after which a voter checks the leader.
const MISSED_HEARTBEATS: u32 = 3;

/// The leader that a voter follows.
#[derive(Clone, Copy, PartialEq)]
struct Following {
    leader: NodeId,
    vote: Vote,
    /// The time of the leader's last message.
    heard: Duration,
    /// Number of voters that stand for election before this one.
    rank: u32,
}

/// Watches the leader until the node stops. `lease` is the time for which voters stay loyal to a silent leader.
pub async fn watch_leader(core: Arc<Core>, heartbeat: Duration, lease: Duration) {
    let (clock, silence_max) = (&core.env.clock, heartbeat * MISSED_HEARTBEATS);
    while !core.stop.is_set() {
        let delay = match following(&core) {
            Some(known) if clock.now() < known.heard + silence_max => {
                (known.heard + silence_max).saturating_sub(clock.now())
            }
            Some(known) if has_failed(&core, known, lease).await => {
                // The others need a moment to come to the same result, and must not stand at the same time.
                clock.sleep(heartbeat / 2 + heartbeat * known.rank).await;
                if following(&core) == Some(known) {
                    tracing::info!(leader = %core.cluster.name_of(known.leader), "the leader has failed; starting an election");
                    // This fails only if Raft has stopped, and then the node stops too.
                    let _ = core.cluster.raft.trigger().elect(true).await;
                }
                silence_max
            }
            _ => silence_max,
        };
        clock.sleep(delay).await;
    }
}

/// Returns `None` unless this node is a voter that has received a message from another leader.
fn following(core: &Core) -> Option<Following> {
    let metrics = core.cluster.raft_metrics.borrow_watched();
    let leader = metrics.current_leader.filter(|leader| *leader != core.me().0)?;
    let mut others = metrics.membership_config.voter_ids().filter(|voter| *voter != leader);
    let rank = u32::try_from(others.position(|voter| voter == core.me().0)?).ok()?;
    Some(Following { leader: NodeId(leader), vote: metrics.vote, heard: core.cluster.leader_heard()?, rank })
}

/// Returns whether the leader has failed. If so, its lease has ended on this node.
async fn has_failed(core: &Core, known: Following, lease: Duration) -> bool {
    let left = || (known.heard + lease).saturating_sub(core.env.clock.now());
    let limit = left().max(lease / MISSED_HEARTBEATS);
    match core.env.timeout(limit, core.cluster.links.dial(known.leader, Port::Rpc, None)).await {
        Some(Err(LinkError::Io(_, error))) if error.kind() == ErrorKind::ConnectionRefused => {
            // A transfer to any other node only ends the lease.
            let transfer = TransferRequest { vote: known.vote, to: known.leader.0, last_log_id: None };
            following(core) == Some(known) && core.cluster.raft.handle_transfer_leader(transfer.into()).await.is_ok()
        }
        None | Some(Err(LinkError::Io(..) | LinkError::Timeout(_))) => {
            core.env.clock.sleep(left()).await;
            true
        }
        Some(_) => false,
    }
}
