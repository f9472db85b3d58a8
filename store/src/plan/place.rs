//! Placement: chooses the nodes that get the copies of a save or a repair.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::node::WITNESS_ZONE;

/// A node, as placement sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node's id.
    pub node: NodeId,
    /// The failure domain: nodes in one zone may fail together.
    pub zone: String,
    /// Whether the node responds to the leader.
    pub up: bool,
    /// Whether the node is draining.
    pub draining: bool,
    /// Whether its recent outages add up to the limit, so that repair would replace its copies at the next one.
    pub is_unsteady: bool,
    /// Total size of its copies, in bytes.
    pub bytes: u64,
    /// Its capacity, in bytes.
    pub capacity: u64,
}

impl Candidate {
    /// Returns whether the node only votes, and so takes not even an empty copy.
    pub(super) fn is_witness(&self) -> bool {
        self.capacity == 0 && self.zone == WITNESS_ZONE
    }
}

/// A placement request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wish {
    /// The saving node, which has its own copy. `None` for a copy that is made later.
    pub owner: Option<NodeId>,
    /// Number of nodes to choose.
    pub count: usize,
    /// Size of one copy, in bytes.
    pub size: u64,
    /// Nodes to exclude, because they have already failed or hold a copy.
    pub without: BTreeSet<NodeId>,
    /// Nodes that were chosen earlier. They count towards their zones.
    pub beside: BTreeSet<NodeId>,
    /// Nodes that have an earlier version, and need only the changes.
    pub holders: BTreeSet<NodeId>,
    /// Whether the `holders` may store the copy as a patch. Each then checks for itself whether it has room.
    pub is_patch: bool,
    /// Seed for drawing the nodes to compare, so that concurrent saves do not all choose the same node.
    pub tie: u64,
}

/// Returns the nodes to use, best first. There are fewer than requested if no more are eligible.
///
/// Each choice considers the zones with the fewest copies so far, including the owner's. It prefers the holders among
/// their nodes. Otherwise it draws two with `tie` and takes the one that would be less full. Always taking the least
/// full node would send all concurrent saves to it, and a new node would get every copy until it had caught up.
/// An unsteady node comes last among the holders, and among the other nodes.
pub fn place(candidates: &[Candidate], wish: &Wish) -> Vec<NodeId> {
    let zone_of = |node: &NodeId| candidates.iter().find(|c| c.node == *node).map(|c| c.zone.as_str());
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in wish.owner.iter().chain(&wish.beside).filter_map(zone_of) {
        *zones.entry(zone).or_default() += 1;
    }
    let mut left: Vec<&Candidate> = candidates.iter().filter(|c| usable(c, wish)).collect();
    left.sort_unstable_by(|a, b| steadier(a, b).then_with(|| drawn(a, b, wish.tie)));
    let mut chosen = Vec::new();
    while chosen.len() < wish.count {
        let in_zone = |c: &Candidate| zones.get(c.zone.as_str()).copied().unwrap_or(0);
        let fewest = left.iter().map(|c| in_zone(c)).min();
        let eligible = || left.iter().copied().filter(|c| Some(in_zone(c)) == fewest);
        let emptier = || eligible().take(2).min_by(|a, b| steadier(a, b).then_with(|| fuller(a, b, wish.size)));
        let Some(best) = eligible().find(|c| wish.holders.contains(&c.node)).or_else(emptier) else { break };
        left.retain(|c| c.node != best.node);
        *zones.entry(&best.zone).or_default() += 1;
        chosen.push(best.node);
    }
    chosen
}

/// Works like [`place`], but uses the `avoided` nodes only to reach `needed` nodes, including those chosen earlier.
pub fn place_avoiding(
    candidates: &[Candidate],
    wish: &Wish,
    avoided: &BTreeSet<NodeId>,
    needed: usize,
) -> Vec<NodeId> {
    let mut chosen = place(candidates, &Wish { without: &wish.without | avoided, ..wish.clone() });
    let beside: BTreeSet<NodeId> = wish.beside.iter().chain(&chosen).copied().collect();
    let count = needed.saturating_sub(beside.len()).min(wish.count - chosen.len());
    chosen.extend(place(candidates, &Wish { count, beside, ..wish.clone() }));
    chosen
}

/// Returns the number of nodes that can take a copy, including those that have already failed.
pub fn able(candidates: &[Candidate], wish: &Wish) -> usize {
    let unrestricted = Wish { without: BTreeSet::new(), beside: BTreeSet::new(), ..wish.clone() };
    candidates.iter().filter(|candidate| usable(candidate, &unrestricted)).count()
}

