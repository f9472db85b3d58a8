//! Chooses the successor of a leader whose disk has no space for the cluster's writes.

use std::collections::BTreeSet;

use crate::id::NodeId;

/// Another voter, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    /// The voter's id.
    pub node: NodeId,
    /// Whether the voter is up, not draining, and nearly caught up with the log.
    pub ready: bool,
    /// Whether the voter runs applications. Executors are preferred to storage nodes.
    pub executor: bool,
    /// Whether the voter reports free disk space.
    pub room: bool,
}

/// Returns the best eligible voter that is not in `tried`.
pub fn successor(voters: &[Successor], tried: &BTreeSet<NodeId>) -> Option<NodeId> {
    let fits = |voter: &&Successor| voter.ready && voter.room && !tried.contains(&voter.node);
    voters.iter().filter(fits).min_by_key(|voter| (!voter.executor, voter.node)).map(|voter| voter.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(node: u64) -> Successor {
        Successor { node: NodeId(node), ready: true, executor: true, room: true }
    }

    #[test]
    fn only_a_ready_voter_with_space_is_chosen() {
        let none = BTreeSet::new();
        assert_eq!(successor(&[], &none), None);
        assert_eq!(
            successor(&[Successor { room: false, ..voter(2) }, Successor { ready: false, ..voter(3) }], &none),
            None
        );
        assert_eq!(successor(&[Successor { room: false, ..voter(2) }, voter(3)], &none), Some(NodeId(3)));
        assert_eq!(successor(&[Successor { executor: false, ..voter(2) }, voter(3)], &none), Some(NodeId(3)));
        assert_eq!(successor(&[Successor { executor: false, ..voter(2) }], &none), Some(NodeId(2)));
    }

    #[test]
    fn no_voter_is_tried_twice() {
        let voters = [voter(2), voter(3)];
        assert_eq!(successor(&voters, &BTreeSet::new()), Some(NodeId(2)));
        assert_eq!(successor(&voters, &[NodeId(2)].into()), Some(NodeId(3)));
        assert_eq!(successor(&voters, &[NodeId(2), NodeId(3)].into()), None);
    }
}
