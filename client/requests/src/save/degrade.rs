//! Saving while a node is down, through an owner before release 0.4.0. Later owners lower the replicas themselves.
//!
//! The save is first tried as requested. If it fails because too few other nodes are up, the same content is saved
//! with one copy on another node. Its request id is derived from the first, so a retry finds the same result.
//! `replicas` is unchanged, so the cluster creates the missing copies later. [`lost_nodes`] makes the decision
//! without IO.

use std::collections::BTreeSet;

use cairn_client_protocol::api::{Code, NodeInfo, NodeState, Outcome, Saved};
use cairn_client_protocol::fault::Fault;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::node::NodeName;

use super::job::SaveJob;
use crate::connection::Client;

impl Client {
    /// Repeats a save with `Ack::One` if it has failed because a node is down. The second save gets the client's full
    /// time-out again. Returns the final result, and the nodes that were down if that is the second save's.
    pub(super) async fn degrade(
        &self,
        job: &mut SaveJob,
        first: Result<Saved, Fault>,
    ) -> (Result<Saved, Fault>, Option<Vec<NodeName>>) {
        let refusal = match &first {
            Err(Fault::Request(refusal)) if refusal.outcome == Outcome::None => refusal,
            // The owner has lowered the replicas itself.
            Ok(saved) if job.is_weakened(saved) => return (first, Some(Vec::new())),
            _ => return (first, None),
        };
        let need = if refusal.code == Code::Durability { job.needed() } else { 0 };
        let down = self.down_for(need, job.size()).await;
        if !down.is_empty() {
            job.weaken();
            return (job.run(self).await, Some(down));
        }
        if !job.repeats() || !matches!(refusal.code, Code::Durability | Code::Conflict) {
            return (first, None);
        }
        // An earlier save with this id may have succeeded in degraded mode.
        job.weaken();
        job.only_ask(refusal.clone().into());
        match job.run(self).await {
            Err(fault) if !fault.retryable() => (first, None),
            earlier => (earlier, Some(Vec::new())),
        }
    }

    /// Returns the down nodes that caused a save to lack copies. `need` is the number of other nodes that had to hold
    /// a copy of `size` bytes.
    pub async fn down_for(&self, need: usize, size: u64) -> Vec<NodeName> {
        if need < 2 {
            return Vec::new();
        }
        let (Ok(hello), Ok(members)) = (self.hello().await, self.nodes().await) else { return Vec::new() };
        let lost = |silent: &BTreeSet<NodeName>| lost_nodes(&hello.node, need, size, &members, silent);
        let down = lost(&BTreeSet::new());
        if !down.is_empty() {
            return down;
        }
        // The leader takes a few seconds to mark a node as down. Until then, ask which peers are unreachable.
        let peers = self.peers().await.unwrap_or_default();
        lost(&peers.into_iter().filter(|peer| peer.round_trip.is_none()).map(|peer| peer.node).collect())
    }
}

/// Returns the nodes that are down or in `silent`, provided that their absence explains the failed save and another
/// node can still take a copy. Otherwise returns an empty list.
///
/// `need` is the number of nodes besides `owner` that must hold a copy of `size` bytes.
fn lost_nodes(
    owner: &NodeName,
    need: usize,
    size: u64,
    members: &[NodeInfo],
    silent: &BTreeSet<NodeName>,
) -> Vec<NodeName> {
    let fits = |member: &NodeInfo, bytes: u64| member.bytes.saturating_add(bytes) <= member.capacity;
    // A holder of the previous version needs room only for a patch.
    let least = size.min(BLOCK_BYTES as u64);
    let usable = members
        .iter()
        .filter(|member| member.name != *owner && member.state != NodeState::Draining && fits(member, least));
    let is_lost = |member: &&NodeInfo| member.state == NodeState::Down || silent.contains(&member.name);
    let (lost, live): (Vec<_>, Vec<_>) = usable.partition(is_lost);
    let certain = live.iter().filter(|member| fits(member, size)).count();
    let is_reason = !live.is_empty() && certain < need && live.len() + lost.len() >= need;
    if is_reason { lost.into_iter().map(|member| member.name.clone()).collect() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use cairn_store::id::NodeId;
    use cairn_store::node::Role;

    use super::*;

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    /// Returns members n1, n2 … in these states, each with a capacity of 100 bytes.
    fn members(states: &[NodeState]) -> Vec<NodeInfo> {
        let member = |(at, state): (usize, &NodeState)| NodeInfo {
            id: NodeId(at as u64 + 1),
            name: name(&format!("n{}", at + 1)),
            role: Role::Executor,
            zone: String::new(),
            state: *state,
            voter: true,
            leader: at == 0,
            endpoint: String::new(),
            data_endpoint: String::new(),
            copies: 0,
            bytes: 0,
            capacity: 100,
            last_seen_ms: None,
        };
        states.iter().enumerate().map(member).collect()
    }

    #[test]
    fn only_the_loss_of_a_node_is_a_reason_to_save_fewer_copies() {
        use NodeState::{Down, Draining, Up};
        let cases: [(&[NodeState], usize, &[&str]); 9] = [
            (&[Up, Up, Down], 2, &["n3"]),
            (&[Up, Up, Down, Down], 3, &["n3", "n4"]),
            // Too few members, with or without the one that is down.
            (&[Up, Up], 2, &[]),
            (&[Up, Up, Down], 3, &[]),
            (&[Up, Up, Draining], 2, &[]),
            // Enough nodes are up, so the save failed for another reason, such as a full disk.
            (&[Up, Up, Up], 2, &[]),
            (&[Up, Up, Up, Down], 2, &[]),
            // No other node could hold the copy.
            (&[Up, Down, Down], 2, &[]),
            (&[Up, Down], 1, &[]),
        ];
        for (states, need, expected) in cases {
            let found = lost_nodes(&name("n1"), need, 10, &members(states), &BTreeSet::new());
            assert_eq!(found, expected.iter().copied().map(name).collect::<Vec<_>>(), "{states:?}, {need} needed");
        }
    }

    #[test]
    fn unreachable_node_counts_as_down_and_full_node_is_ignored() {
        let mut members = members(&[NodeState::Up; 3]);
        let silent = BTreeSet::from([name("n3")]);
        assert_eq!(lost_nodes(&name("n1"), 2, 10, &members, &silent), [name("n3")]);
        members[1].bytes = 91;
        assert_eq!(lost_nodes(&name("n1"), 2, 10, &members, &silent), []);
        members.iter_mut().for_each(|member| member.capacity = 1 << 30);
        assert_eq!(lost_nodes(&name("n1"), 2, 1 << 30, &members, &silent), [name("n3")], "a patch would fit");
    }
}
