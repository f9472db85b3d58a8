use std::assert_matches;
use std::sync::Arc;

use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::digest::Digest;
use crate::id::RequestId;
use crate::segment::{Epoch, Kind, Registration};
use crate::time::{LogTime, WallTime};

fn site(node: u64, zone: &str) -> Site {
    let zone = zone.into();
    let candidate = Candidate {
        node: NodeId(node),
        zone,
        up: true,
        draining: false,
        is_unsteady: false,
        bytes: 0,
        capacity: 1000,
    };
    Site { candidate, gone: false, tier: None }
}

/// Returns five nodes, each in its own zone.
fn sites() -> Vec<Site> {
    (1..=5).map(|node| site(node, &format!("z{node}"))).collect()
}

fn copy(node: u64) -> Copy {
    Copy { id: CopyId(Uuid::from_u128(100 + u128::from(node))), node: NodeId(node), state: CopyState::Durable }
}

/// Returns a segment that node 1 owns, with one version that has these copies.
fn segment(number: u128, wanted: u8, copies: Vec<Copy>) -> Segment {
    let request = RequestId(Uuid::nil());
    let record = VersionRecord {
        size: 10,
        digest: Digest::of(b""),
        created: WallTime(0),
        epoch: Epoch(1),
        owner: NodeId(1),
        request,
        wanted,
        copies,
        ended: Vec::new(),
        pinned: false,
    };
    Segment {
        id: SegmentId(Uuid::from_u128(number)),
        name: format!("job-{number}").parse().unwrap(),
        kind: Kind::File,
        owner: Some(NodeId(1)),
        epoch: Epoch(1),
        head: Version(1),
        versions: BTreeMap::from([(Version(1), Arc::new(record))]),
        keep: 1,
        labels: BTreeMap::new(),
        registered: Registration { request, at: LogTime(0), epoch: Epoch(1) },
        claimed: None,
        modified: WallTime(0),
        revision: 1,
    }
}

fn rule() -> Rule {
    Rule { most: 10, ..Rule::default() }
}

fn made_on(plan: &Plan) -> Vec<u64> {
    let to = |step: &Step| match step {
        Step::Make { to, .. } => Some(to.0),
        Step::Retire { .. } => None,
    };
    plan.steps.iter().filter_map(to).collect()
}

fn retired_from(plan: &Plan) -> Vec<u64> {
    let from = |step: &Step| match step {
        Step::Make { .. } => None,
        Step::Retire { node, .. } => Some(node.0),
    };
    plan.steps.iter().filter_map(from).collect()
}

#[test]
fn versions_of_a_large_state_go_to_one_node_that_has_room_for_only_one_whole() {
    const SIZE: u64 = 1 << 30;
    let mut sites = sites();
    sites.iter_mut().for_each(|site| site.candidate.capacity = SIZE * 3 / 2);
    let mut state = segment(1, 2, vec![copy(1), copy(2)]);
    let record = Arc::new(VersionRecord { size: SIZE, ..VersionRecord::clone(&state.versions[&Version(1)]) });
    state.versions = (1..=8).map(|version| (Version(version), record.clone())).collect();
    let rule = Rule { has_patches: true, ..rule() };
    let targets = made_on(&plan(&sites, [&state], &rule));
    assert_eq!(targets, [targets[0]; 8]);
    for newest in 3..=5 {
        let copies = vec![copy(1), copy(2), copy(newest)];
        state.versions.insert(Version(9), Arc::new(VersionRecord { copies, ..VersionRecord::clone(&record) }));
        assert_eq!(made_on(&plan(&sites, [&state], &rule)), [newest; 8]);
    }
}