/// Numbers of nodes that cannot take a copy, by reason. Each node is counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unable {
    /// Nodes that are down.
    pub down: usize,
    /// Nodes that are draining.
    pub draining: usize,
    /// Nodes without enough capacity.
    pub full: usize,
}

/// Counts the nodes other than the owner that cannot take a copy, including those that have already failed.
pub fn unable(candidates: &[Candidate], wish: &Wish) -> Unable {
    let mut unable = Unable::default();
    for candidate in candidates.iter().filter(|candidate| Some(candidate.node) != wish.owner) {
        match candidate {
            candidate if candidate.is_witness() => {}
            Candidate { up: false, .. } => unable.down += 1,
            Candidate { draining: true, .. } => unable.draining += 1,
            candidate if !has_room(candidate, wish) => unable.full += 1,
            _ => {}
        }
    }
    unable
}

fn usable(candidate: &Candidate, wish: &Wish) -> bool {
    candidate.up
        && !candidate.draining
        && !candidate.is_witness()
        && Some(candidate.node) != wish.owner
        && !wish.without.contains(&candidate.node)
        && !wish.beside.contains(&candidate.node)
        && has_room(candidate, wish)
}

fn has_room(candidate: &Candidate, wish: &Wish) -> bool {
    (wish.is_patch && wish.holders.contains(&candidate.node))
        || candidate.bytes.saturating_add(wish.size) <= candidate.capacity
}

fn steadier(a: &Candidate, b: &Candidate) -> Ordering {
    a.is_unsteady.cmp(&b.is_unsteady)
}

/// Compares the fractions of their capacity that both nodes would use, without rounding.
fn fuller(a: &Candidate, b: &Candidate, size: u64) -> Ordering {
    let filled = |c: &Candidate, other: &Candidate| {
        u128::from(c.bytes.saturating_add(size)) * u128::from(other.capacity.max(1))
    };
    filled(a, b).cmp(&filled(b, a))
}

