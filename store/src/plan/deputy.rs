//! Chooses the node through which an agent saves while its own node is down or sick (R22).

use std::collections::BTreeSet;

use super::place::{Candidate, Wish, place};
use crate::id::NodeId;

/// Returns a standby's node that has room for `size` bytes, if the owner is down, was removed or `is_sick`. The
/// `holders` of the newest version come first.
pub fn deputy(
    candidates: &[Candidate],
    owner: NodeId,
    is_sick: bool,
    standbys: &BTreeSet<NodeId>,
    holders: BTreeSet<NodeId>,
    size: u64,
) -> Option<NodeId> {
    if !is_sick && candidates.iter().any(|candidate| candidate.node == owner && candidate.up) {
        return None;
    }
    let without = candidates
        .iter()
        .map(|candidate| candidate.node)
        .filter(|node| *node == owner || !standbys.contains(node))
        .collect();
    place(candidates, &Wish { count: 1, size, holders, without, ..Wish::default() }).pop()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn deputy_is_a_fit_standby_and_if_possible_a_holder(nodes in any::<[[bool; 4]; 6]>(), is_sick: bool) {
            let [up, roomy, standbys, holders] = [0, 1, 2, 3].map(|fact: usize| -> BTreeSet<NodeId> {
                (0..).zip(nodes).filter(|(_, facts)| facts[fact]).map(|(id, _)| NodeId(id)).collect()
            });
            let candidates = [0, 1, 2, 3, 4, 5].map(NodeId).map(|node| {
                let bytes = if roomy.contains(&node) { 0 } else { 95 };
                let up = up.contains(&node);
                Candidate { node, zone: String::new(), up, draining: false, is_unsteady: false, bytes, capacity: 100 }
            });
            let fit = &(&(&up & &roomy) & &standbys) - &[NodeId(0)].into();
            let chosen = deputy(&candidates, NodeId(0), is_sick, &standbys, holders.clone(), 10);
            prop_assert_eq!(chosen.is_none(), up.contains(&NodeId(0)) && !is_sick || fit.is_empty());
            let best = if fit.is_disjoint(&holders) { fit } else { &fit & &holders };
            prop_assert!(chosen.is_none_or(|node| best.contains(&node)));
        }
    }
}