#[test]
fn version_without_holders_is_repaired_on_a_node_that_reaches_global_storage() {
    let tier = TierId(Uuid::from_u128(1));
    let object = |state| {
        let (id, cluster) = (CopyId(Uuid::from_u128(7)), crate::id::ClusterId(Uuid::from_u128(2)));
        crate::archive::Object { id, tier, cluster, published: true, state }
    };
    let of = |version: Version, state| {
        let archive = Archive { objects: [(version, object(state))].into(), ..Archive::default() };
        Rule { archives: [(SegmentId(Uuid::from_u128(1)), Arc::new(archive))].into_iter().collect(), ..rule() }
    };
    let (lost, held) = (segment(1, 1, vec![]), segment(1, 1, vec![copy(2)]));
    let mut sites = sites();
    assert_eq!(
        made_on(&plan(&sites, [&lost], &of(Version(1), CopyState::Durable))),
        Vec::<u64>::new(),
        "no node reaches global storage"
    );
    sites[3].tier = Some(tier);
    assert_eq!(made_on(&plan(&sites, [&lost], &of(Version(1), CopyState::Durable))), [4]);
    // A version that still has a holder can be repaired on any node.
    let anywhere = made_on(&plan(&sites, [&held], &of(Version(1), CopyState::Durable)));
    assert_eq!(anywhere, made_on(&plan(&sites, [&held], &rule())));
    for rule in [of(Version(2), CopyState::Durable), of(Version(1), CopyState::Corrupt)] {
        assert_eq!(plan(&sites, [&lost], &rule).stuck[0].why, Why::NoSource);
    }
    // A history stands in for a lost object.
    let in_history = Rule { histories: [((lost.id, Version(1)), tier)].into(), ..of(Version(1), CopyState::Corrupt) };
    assert_eq!(made_on(&plan(&sites, [&lost], &in_history)), [4]);
    sites[3].tier = Some(TierId(Uuid::nil()));
    for rule in [of(Version(1), CopyState::Durable), in_history] {
        assert_eq!(plan(&sites, [&lost], &rule).stuck[0].why, Why::NoSource);
    }
}

#[test]
fn fully_replicated_version_needs_no_step() {
    let whole = segment(1, 2, vec![copy(1), copy(2), copy(3)]);
    assert_eq!(plan(&sites(), [&whole], &rule()), Plan::default());
}

#[test]
fn briefly_down_node_causes_no_repair() {
    let mut sites = sites();
    let whole = segment(1, 2, vec![copy(1), copy(2), copy(3)]);
    sites[2].candidate.up = false;
    assert_eq!(plan(&sites, [&whole], &rule()), Plan::default());
    sites[2].gone = true;
    let plan = plan(&sites, [&whole], &rule());
    assert!(matches!(made_on(&plan)[..], [4 | 5]), "{plan:?}");
    assert_eq!((plan.lacking, plan.bytes), (1, 10));
}

#[test]
fn repair_prefers_a_node_with_a_missing_copy_and_avoids_one_with_a_corrupt_copy() {
    let poor = |state| segment(1, 2, vec![copy(1), copy(2), Copy { state, ..copy(3) }]);
    let missing = poor(CopyState::Missing);
    assert_eq!(made_on(&plan(&sites(), [&missing], &rule())), [3]);
    let failed = BTreeSet::from([(missing.id, Version(1), NodeId(3))]);
    let elsewhere = plan(&sites(), [&missing], &Rule { failed, ..rule() });
    assert!(matches!(made_on(&elsewhere)[..], [4 | 5]), "{elsewhere:?}");
    let corrupt = poor(CopyState::Corrupt);
    let elsewhere = plan(&sites(), [&corrupt], &rule());
    assert!(matches!(made_on(&elsewhere)[..], [4 | 5]), "{elsewhere:?}");
    assert_eq!(made_on(&plan(&sites()[..3], [&corrupt], &rule())), [3], "there is no other node");
    let mut crowded = sites();
    crowded.iter_mut().filter(|site| site.candidate.node != NodeId(3)).for_each(|s| s.candidate.zone = "a".into());
    assert_eq!(made_on(&plan(&crowded, [&corrupt], &rule())), [3], "it is alone in its zone");
}

#[test]
fn pending_repairs_do_not_block_releases() {
    let lacking: Vec<Segment> = (1..=5).map(|number| segment(number, 2, vec![copy(1)])).collect();
    let too_many = segment(9, 1, vec![copy(1), copy(2), copy(4)]);
    let found = plan(&sites(), lacking.iter().chain([&too_many]), &Rule { most: 2, ..rule() });
    assert_eq!((made_on(&found).len(), retired_from(&found).len()), (2, 1));
}

