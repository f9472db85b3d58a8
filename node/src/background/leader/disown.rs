//! Releases the segments that draining nodes own, so that other nodes can claim them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_store::id::NodeId;
use cairn_store::meta::{Command, State};
use cairn_store::node::Member;
use futures::StreamExt;

use super::duties::propose;
use crate::core::Core;

/// Maximum number of segments released in one round.
const ENDED_MAX: usize = 1024;
/// Number of releases that are proposed concurrently.
const CONCURRENT_PROPOSALS: usize = 32;

/// The leader's progress in releasing the segments of draining nodes.
#[derive(Debug, Default)]
pub struct Disowning {
    /// Draining nodes that own nothing. A draining node cannot take ownership, so an entry is valid until the
    /// member's record changes: the drain may then have been cancelled and restarted.
    done: BTreeMap<NodeId, Arc<Member>>,
}

impl Disowning {
    /// Runs one round. Call only while this node is the leader.
    pub async fn run_round(&mut self, core: &Core, state: &State) {
        self.done.retain(|node, known| state.members.get(node).is_some_and(|member| Arc::ptr_eq(member, known)));
        let draining = state.members.values().filter(|member| member.draining).map(|member| member.id);
        let left: BTreeSet<NodeId> = draining.filter(|node| !self.done.contains_key(node)).collect();
        if left.is_empty() {
            return;
        }
        // This scans every segment, so it runs on a blocking thread.
        let (known, owners) = (state.clone(), left.clone());
        let found = core.env.blocking(move || {
            let owned = known.segments.values().filter_map(|segment| Some((segment.id, segment.owner?)));
            let mut owned = owned.filter(|(_, owner)| owners.contains(owner)).peekable();
            let nothing = owned.peek().is_none();
            // A leased segment keeps its owner until the lease expires (R5).
            (
                nothing,
                owned.filter(|(segment, _)| known.lease(*segment).is_none()).take(ENDED_MAX).collect::<Vec<_>>(),
            )
        });
        let Ok((nothing, free)) = found.await else { return };
        if nothing {
            self.done.extend(left.iter().filter_map(|node| Some((*node, state.members.get(node)?.clone()))));
        }
        let commands = free.into_iter().map(|(segment, node)| propose(core, Command::Disown { segment, node }));
        futures::stream::iter(commands).buffer_unordered(CONCURRENT_PROPOSALS).collect::<Vec<_>>().await;
    }
}
