//! Routing: orders the targets of a large save in a chain, so that each byte leaves the owner's machine once.

use crate::id::NodeId;

/// A node, as routing sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Site<'a> {
    /// The node's id.
    pub node: NodeId,
    /// The node's zone.
    pub zone: &'a str,
    /// The address of its data port, as `HOST:PORT`.
    pub address: &'a str,
}

impl Site<'_> {
    fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or(self.address, |(host, _)| host)
    }
}

/// The way of the bytes to one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The target.
    pub to: NodeId,
    /// The target that passes the bytes on to it. `None` if the owner sends them.
    pub from: Option<NodeId>,
}

/// Returns one hop for each target, in the order of the chain.
///
/// The chain starts in the owner's zone and enters each other zone once. Targets on the owner's machine stay outside
/// it, because their bytes use no network.
pub fn route(owner: Site<'_>, targets: &[Site<'_>]) -> Vec<Hop> {
    let (local, mut chain): (Vec<&Site<'_>>, _) = targets.iter().partition(|target| target.host() == owner.host());
    chain.sort_by_key(|target| (target.zone != owner.zone, target.zone));
    let senders = std::iter::once(None).chain(chain.iter().map(|target| Some(target.node)));
    let chained = chain.iter().zip(senders).map(|(target, from)| Hop { to: target.node, from });
    local.iter().map(|target| Hop { to: target.node, from: None }).chain(chained).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const ZONES: [&str; 3] = ["a", "b", "c"];
    const ADDRESSES: [&str; 4] = ["[::1]:7421", "[::1]:7424", "[::2]:7421", "host:7421"];

    proptest! {
        #[test]
        fn bytes_leave_the_owners_machine_once_and_enter_each_zone_once(
            places in prop::collection::vec((0..ZONES.len(), 0..ADDRESSES.len()), 0..8)
        ) {
            let owner = Site { node: NodeId(100), zone: "b", address: ADDRESSES[0] };
            let site = |(node, (zone, address)): (u64, &(usize, usize))| {
                Site { node: NodeId(node), zone: ZONES[*zone], address: ADDRESSES[*address] }
            };
            let targets: Vec<_> = (0..).zip(&places).map(site).collect();
            let at = |node: Option<NodeId>| node.map_or(owner, |node| targets[node.0 as usize]);
            let (mut reached, mut entered, mut leaving) = (BTreeSet::new(), BTreeSet::from([owner.zone]), 0);
            for Hop { to, from } in route(owner, &targets) {
                prop_assert!(from.is_none_or(|from| reached.contains(&from)) && reached.insert(to));
                let (sender, target) = (at(from), at(Some(to)));
                if target.address.starts_with("[::1]") {
                    prop_assert_eq!(from, None);
                    continue;
                }
                leaving += usize::from(from.is_none());
                prop_assert!(sender.zone == target.zone || entered.insert(target.zone));
            }
            prop_assert!(reached.len() == targets.len() && leaving <= 1);
        }
    }
}