#[test]
fn least_replicated_versions_come_first_up_to_the_limit() {
    let mut sites = sites();
    (sites[2].gone, sites[2].candidate.up) = (true, false);
    let poor = segment(1, 2, vec![copy(1), copy(2), copy(3)]);
    let poorer = segment(2, 2, vec![copy(2), copy(3)]);
    let poorest_but_busy = segment(3, 4, vec![copy(2)]);
    let too_many = segment(4, 1, vec![copy(1), copy(2), copy(4)]);
    let busy = BTreeSet::from([(poorest_but_busy.id, Version(1))]);
    let all = [&too_many, &poor, &poorest_but_busy, &poorer];
    let found = plan(&sites, all, &Rule { busy: busy.clone(), ..rule() });
    let order: Vec<SegmentId> = found.steps.iter().map(|step| step.case().segment).collect();
    assert_eq!(order, [poorer.id, poor.id, too_many.id]);
    assert_eq!((found.lacking, found.bytes), (3, 10 + 20 + 40), "busy versions are counted");
    let first = plan(&sites, all, &Rule { busy, most: 1, ..rule() });
    assert_eq!(first.steps, [found.steps[0].clone(), found.steps[2].clone()], "one of each kind");
}

#[test]
fn versions_that_cannot_be_repaired_are_reported() {
    let mut sites = sites();
    for site in &mut sites[..2] {
        (site.gone, site.candidate.up) = (true, false);
    }
    let lonely = segment(1, 2, vec![copy(1), copy(2)]);
    let large = segment(2, 4, vec![copy(3), copy(4), copy(5)]);
    let found = plan(&sites, [&lonely, &large], &rule());
    let why: Vec<(SegmentId, Why)> = found.stuck.iter().map(|stuck| (stuck.of.segment, stuck.why)).collect();
    assert_eq!(why, [(lonely.id, Why::NoSource), (large.id, Why::NoTarget)]);
    assert!(found.steps.is_empty());
    assert_eq!((found.lacking, found.bytes), (2, 30 + 20));
    sites[2].candidate.capacity = 5;
    let small = segment(3, 2, vec![copy(4), copy(5)]);
    assert_eq!(plan(&sites, [&small], &rule()).stuck.len(), 1, "no room is left on node 3");
}

#[test]
fn bytes_in_transit_count_against_capacity() {
    let mut sites = sites();
    sites[3].candidate.capacity = 15;
    sites[4].candidate.capacity = 15;
    let all: Vec<Segment> = (1..=3).map(|number| segment(number, 3, vec![copy(1), copy(2), copy(3)])).collect();
    let mut nodes = made_on(&plan(&sites, &all, &rule()));
    nodes.sort_unstable();
    assert_eq!(nodes, [4, 5], "one each, and none is left for the third");
    let arriving = BTreeMap::from([(NodeId(4), 10)]);
    assert_eq!(made_on(&plan(&sites, &all[..1], &Rule { arriving, ..rule() })), [5]);
}

#[test]
fn scarce_space_goes_to_the_least_replicated_version() {
    let mut sites = sites();
    sites.truncate(4);
    sites[3].candidate.capacity = 15;
    let poor = segment(1, 3, vec![copy(1), copy(2), copy(3)]);
    let mut poorer = segment(2, 3, vec![copy(1), copy(2)]);
    // Node 3 failed to take a copy of it, so only node 4 is left.
    let failed = BTreeSet::from([(poorer.id, Version(1), NodeId(3))]);
    let found = plan(&sites, [&poor, &poorer], &Rule { failed: failed.clone(), ..rule() });
    assert_eq!(found.steps.iter().map(|step| step.case().segment).collect::<Vec<_>>(), [poorer.id]);
    assert_eq!(found.stuck.iter().map(|stuck| stuck.of.segment).collect::<Vec<_>>(), [poor.id]);
    // Without the more urgent version, the other one gets the space.
    poorer.versions.clear();
    assert_eq!(made_on(&plan(&sites, [&poor, &poorer], &Rule { failed, ..rule() })), [4]);
}

