//! Ranks the holders from which a copy can be fetched.

use crate::id::{CopyId, NodeId};

/// A holder, as a loader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The holder's id.
    pub node: NodeId,
    /// The holder's copy.
    pub copy: CopyId,
    /// Whether the copy is recorded as durable.
    pub durable: bool,
    /// Whether the node responds to the leader.
    pub up: bool,
    /// Whether the node runs applications, which makes it busier.
    pub executor: bool,
    /// Whether the node is in the loader's zone.
    pub near: bool,
}

/// Returns the copies to try, best first: durable before lost, up before down, the same zone before others, storage
/// nodes before executors. `tie` breaks ties. No copy is left out, not even a lost one: a node that is marked down
/// may still reply, and all received bytes are verified.
pub fn rank(holders: &[Holder], tie: u64) -> Vec<Holder> {
    let mut ranked = holders.to_vec();
    let drawn = |node: NodeId| (node.0 ^ tie).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ranked.sort_by_key(|h| (!h.durable, !h.up, !h.near, h.executor, drawn(h.node), h.node));
    ranked
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn holders_are_ranked_by_durability_liveness_zone_and_role() {
        let holder = |node: u64| Holder {
            node: NodeId(node),
            copy: CopyId(Uuid::from_u128(node.into())),
            durable: true,
            up: true,
            executor: false,
            near: true,
        };
        let holders = [
            Holder { durable: false, ..holder(1) },
            Holder { up: false, ..holder(2) },
            Holder { near: false, ..holder(3) },
            Holder { executor: true, ..holder(4) },
            holder(5),
        ];
        let order: Vec<u64> = rank(&holders, 3).iter().map(|h| h.node.0).collect();
        assert_eq!(order, [5, 4, 3, 2, 1]);
    }
}
