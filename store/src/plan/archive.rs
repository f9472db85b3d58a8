//! Decides which versions await upload to global storage, and which member uploads each.
//!
//! Each member plans on its own, from the state that it has applied, and uploads its share. Two members with
//! different states may upload the same version. The second object is then rejected, and deleted like any orphaned
//! copy.

pub mod history;
pub mod lag;

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use imbl::OrdMap;

use crate::archive::history::{Cursor, Layout};
use crate::archive::{Archive, Object, Policy, Upload};
use crate::id::{ClusterId, NodeId, SegmentId, TierId};
use crate::segment::{CopyState, Segment, Version, VersionRecord};
use crate::time::{LogTime, WallTime};

/// A member that can reach global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Site {
    /// The member's id.
    pub node: NodeId,
    /// Whether the member responds to the leader.
    pub up: bool,
    /// Whether the member runs applications, which makes it busier.
    pub executor: bool,
    /// Whether the member is draining. A draining member fetches no copies.
    pub draining: bool,
    /// Unused capacity, in bytes.
    pub free: u64,
}

/// The inputs of a plan other than members and segments.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's global storage. `None` while no member reaches one.
    pub tier: Option<TierId>,
    /// The default policy, for segments without their own.
    pub policy: Policy,
    /// The form of the uploads.
    pub layout: Layout,
    /// The progress of the histories.
    pub cursors: OrdMap<SegmentId, Cursor>,
    /// The member to plan for. `None` computes only the totals.
    pub me: Option<NodeId>,
    /// Maximum number of steps in a plan.
    pub most: usize,
    /// Versions that this node is already uploading, or whose upload failed recently.
    pub busy: BTreeSet<(SegmentId, Version)>,
    /// Busy versions whose upload keeps failing.
    pub failing: BTreeSet<(SegmentId, Version)>,
    /// Segments whose next upload has to wait.
    pub paused: BTreeSet<SegmentId>,
    /// The members that are down, with or without global storage.
    pub down: BTreeSet<NodeId>,
    /// The recorded uploads, including expired ones.
    pub uploads: OrdMap<SegmentId, Upload>,
    /// The current log time.
    pub time: LogTime,
}

/// A version to upload. Steps sort oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// Time of the commit.
    pub created: WallTime,
    /// The segment.
    pub segment: SegmentId,
    /// The version.
    pub version: Version,
    /// Size in bytes.
    pub size: u64,
}

/// The pending uploads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The uploads of whole objects that are assigned to [`Rule::me`], oldest first.
    pub steps: Vec<Step>,
    /// Number of pending versions, across all members.
    pub waiting: u64,
    /// Their total size, in bytes.
    pub bytes: u64,
    /// Commit time of the oldest pending version.
    pub oldest: Option<WallTime>,
}

/// Plans the uploads for these members and segments. Each segment comes with its archive.
pub fn plan<'a>(
    sites: &[Site],
    segments: impl IntoIterator<Item = (&'a Segment, Option<&'a Archive>)>,
    rule: &Rule,
) -> Plan {
    let sites: BTreeMap<NodeId, Site> = sites.iter().map(|site| (site.node, *site)).collect();
    // The newest step is on top.
    let mut steps: BinaryHeap<Step> = BinaryHeap::new();
    let mut plan = Plan::default();
    for (segment, archive) in segments {
        let first = archive.and_then(|archive| first_in_new_storage(&sites, segment, archive, rule));
        for (version, record) in &segment.versions {
            if !waits(segment, *version, archive, rule) {
                continue;
            }
            plan.waiting += 1;
            plan.bytes = plan.bytes.saturating_add(record.size);
            plan.oldest = Some(plan.oldest.map_or(record.created, |oldest| oldest.min(record.created)));
            if !lacks_object(segment, *version, archive, rule) {
                continue;
            }
            // If the object is already uploaded, the member needs no copy.
            let put =
                archive.and_then(|archive| archive.objects.get(version)).is_some_and(|object| is_put(object, rule));
            let mine = rule.me.is_some() && uploader(&sites, segment.id, record, put, rule) == rule.me;
            let is_due = !rule.paused.contains(&segment.id) && first.is_none_or(|first| first == *version);
            if mine && is_due && !rule.busy.contains(&(segment.id, *version)) {
                let (created, size) = (record.created, record.size);
                steps.push(Step { created, segment: segment.id, version: *version, size });
                if steps.len() > rule.most {
                    steps.pop();
                }
            }
        }
    }
    Plan { steps: steps.into_sorted_vec(), ..plan }
}