fn drawn(a: &Candidate, b: &Candidate, tie: u64) -> Ordering {
    // A cheap mixer (the finaliser of SplitMix64). Any order works, provided that it differs between saves.
    let mixed = |c: &Candidate| {
        let z = (c.node.0 ^ tie).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb)
    };
    mixed(a).cmp(&mixed(b)).then(a.node.cmp(&b.node))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn candidate(node: u64, zone: &str) -> Candidate {
        Candidate {
            node: NodeId(node),
            zone: zone.into(),
            up: true,
            draining: false,
            is_unsteady: false,
            bytes: 0,
            capacity: 1000,
        }
    }

    fn wish(count: usize) -> Wish {
        Wish { owner: Some(NodeId(1)), count, size: 10, tie: 7, ..Wish::default() }
    }

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn unsteady_node_is_chosen_only_as_a_holder_or_for_its_zone() {
        let unsteady = Candidate { is_unsteady: true, ..candidate(2, "b") };
        let all =
            [unsteady, Candidate { bytes: 900, ..candidate(3, "c") }, Candidate { bytes: 950, ..candidate(4, "c") }];
        for tie in 0..20 {
            let chosen = |count, holders: &[u64]| {
                place(&all, &Wish { tie, holders: nodes(holders).into_iter().collect(), ..wish(count) })
            };
            assert_eq!(chosen(2, &[]), nodes(&[3, 2]));
            assert_eq!(chosen(1, &[2]), nodes(&[2]));
            assert_eq!(chosen(1, &[2, 4]), nodes(&[4]));
        }
    }

    #[test]
    fn holders_of_the_previous_version_are_preferred_unless_that_loses_a_zone() {
        let candidate = |(node, zone): (u64, &str)| Candidate { bytes: node, capacity: 100, ..candidate(node, zone) };
        let nodes = [(1, "a"), (2, "b"), (3, "b"), (4, "b"), (5, "c"), (6, "a")].map(candidate);
        for tie in 0..20 {
            let wish = Wish { holders: [1, 4, 6].map(NodeId).into(), tie, ..wish(2) };
            assert_eq!(place(&nodes, &wish), [4, 5].map(NodeId));
        }
    }

    #[test]
    fn only_a_holder_takes_a_patch_without_room_for_the_whole_version() {
        let all = [2, 3].map(|node| Candidate { bytes: 995, ..candidate(node, "a") });
        let whole = Wish { holders: [NodeId(3)].into(), ..wish(2) };
        assert_eq!(place(&all, &whole), []);
        assert_eq!(place(&all, &Wish { is_patch: true, ..whole }), nodes(&[3]));
    }

    #[test]
    fn ineligible_node_is_counted_once() {
        let down = Candidate { up: false, draining: true, ..candidate(2, "a") };
        let draining = Candidate { draining: true, bytes: 1000, ..candidate(3, "a") };
        let full = Candidate { bytes: 991, ..candidate(4, "b") };
        let all = [Candidate { up: false, ..candidate(1, "a") }, down, draining, full, candidate(5, "b")];
        assert_eq!(unable(&all, &wish(2)), Unable { down: 1, draining: 1, full: 1 }, "the owner is not counted");
        assert_eq!(able(&all, &wish(2)), 1);
    }

    #[test]
    fn spreads_over_zones_first() {
        let all = [candidate(1, "a"), candidate(2, "a"), candidate(3, "a"), candidate(4, "b")];
        assert_eq!(place(&all, &wish(1)), nodes(&[4]));
        assert_eq!(place(&all, &wish(3)).first(), Some(&NodeId(4)));
        let beside = Wish { beside: [NodeId(4)].into(), ..wish(1) };
        assert!([NodeId(2), NodeId(3)].contains(&place(&all, &beside)[0]), "zones a and b now hold one copy each");
    }

    #[test]
    fn balances_bytes_within_a_zone() {
        let mut all = [candidate(1, "a"), candidate(2, "b"), candidate(3, "b")];
        all[1].bytes = 500;
        assert_eq!(place(&all, &wish(1)), nodes(&[3]));
        all[2].bytes = 400;
        all[2].capacity = 500;
        assert_eq!(place(&all, &wish(1)), nodes(&[2]), "a half-full large node before a nearly full small one");
    }

    #[test]
    fn avoids_full_down_and_draining_nodes() {
        let mut all = [candidate(1, "a"), candidate(2, "b"), candidate(3, "c"), candidate(4, "d"), candidate(5, "e")];
        all[1].bytes = 995;
        all[2].up = false;
        all[3].draining = true;
        assert_eq!(place(&all, &wish(3)), nodes(&[5]));
        let failed = Wish { without: [NodeId(5)].into(), ..wish(3) };
        assert_eq!((place(&all, &failed).len(), able(&all, &failed)), (0, 1));
    }

    #[test]
    fn different_seeds_choose_different_nodes_among_equals() {
        let all: Vec<_> = (1..=6).map(|n| candidate(n, "a")).collect();
        let first: BTreeSet<_> = (0..50).map(|tie| place(&all, &Wish { tie, ..wish(1) })).collect();
        assert_eq!(first.len(), 5);
    }

    #[test]
    fn empty_node_does_not_get_every_copy() {
        let mut all: Vec<_> = (1..=10).map(|n| Candidate { bytes: 500, ..candidate(n, &n.to_string()) }).collect();
        all[9].bytes = 0;
        let chosen: Vec<_> = (0..1000).flat_map(|tie| place(&all, &Wish { tie, ..wish(1) })).collect();
        let empty = chosen.iter().filter(|node| node.0 == 10).count();
        // Two of nine are drawn, so the empty node is expected to win 222 of 1000 times, and each other node 97.
        assert!((150..300).contains(&empty), "{empty}");
        assert_eq!(chosen.iter().collect::<BTreeSet<_>>().len(), 9);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn chosen_nodes_are_distinct_eligible_and_not_the_owner(
            zones in prop::collection::vec(0..4u8, 1..12),
            down in any::<u16>(), draining in any::<u16>(), bytes in prop::collection::vec(0..1100u64, 12),
            count in 0..8usize, tie: u64,
        ) {
            let bit = |mask: u16, at: usize| mask >> at & 1 == 1;
            let all: Vec<_> = zones.iter().enumerate().map(|(at, zone)| Candidate {
                up: !bit(down, at), draining: bit(draining, at), bytes: bytes[at],
                ..candidate(at as u64 + 1, &zone.to_string())
            }).collect();
            let wish = Wish { tie, ..wish(count) };
            let chosen = place(&all, &wish);
            let usable = all.iter().filter(|c| c.node != NodeId(1) && c.up && !c.draining && c.bytes + 10 <= 1000).count();
            prop_assert_eq!(chosen.len(), count.min(usable), "as many nodes as are eligible");
            prop_assert_eq!(chosen.iter().collect::<BTreeSet<_>>().len(), chosen.len());
            for node in chosen {
                let c = all.iter().find(|c| c.node == node).unwrap();
                prop_assert!(c.node != NodeId(1) && c.up && !c.draining && c.bytes + 10 <= 1000);
            }
        }
    }
}