#[test]
fn unneeded_copies_are_released_only_at_full_replication() {
    let mut sites = sites();
    let lost = Copy { state: CopyState::Missing, ..copy(5) };
    let whole = segment(1, 2, vec![copy(1), copy(2), copy(3), lost]);
    assert_eq!(retired_from(&plan(&sites, [&whole], &rule())), [5]);
    // A draining node's copy is released once it has been replaced.
    sites[2].candidate.draining = true;
    let draining = segment(1, 2, vec![copy(1), copy(2), copy(3)]);
    assert_matches!(made_on(&plan(&sites, [&draining], &rule()))[..], [4 | 5]);
    let moved = segment(1, 2, vec![copy(1), copy(2), copy(3), copy(4)]);
    assert_eq!(retired_from(&plan(&sites, [&moved], &rule())), [3]);
    // A copy on a node that is down cannot be verified.
    sites[3].candidate.up = false;
    assert_eq!(plan(&sites, [&moved], &rule()), Plan::default());
}

#[test]
fn surplus_copy_is_released_from_the_most_crowded_zone_and_never_from_the_owner() {
    let mut sites = sites();
    let many = segment(1, 2, vec![copy(1), copy(2), copy(3), copy(4)]);
    sites[0].candidate.zone = "z3".into();
    assert_eq!(retired_from(&plan(&sites, [&many], &rule())), [3]);
    let failed = BTreeSet::from([(many.id, Version(1), NodeId(3))]);
    assert_eq!(plan(&sites, [&many], &Rule { failed, ..rule() }), Plan::default(), "no immediate retry");
    sites[0].candidate.zone = "z1".into();
    sites[1].candidate.bytes = 500;
    assert_eq!(retired_from(&plan(&sites, [&many], &rule())), [2], "the fullest");
    sites[2].candidate.is_unsteady = true;
    assert_eq!(retired_from(&plan(&sites, [&many], &rule())), [3], "the one that keeps failing");
}

#[test]
fn crowded_version_is_spread_after_repairs_and_leaves_room_for_saves() {
    let mut sites = vec![site(1, "a"), site(2, "a"), site(3, "a"), site(4, "b")];
    let crowded = segment(1, 1, vec![copy(1), copy(2)]);
    let lacking = segment(2, 3, vec![copy(1), copy(2), copy(4)]);
    let found = plan(&sites, [&crowded, &lacking], &rule());
    assert_eq!((made_on(&found), found.lacking), (vec![3, 4], 1));
    assert_eq!(made_on(&plan(&sites, [&crowded, &lacking], &Rule { most: 1, ..rule() })), [3]);
    let failed = BTreeSet::from([(crowded.id, Version(1), NodeId(4))]);
    assert_eq!(plan(&sites, [&crowded], &Rule { failed, ..rule() }), Plan::default(), "no immediate retry");
    sites[3].candidate.bytes = 740;
    let second = segment(3, 1, vec![copy(1), copy(2)]);
    let found = plan(&sites, [&crowded, &second], &rule());
    assert_eq!((made_on(&found), found.stuck), (vec![4], vec![]), "the first copy fills three quarters");
}

#[test]
fn version_that_keeps_failing_moves_behind_less_urgent_ones() {
    let urgent = segment(1, 2, vec![copy(1)]);
    let other = segment(2, 2, vec![copy(1), copy(2)]);
    for (counts, first) in [([2, 0], urgent.id), ([3, 0], other.id), ([3, 3], urgent.id), ([6, 3], other.id)] {
        let failures = [urgent.id, other.id].map(|id| (id, Version(1))).into_iter().zip(counts).collect();
        let found = plan(&sites(), [&urgent, &other], &Rule { failures, most: 1, ..rule() });
        assert_eq!(found.steps[0].case().segment, first, "{counts:?}");
    }
}

/// A small cluster and versions with arbitrary copies.
#[derive(Clone, Debug)]
struct World {
    sites: Vec<Site>,
    segments: Vec<Segment>,
}