/// Returns the newest version that can be uploaded, if the segment has objects only in former storage. That version
/// goes first, because the older ones may take hours.
fn first_in_new_storage(
    sites: &BTreeMap<NodeId, Site>,
    segment: &Segment,
    archive: &Archive,
    rule: &Rule,
) -> Option<Version> {
    if objects_in_former_storage(archive, rule) == 0 || archive.objects.values().any(|object| is_put(object, rule)) {
        return None;
    }
    let newest = segment.versions.iter().rev().find(|(version, record)| {
        lacks_object(segment, **version, Some(archive), rule)
            && !rule.failing.contains(&(segment.id, **version))
            && uploader(sites, segment.id, record, false, rule).is_some()
    });
    newest.map(|(version, _)| *version)
}

/// Returns whether a version awaits upload to global storage.
pub fn waits(segment: &Segment, version: Version, archive: Option<&Archive>, rule: &Rule) -> bool {
    lacks_object(segment, version, archive, rule)
        || (version == segment.head && history::is_behind(segment, archive, rule))
}

fn lacks_object(segment: &Segment, version: Version, archive: Option<&Archive>, rule: &Rule) -> bool {
    let object = archive.and_then(|archive| archive.objects.get(&version));
    let policy = archive.and_then(|archive| archive.policy).unwrap_or(rule.policy);
    if object.is_some_and(|object| is_whole(object, rule)) {
        return false;
    }
    let is_selected = policy.wants(version, segment.head)
        || (version == segment.head && has_missed_upload(segment, policy, archive, rule));
    // Regardless of the policy, an uploaded object gets its manifest, and is replaced if it or its storage is lost.
    object.is_some_and(|object| object.cluster == rule.cluster) || (rule.layout.has_objects() && is_selected)
}

/// Returns whether the last version that `every:K` selected was removed, and neither it nor a later one is archived.
fn has_missed_upload(segment: &Segment, policy: Policy, archive: Option<&Archive>, rule: &Rule) -> bool {
    let Policy::Every(nth @ 1..) = policy else { return false };
    let selected = Version(segment.head.0 - segment.head.0 % u64::from(nth));
    let mut since = archive.into_iter().flat_map(|archive| archive.objects.range(selected..));
    selected != Version::NONE
        && !segment.versions.contains_key(&selected)
        && !since.any(|(_, object)| is_whole(object, rule))
}

/// Counts a segment's objects in storage that the cluster no longer uses. A cluster without any storage has given them
/// up on purpose if the default policy or the segment's is [`Policy::Never`].
pub fn objects_in_former_storage(archive: &Archive, rule: &Rule) -> usize {
    match rule.tier {
        Some(tier) => archive.objects.values().filter(|it| it.cluster == rule.cluster && it.tier != tier).count(),
        None if rule.policy == Policy::Never || archive.policy == Some(Policy::Never) => 0,
        None => archive.objects.len(),
    }
}

/// Returns whether an object is durable, belongs to this cluster and is in the cluster's current storage.
fn is_put(object: &Object, rule: &Rule) -> bool {
    let Object { tier, cluster, state, .. } = object;
    *state == CopyState::Durable && *cluster == rule.cluster && rule.tier.is_none_or(|expected| *tier == expected)
}

/// Returns whether an object satisfies [`is_put`] and its manifest is published.
fn is_whole(object: &Object, rule: &Rule) -> bool {
    object.published && is_put(object, rule)
}

