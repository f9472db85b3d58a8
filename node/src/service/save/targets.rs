//! The nodes that a save prefers as its targets, because they need only the changes.

use std::collections::BTreeSet;

use cairn_client_protocol::wire::patches::Predecessor;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::id::NodeId;
use cairn_store::meta::State;
use cairn_store::segment::VersionRecord;

use crate::core::Core;

/// Returns the holders of the predecessor, if a version of `size` bytes can take unchanged bytes from it.
///
/// While they are fewer than `replicas`, a patch also prefers the nodes that are catching up, and then the holders of
/// older versions.
pub(super) fn preferred(
    core: &Core,
    state: &State,
    Predecessor { segment, version }: Predecessor,
    (size, is_patch): (u64, bool),
    replicas: u8,
) -> BTreeSet<NodeId> {
    let Some(versions) = state.segments.get(&segment).map(|segment| &segment.versions) else {
        return BTreeSet::new();
    };
    let is_target = |node: &NodeId| *node != core.me() && state.stays(*node);
    let holders = |record: &VersionRecord| record.durable().map(|copy| copy.node).collect::<BTreeSet<_>>();
    let mut newest_first = versions.range(..=version).rev().map(|(_, record)| record);
    let newest = newest_first.next().filter(|record| is_patch || record.size.min(size) > BLOCK_BYTES as u64);
    let mut nodes: BTreeSet<NodeId> =
        newest.into_iter().flat_map(|record| holders(record)).filter(is_target).collect();
    if is_patch {
        let others = core.transfers.catch_ups.nodes(segment).into_iter();
        let mut others = others.chain(newest_first.flat_map(|record| holders(record))).filter(is_target);
        while nodes.len() < usize::from(replicas)
            && let Some(node) = others.next()
        {
            nodes.insert(node);
        }
    }
    nodes
}