fn worlds() -> impl Strategy<Value = World> {
    let site = (0..3u8, prop::bool::weighted(0.8), any::<bool>(), prop::bool::weighted(0.2), 0..40u64);
    let state =
        prop_oneof![6 => Just(CopyState::Durable), 1 => Just(CopyState::Corrupt), 1 => Just(CopyState::Missing)];
    let copies = prop::collection::btree_map(1..=7u64, state, 0..5);
    (prop::collection::vec(site, 7), prop::collection::vec((0..4u8, copies), 1..6)).prop_map(|(sites, versions)| {
        let sites = (1..).zip(sites).map(|(node, (zone, up, gone, draining, bytes))| {
            let mut made = self::site(node, &zone.to_string());
            (made.candidate.up, made.candidate.draining, made.gone) = (up, draining, gone && !up);
            made.candidate.bytes = bytes * 25;
            made
        });
        let made = |(number, (wanted, copies)): (u128, (u8, BTreeMap<u64, CopyState>))| {
            segment(number, wanted, copies.into_iter().map(|(node, state)| Copy { state, ..copy(node) }).collect())
        };
        World { sites: sites.collect(), segments: (1..).zip(versions).map(made).collect() }
    })
}

impl World {
    fn site(&self, node: NodeId) -> &Candidate {
        &self.sites.iter().find(|site| site.candidate.node == node).unwrap().candidate
    }

    fn record(&mut self, of: &Case) -> &mut VersionRecord {
        let segment = self.segments.iter_mut().find(|segment| segment.id == of.segment).unwrap();
        Arc::make_mut(segment.versions.get_mut(&of.version).unwrap())
    }

    /// Executes a step and checks that it is valid.
    fn execute(&mut self, step: &Step, round: u64) {
        let of = *step.case();
        match step {
            Step::Make { to, .. } => {
                let target = self.site(*to).clone();
                assert!(target.up && !target.draining && target.bytes + of.size <= target.capacity, "{target:?}");
                let record = self.record(&of);
                assert!(record.durable().all(|copy| copy.node != *to), "the target already has a copy");
                record.copies.retain(|copy| copy.node != *to);
                let id = CopyId(Uuid::from_u128(u128::from(1000 * round + to.0)));
                record.copies.push(Copy { id, node: *to, state: CopyState::Durable });
            }
            Step::Retire { copy, node, stay, .. } => {
                assert!(stay.iter().all(|(node, _)| self.site(*node).up && !self.site(*node).draining));
                let record = self.record(&of);
                let good = record.durable().filter(|c| c.id != *copy && stay.contains(&(c.node, c.id))).count();
                assert!(good >= record.copies_wanted(), "too few copies would remain");
                assert!(record.copies.iter().any(|c| c.id == *copy && c.node == *node));
                record.copies.retain(|c| c.id != *copy);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn executing_plans_converges_on_all_possible_copies_and_zones_and_no_surplus(world in worlds(), most in 1..4usize) {
        let mut world = world;
        let rule = Rule { most, ..Rule::default() };
        for round in 1.. {
            let found = plan(&world.sites, &world.segments, &rule);
            prop_assert!(found.steps.len() <= 2 * most && found.stuck.len() <= most);
            if found.steps.is_empty() {
                prop_assert!((found.lacking == 0) == found.stuck.is_empty(), "{:?}", found);
                break;
            }
            prop_assert!(round < 200, "the plans do not converge: {:?}", found);
            found.steps.iter().for_each(|step| world.execute(step, round));
        }
        for segment in &world.segments {
            for record in segment.versions.values() {
                let staying = record.durable().filter(|c| world.site(c.node).up && !world.site(c.node).draining);
                let staying = staying.count();
                let down = record.durable().any(|c| !world.site(c.node).up);
                prop_assert!(staying <= record.copies_wanted() || down, "{:?}", record.copies);
                let rest = record.copies.len() > staying && staying >= record.copies_wanted();
                prop_assert!(!rest || down, "an unneeded copy remains: {:?}", record.copies);
                let zones: BTreeSet<&String> = record.durable().map(|c| &world.site(c.node).zone).collect();
                let is_free = |c: &Candidate| c.up && !c.draining && c.bytes < 750 && !zones.contains(&c.zone);
                let is_crowded = staying == record.copies_wanted() && zones.len() < staying && !down;
                prop_assert!(!is_crowded || !world.sites.iter().any(|site| is_free(&site.candidate)), "{:?}", zones);
            }
        }
    }
}