/// Chooses the member that uploads a version. It prefers holders of a durable copy, and among them storage-only
/// nodes. Ties are broken differently for each segment. If no holder reaches global storage, any member that does is
/// chosen. Unless the object is already uploaded, that member must first fetch a copy, so it must not be draining, and
/// should have room.
///
/// A member keeps an upload that it has recorded. If the record expires, the next member in that order takes over.
fn uploader(
    sites: &BTreeMap<NodeId, Site>,
    segment: SegmentId,
    record: &VersionRecord,
    put: bool,
    rule: &Rule,
) -> Option<NodeId> {
    let [.., a, b, c, d, e, f, g, h] = segment.0.into_bytes();
    let tie = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    let drawn = |node: NodeId| (node.0 ^ tie).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let recorded = match rule.uploads.get(&segment) {
        Some(Upload::Running { node, until, .. }) => sites.get(node).map(|site| (site, *until > rule.time)),
        Some(Upload::Resting { .. }) | None => None,
    };
    let order = |site: &Site| (site.executor, drawn(site.node), site.node);
    let rank = |site: &Site| match recorded {
        Some((current, true)) => (site.node != current.node, order(site)),
        Some((failed, false)) => (order(site) <= order(failed), order(site)),
        None => (false, order(site)),
    };
    let holders = record.durable().filter_map(|copy| sites.get(&copy.node)).filter(|site| site.up);
    let is_there = record.durable().any(|copy| !rule.down.contains(&copy.node));
    let others = sites.values().filter(|site| site.up && (put || (is_there && !site.draining)));
    let holder = holders.min_by_key(|site| rank(site));
    holder.or_else(|| others.min_by_key(|site| (!put && site.free < record.size, rank(site)))).map(|site| site.node)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::digest::Digest;
    use crate::id::{CopyId, RequestId};
    use crate::segment::{Copy, Epoch, Kind, Registration};

    const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
    const TIER: TierId = TierId(Uuid::from_u128(2));

    fn rule() -> Rule {
        let (policy, busy) = (Policy::Background, BTreeSet::new());
        Rule {
            layout: Layout::Plain,
            cursors: OrdMap::new(),
            cluster: CLUSTER,
            tier: Some(TIER),
            policy,
            me: None,
            most: 10,
            busy,
            failing: BTreeSet::new(),
            paused: BTreeSet::new(),
            down: BTreeSet::new(),
            uploads: OrdMap::new(),
            time: LogTime(10),
        }
    }

    /// Returns a segment with versions 1 to `head`, ten bytes each, on `holders`. Higher versions were committed
    /// later.
    fn segment(id: u128, head: u64, holders: &[u64]) -> Segment {
        let copy = |node: &u64| Copy {
            id: CopyId(Uuid::from_u128((*node).into())),
            node: NodeId(*node),
            state: CopyState::Durable,
        };
        let record = |version: u64| VersionRecord {
            size: 10,
            digest: Digest::of(b"x"),
            created: WallTime(100 * version),
            epoch: Epoch(1),
            owner: NodeId(1),
            request: RequestId(Uuid::nil()),
            wanted: 1,
            copies: holders.iter().map(copy).collect(),
            ended: Vec::new(),
            pinned: false,
        };
        Segment {
            id: SegmentId(Uuid::from_u128(id)),
            name: format!("s{id}").parse().unwrap(),
            kind: Kind::File,
            owner: Some(NodeId(1)),
            epoch: Epoch(1),
            head: Version(head),
            versions: (1..=head).map(|version| (Version(version), Arc::new(record(version)))).collect(),
            keep: 9,
            labels: BTreeMap::new(),
            registered: Registration { request: RequestId(Uuid::nil()), at: LogTime(0), epoch: Epoch(1) },
            claimed: None,
            modified: WallTime(0),
            revision: 1,
        }
    }

    fn object() -> Object {
        let id = CopyId(Uuid::from_u128(9));
        Object { id, tier: TIER, cluster: CLUSTER, published: true, state: CopyState::Durable }
    }

    fn site(node: u64, executor: bool) -> Site {
        Site { node: NodeId(node), up: true, executor, draining: false, free: 10 }
    }

    #[test]
    fn version_is_pending_until_the_cluster_has_published_a_durable_object() {
        let segment = segment(1, 2, &[1]);
        let archive = |policy, object: Option<Object>| Archive {
            policy,
            objects: object.map(|o| (Version(2), o)).into_iter().collect(),
            ..Archive::default()
        };
        let cases = [
            (None, None, true),
            (Some(Policy::Never), None, false),
            (Some(Policy::Never), Some(Object { published: false, ..object() }), true),
            (None, Some(object()), false),
            (None, Some(Object { published: false, ..object() }), true),
            (None, Some(Object { state: CopyState::Corrupt, ..object() }), true),
            (Some(Policy::Never), Some(Object { state: CopyState::Missing, ..object() }), true),
            (None, Some(Object { tier: TierId(Uuid::nil()), ..object() }), true),
            (Some(Policy::Never), Some(Object { tier: TierId(Uuid::nil()), ..object() }), true),
            (None, Some(Object { cluster: ClusterId(Uuid::nil()), ..object() }), true),
            (Some(Policy::Never), Some(Object { cluster: ClusterId(Uuid::nil()), ..object() }), false),
        ];
        for (policy, object, expected) in cases {
            let archive = archive(policy, object);
            assert_eq!(waits(&segment, Version(2), Some(&archive), &rule()), expected, "{archive:?}");
        }
        assert!(!waits(&segment, Version(1), None, &rule()), "the version is superseded");
        let nowhere = Rule { tier: None, ..rule() };
        let elsewhere = archive(None, Some(Object { tier: TierId(Uuid::nil()), ..object() }));
        assert!(!waits(&segment, Version(2), Some(&elsewhere), &nowhere), "no current storage is known");
    }

    #[test]
    fn lag_counts_from_the_first_save_that_is_not_archived_even_if_it_was_removed() {
        let lag = |kept: &[u64], archived: &[u64]| {
            let mut segment = segment(1, 7, &[1]);
            segment.versions.retain(|version, _| kept.contains(&version.0));
            let objects = archived.iter().map(|version| (Version(*version), object())).collect();
            let archive = Archive { objects, ..Archive::default() };
            let rule = Rule { time: LogTime(950), ..rule() };
            lag::unarchived_for(&segment, Some(&archive), &rule, WallTime(1000)).as_millis()
        };
        assert_eq!(lag(&[6, 7], &[7]), 0);
        assert_eq!(lag(&[2, 3, 7], &[2]), 700);
        assert_eq!(lag(&[2, 6, 7], &[2]), 800, "version 3 is no older than version 2");
        assert_eq!(lag(&[1, 7], &[]), 900);
        assert_eq!(lag(&[6, 7], &[]), 950, "version 1 is no older than the name");
    }

    #[test]
    fn new_storage_receives_the_newest_version_first() {
        let segment = segment(1, 3, &[1]);
        let former = Object { tier: TierId(Uuid::nil()), ..object() };
        let planned = |objects: [Object; 3], rule: Rule| {
            let archive = Archive { objects: (1..).map(Version).zip(objects).collect(), ..Archive::default() };
            let plan = plan(&[site(1, true)], [(&segment, Some(&archive))], &Rule { me: Some(NodeId(1)), ..rule });
            plan.steps.iter().map(|step| step.version.0).collect::<Vec<_>>()
        };
        assert_eq!(planned([former; 3], rule()), [3]);
        assert_eq!(planned([former; 3], Rule { failing: [(segment.id, Version(3))].into(), ..rule() }), [2]);
        assert_eq!(planned([former, former, object()], rule()), [1, 2]);
    }

    #[test]
    fn each_version_is_assigned_to_one_member_oldest_first() {
        let always = Archive { policy: Some(Policy::Always), ..Archive::default() };
        let (first, second) = (segment(1, 3, &[1, 2, 4]), segment(2, 1, &[1, 2]));
        let segments = || [(&first, Some(&always)), (&second, None)];
        let sites = [site(1, true), site(2, true), site(3, false), site(4, false)];
        let of = |me: u64, rule: Rule| plan(&sites, segments(), &Rule { me: Some(NodeId(me)), ..rule });
        let numbers = |plan: &Plan| {
            plan.steps.iter().map(|step| (step.segment.0.as_u128(), step.version.0)).collect::<Vec<_>>()
        };
        // A storage-only node is preferred if it has a copy.
        assert_eq!(numbers(&of(4, rule())), [(1, 1), (1, 2), (1, 3)]);
        assert_eq!(numbers(&of(3, rule())), []);
        let both = [numbers(&of(1, rule())), numbers(&of(2, rule()))].concat();
        assert_eq!(both, [(2, 1)], "one of the two");
        assert_eq!(numbers(&of(4, Rule { most: 2, ..rule() })), [(1, 1), (1, 2)]);
        assert_eq!(numbers(&of(4, Rule { paused: [first.id].into(), ..rule() })), []);
        assert_eq!(numbers(&of(4, Rule { busy: [(first.id, Version(1))].into(), ..rule() })), [(1, 2), (1, 3)]);
        let totals = plan(&sites, segments(), &rule());
        assert_eq!(totals, Plan { steps: Vec::new(), waiting: 4, bytes: 40, oldest: Some(WallTime(100)) });
        // Another member takes over from one that is down.
        let down = [Site { up: false, ..site(4, false) }, site(2, true)];
        let of = |me: u64| plan(&down, segments(), &Rule { me: Some(NodeId(me)), ..rule() });
        assert_eq!((numbers(&of(4)), of(2).steps.len()), (vec![], 4));
        // If no holder reaches global storage, another member uploads. A version without copies cannot be uploaded.
        let non_holder = plan(&[site(3, false)], segments(), &Rule { me: Some(NodeId(3)), ..rule() });
        assert_eq!(numbers(&non_holder), [(1, 1), (2, 1), (1, 2), (1, 3)]);
        let unreachable = Rule { me: Some(NodeId(3)), down: [1, 2].map(NodeId).into(), ..rule() };
        assert_eq!(numbers(&plan(&[site(3, false)], segments(), &unreachable)), [(1, 1), (1, 2), (1, 3)]);
        // A draining node does not fetch a copy.
        let leaving = [Site { draining: true, ..site(3, false) }];
        assert_eq!(numbers(&plan(&leaving, segments(), &Rule { me: Some(NodeId(3)), ..rule() })), []);
        let lost = segment(3, 1, &[]);
        let of_lost = |archive| plan(&sites, [(&lost, archive)], &Rule { me: Some(NodeId(3)), ..rule() }).steps.len();
        assert_eq!(of_lost(None), 0);
        let put = Object { published: false, ..object() };
        let begun = Archive { objects: [(Version(1), put)].into(), ..Archive::default() };
        let turns = [3, 4]
            .map(|me| plan(&sites, [(&lost, Some(&begun))], &Rule { me: Some(NodeId(me)), ..rule() }).steps.len());
        assert_eq!(turns.iter().sum::<usize>(), 1, "publishing the manifest needs no copy");
    }

    #[test]
    fn newest_version_replaces_a_kth_version_that_was_removed_before_its_upload() {
        let pending = |nth: u32, oldest: u64, archived: Option<u64>| {
            let mut segment = segment(1, 7, &[1]);
            segment.versions.retain(|version, _| version.0 >= oldest || Some(version.0) == archived);
            let objects = archived.map(|version| (Version(version), object())).into_iter().collect();
            let archive = Archive { policy: Some(Policy::Every(nth)), objects, ..Archive::default() };
            (oldest..=7).filter(|it| waits(&segment, Version(*it), Some(&archive), &rule())).collect::<Vec<_>>()
        };
        assert_eq!(pending(5, 5, None), [5]);
        assert_eq!(pending(5, 6, None), [7]);
        assert_eq!(pending(5, 6, Some(4)), [7]);
        assert!(pending(5, 6, Some(6)).is_empty(), "one replacement is enough");
        assert!(pending(8, 6, None).is_empty(), "no version has been selected yet");
    }

    #[test]
    fn uploader_has_room_for_its_copy_and_changes_when_its_record_expires() {
        let sites = [site(1, true), site(2, true), Site { free: 9, ..site(3, false) }];
        let sites = sites.into_iter().map(|site| (site.node, site)).collect();
        let chosen = |holders: &[u64], recorded: Option<(u64, u64)>| {
            let Segment { id, head: version, versions, .. } = segment(1, 1, holders);
            let running = |(node, until)| Upload::Running {
                version,
                node: NodeId(node),
                since: LogTime(0),
                until: LogTime(until),
            };
            let rule = Rule { uploads: recorded.map(|it| (id, running(it))).into_iter().collect(), ..rule() };
            uploader(&sites, id, &versions[&version], false, &rule).unwrap().0
        };
        assert_ne!(chosen(&[9], None), 3);
        assert_eq!(chosen(&[1, 2, 3], None), 3, "a holder needs no room");
        assert_eq!(chosen(&[1, 2, 3], Some((2, 11))), 2);
        let after = |failed| chosen(&[1, 2, 3], Some((failed, 10)));
        assert_eq!(BTreeSet::from([after(3), after(after(3))]), BTreeSet::from([1, 2]));
        assert_eq!(after(after(after(3))), 3);
        assert_eq!(chosen(&[3], Some((3, 10))), 3, "no other member fetches a copy");
    }

    #[test]
    fn objects_are_in_former_storage_until_it_is_given_up() {
        let archive = Archive { objects: [(Version(1), object())].into(), ..Archive::default() };
        let count = |tier, policy| objects_in_former_storage(&archive, &Rule { tier, policy, ..rule() });
        assert_eq!(count(Some(TIER), Policy::Background), 0);
        assert_eq!(count(Some(TierId(Uuid::nil())), Policy::Never), 1);
        assert_eq!(count(None, Policy::Background), 1);
        assert_eq!(count(None, Policy::Never), 0);
    }
}
