//! Ranks the holders from which a copy can be fetched.

use std::ops::Range;

use crate::digest::BLOCK_BYTES;
use crate::id::{CopyId, NodeId};

/// Maximum number of holders that send parts of one version concurrently.
const SHARES_MAX: u64 = 3;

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

/// Divides a version among the best of the `ranked` holders, in whole blocks and parts of at least `part_bytes_min`.
/// Returns nothing if one holder should send it all.
pub fn share(ranked: &[Holder], size: u64, part_bytes_min: u64) -> Vec<(Holder, Range<u64>)> {
    let is_as_good =
        |holder: &&Holder| holder.durable && holder.up && ranked.first().is_some_and(|best| best.near == holder.near);
    let blocks = size / BLOCK_BYTES as u64;
    let most = (blocks / part_bytes_min.div_ceil(BLOCK_BYTES as u64).max(1)).min(SHARES_MAX);
    let count = (ranked.iter().take_while(is_as_good).count() as u64).min(most);
    if count < 2 {
        return Vec::new();
    }
    let start = |part: u64| if part < count { blocks * part / count * BLOCK_BYTES as u64 } else { size };
    ranked.iter().zip(0..count).map(|(holder, part)| (*holder, start(part)..start(part + 1))).collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn holder(node: u64) -> Holder {
        let copy = CopyId(Uuid::from_u128(node.into()));
        Holder { node: NodeId(node), copy, durable: true, up: true, executor: false, near: true }
    }

    #[test]
    fn large_version_is_shared_among_equally_good_holders() {
        const MIB: u64 = 1 << 20;
        let parts = |holders: &[Holder], size| -> Vec<_> {
            share(holders, size, 4 * MIB).into_iter().map(|(holder, part)| (holder.node.0, part)).collect()
        };
        let all = [1, 2, 3, 4].map(holder);
        assert_eq!(parts(&all, 8 * MIB - 1), []);
        assert_eq!(parts(&all, 9 * MIB + 7), [(1, 0..4 * MIB), (2, 4 * MIB..9 * MIB + 7)]);
        assert_eq!(parts(&all, 90 * MIB), [(1, 0..30 * MIB), (2, 30 * MIB..60 * MIB), (3, 60 * MIB..90 * MIB)]);
        let second = holder(2);
        for worse in
            [Holder { near: false, ..second }, Holder { up: false, ..second }, Holder { durable: false, ..second }]
        {
            assert_eq!(parts(&[holder(1), worse], 90 * MIB), []);
        }
    }

    #[test]
    fn holders_are_ranked_by_durability_liveness_zone_and_role() {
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
