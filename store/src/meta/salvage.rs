//! Rebuilds a backup from a cluster's manifests in global storage, for when nothing else has survived.
//!
//! - [`histories`]: does the same with the newest version of each history.

pub mod histories;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::archive::manifest::Manifest;
use crate::archive::{Archive, Object};
use crate::id::{ClusterId, CopyId, SegmentId, TierId};
use crate::level::Level;
use crate::meta::backup::Backup;
use crate::meta::state::{State, VERSIONS_MAX};
use crate::name::Name;
use crate::safety::BACKUP_LABEL;
use crate::segment::{CopyState, Epoch, Registration, Segment, Version};
use crate::time::{LogTime, WallTime};

/// A backup that was rebuilt from manifests, and what it leaves out.
#[derive(Debug)]
pub struct Salvage {
    /// The backup. Its revision is 0, so a cluster's manifests count as the same source whenever they are read.
    pub backup: Backup,
    /// Archived versions that were left out, because their name was later registered again.
    pub left: Vec<(Name, Version)>,
    /// The objects that exist in global storage, with or without a manifest.
    pub there: BTreeSet<CopyId>,
}

/// Builds a backup from the manifests of one cluster, whose objects are in the storage `tier`.
///
/// A segment takes its settings and labels from its newest version. If two segments have the same name, the later
/// registration wins, which is the one with the higher epochs (R2).
pub fn salvage(
    cluster: ClusterId,
    tier: TierId,
    taken: WallTime,
    manifests: impl IntoIterator<Item = Manifest>,
) -> Salvage {
    let mut segments: BTreeMap<SegmentId, BTreeMap<Version, Manifest>> = BTreeMap::new();
    for manifest in manifests.into_iter().filter(|manifest| manifest.cluster == cluster) {
        segments.entry(manifest.segment).or_default().insert(manifest.version, manifest);
    }
    let mut state = State { cluster: Some(cluster), ..State::default() };
    let mut left: Vec<(Name, Version)> = Vec::new();
    let mut names: BTreeMap<Name, (Epoch, SegmentId)> = BTreeMap::new();
    for (id, versions) in segments {
        let Some((segment, archive)) = segment_of(id, tier, &versions) else { continue };
        let key = (segment.epoch, id);
        match names.entry(segment.name.clone()) {
            Entry::Vacant(free) => drop(free.insert(key)),
            Entry::Occupied(taken) if *taken.get() > key => {
                left.extend(segment.versions.keys().map(|version| (segment.name.clone(), *version)));
                continue;
            }
            Entry::Occupied(mut taken) => {
                let (_, older) = taken.insert(key);
                state.forget_beside(older);
                let older = state.take(older);
                left.extend(older.iter().flat_map(|old| old.versions.keys().map(|v| (old.name.clone(), *v))));
            }
        }
        state.put(segment);
        state.archives.insert(id, Arc::new(archive));
        for (version, attributes) in
            versions.iter().filter_map(|(version, of)| Some((*version, of.attributes.as_ref()?)))
        {
            state.attach(id, version, attributes);
        }
    }
    state.raise_for_attributes();
    Salvage { backup: Backup { taken, state }, left, there: BTreeSet::new() }
}

impl Salvage {
    /// Merges the manifests into an older backup: adds the versions archived since, and removes those dropped since.
    ///
    /// If the manifests show newer versions of a segment, the backup's versions are assumed to have been dropped by
    /// retention, unless they are archived, pinned or among the newest K. If two segments have the same name, the
    /// later registration wins. Anything that the backup records as removed stays removed, although its manifests
    /// exist until the next sweep.
    pub fn over(self, stored: Backup) -> Backup {
        let mut state = stored.state;
        let removed = state.gone.clone();
        let newer = self.backup.state;
        // Only the cluster's own directory was listed. A restored cluster may refer to objects in other directories.
        let exists = |object: &Object| Some(object.cluster) != newer.cluster || self.there.contains(&object.id);
        for segment in newer.segments.values().filter(|segment| !removed.contains_key(&segment.id)) {
            let older = state.by_name(&segment.name).filter(|known| known.id != segment.id);
            if let Some((older, is_older)) = older.map(|known| (known.id, known.epoch < segment.epoch)) {
                if !is_older {
                    continue;
                }
                state.take(older);
                state.forget_beside(older);
            }
            let mut merged = match state.segments.get(&segment.id) {
                Some(known) => Segment::clone(known),
                None => Segment { versions: BTreeMap::new(), ..Segment::clone(segment) },
            };
            // The backup may know an object whose manifest is damaged.
            let known = state.archive(segment.id).into_iter().flat_map(|archive| &archive.objects);
            let mut archived: BTreeMap<Version, Object> =
                known.filter(|(_, object)| exists(object)).map(|(v, object)| (*v, *object)).collect();
            archived.extend(newer.archive(segment.id).into_iter().flat_map(|archive| archive.objects.clone()));
            let backup_head = state.segments.get(&segment.id).map_or(Version::NONE, |known| known.head);
            if segment.head > merged.head {
                state.drop_outdated(&mut merged, segment, |version| archived.contains_key(version));
                (merged.head, merged.modified) = (segment.head, segment.modified);
                (merged.keep, merged.labels) = (segment.keep, segment.labels.clone());
            }
            merged.epoch = merged.epoch.max(segment.epoch);
            // Up to its own head, the backup lists all retained versions.
            for (version, record) in segment.versions.iter().filter(|(version, _)| **version > backup_head) {
                merged.versions.entry(*version).or_insert_with(|| record.clone());
            }
            trim(&mut merged);
            let policy = |state: &State| state.archive(segment.id).and_then(|archive| archive.policy);
            let (before, since) = (policy(&state), policy(&newer));
            let policy = if segment.head > backup_head { since.or(before) } else { before.or(since) };
            let mut archive = Archive { policy, objects: archived, ended: BTreeMap::new() };
            archive.retain(|version| merged.versions.contains_key(version));
            state.archives.insert(segment.id, Arc::new(archive));
            state.put(merged);
        }
        for ((id, version), attributes) in &newer.attributes {
            state.attach(*id, *version, attributes);
        }
        state.raise_for_attributes();
        // For segments without a manifest, keep only the objects that exist.
        let without_manifest = state.archives.keys().copied().filter(|id| !newer.segments.contains_key(id));
        for id in without_manifest.collect::<Vec<SegmentId>>() {
            let mut archive = state.archive(id).cloned().unwrap_or_default();
            archive.objects.retain(|_, object| exists(object));
            state.archives.insert(id, Arc::new(archive));
        }
        Backup { taken: stored.taken, state }
    }
}

impl State {
    /// Drops the versions of `older` that retention has probably removed by the time of `newer`.
    fn drop_outdated(&self, older: &mut Segment, newer: &Segment, is_stored: impl Fn(&Version) -> bool) {
        let is_recent = |version: &Version| version.0.saturating_add(newer.keep.into()) > newer.head.0;
        let has_safety_pin =
            |version| self.labels_of(newer.id, version).is_some_and(|labels| labels.contains_key(BACKUP_LABEL));
        older.versions.retain(|version, record| {
            is_stored(version) || record.pinned || has_safety_pin(*version) || is_recent(version)
        });
    }

    /// Raises the level of a rebuilt state if it has attributes, because the level selects the format of a backup.
    fn raise_for_attributes(&mut self) {
        if !self.attributes.is_empty() {
            self.level = self.level.max(Level::ATTRIBUTES);
        }
    }
}

/// Drops the oldest unpinned versions beyond the limit of a restore. There can be more, because the manifests of
/// dropped versions stay until the next sweep.
fn trim(segment: &mut Segment) {
    let mut too_many = segment.versions.len().saturating_sub(VERSIONS_MAX);
    segment.versions.retain(|_, record| {
        let is_dropped = too_many > 0 && !record.pinned;
        too_many -= usize::from(is_dropped);
        !is_dropped
    });
}

fn segment_of(id: SegmentId, tier: TierId, versions: &BTreeMap<Version, Manifest>) -> Option<(Segment, Archive)> {
    let (_, newest) = versions.last_key_value()?;
    let epoch = versions.values().map(|manifest| manifest.epoch.max(manifest.segment_epoch)).max()?;
    let object = |manifest: &Manifest| Object {
        id: manifest.object,
        tier,
        cluster: manifest.cluster,
        published: true,
        state: CopyState::Durable,
    };
    let objects = versions.iter().map(|(version, manifest)| (*version, object(manifest))).collect();
    let mut archive = Archive { policy: newest.archive, objects, ended: BTreeMap::new() };
    let versions = versions.iter().map(|(version, manifest)| (*version, Arc::new(manifest.record()))).collect();
    let mut segment = Segment { versions, ..without_versions(id, epoch, newest) };
    trim(&mut segment);
    archive.retain(|version| segment.versions.contains_key(version));
    Some((segment, archive))
}

/// Returns a segment with the settings of its newest version, still without records.
fn without_versions(id: SegmentId, epoch: Epoch, newest: &Manifest) -> Segment {
    Segment {
        id,
        name: newest.name.clone(),
        kind: newest.kind,
        owner: None,
        epoch,
        head: newest.version,
        versions: BTreeMap::new(),
        keep: newest.keep,
        labels: newest.labels.clone(),
        registered: Registration { request: newest.request, at: LogTime(0), epoch },
        claimed: None,
        modified: WallTime(newest.created_ms),
        revision: 0,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::archive::Policy;
    use crate::digest::Digest;
    use crate::id::{Incarnation, NodeId, RequestId};
    use crate::meta::apply::Position;
    use crate::meta::command::{Command, Entry, Stamp};
    use crate::meta::invariant::violations;
    use crate::node::{Profile, Role};
    use crate::segment::Kind;

    const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
    const TIER: TierId = TierId(Uuid::from_u128(2));

    pub(super) fn manifest(segment: u128, name: &str, version: u64) -> Manifest {
        Manifest {
            cluster: CLUSTER,
            segment: SegmentId(Uuid::from_u128(segment)),
            name: name.parse().unwrap(),
            kind: Kind::File,
            version: Version(version),
            // A segment with a higher number was registered later, regardless of the timestamps.
            epoch: Epoch(100 * u64::try_from(segment).unwrap() + version),
            segment_epoch: Epoch(100 * u64::try_from(segment).unwrap() + version),
            owner: NodeId(1),
            request: RequestId(Uuid::from_u128(version.into())),
            created_ms: 100_000 - 1000 * u64::try_from(segment).unwrap() + version,
            size: 10 * version,
            digest: Digest::of(&version.to_le_bytes()),
            object: CopyId(Uuid::from_u128(segment * 100 + u128::from(version))),
            replicas: 1,
            keep: u32::try_from(version).unwrap(),
            archive: Some(Policy::Always),
            labels: BTreeMap::from([("v".into(), version.to_string())]),
            attributes: None,
        }
    }

    #[test]
    fn cluster_is_restored_from_manifests() {
        let stranger = Manifest { cluster: ClusterId(Uuid::nil()), ..manifest(9, "stranger", 1) };
        let all = [manifest(1, "a", 4), manifest(1, "a", 2), manifest(2, "b", 1), manifest(3, "a", 1), stranger];
        let Salvage { backup, left, .. } = salvage(CLUSTER, TIER, WallTime(5), all);
        // The name "a" was registered again.
        let mut left: Vec<_> = left.iter().map(|(name, version)| (name.as_str(), version.0)).collect();
        left.sort_unstable();
        assert_eq!(left, [("a", 2), ("a", 4)]);
        let mut new = State::default();
        let mut apply = |command| {
            let at = Position { term: 1, index: new.revision + 1 };
            new.apply(at, &Entry { stamp: Stamp::default(), at: WallTime(1), command }).unwrap();
            assert_eq!(violations(&new), Vec::<String>::new());
        };
        let profile = Profile {
            name: "n1".parse().unwrap(),
            role: Role::Executor,
            zone: String::new(),
            rpc: String::new(),
            data: String::new(),
            http: String::new(),
            capacity: 1,
        };
        apply(Command::Found {
            cluster: ClusterId(Uuid::from_u128(7)),
            incarnation: Incarnation(Uuid::nil()),
            profile,
        });
        backup.steps().unwrap().for_each(|step| apply(step.into()));
        let names: Vec<_> = new.names.keys().map(Name::as_str).collect();
        assert_eq!(names, ["a", "b"]);
        let segment = new.by_name(&"a".parse().unwrap()).unwrap();
        assert_eq!((segment.id.0.as_u128(), segment.head, segment.owner), (3, Version(1), None));
        assert!(segment.epoch.begins_generation());
        let object = new.object_of(segment.id, Version(1)).unwrap();
        assert_eq!((object.id.0.as_u128(), object.tier, object.cluster), (301, TIER, CLUSTER));
        assert_eq!(new.archive(segment.id).unwrap().policy, Some(Policy::Always));
    }

    #[test]
    fn merge_adds_newer_versions_and_removes_dropped_ones() {
        let objects = |state: &State, id: u128| -> Vec<u64> {
            let archive = state.archive(SegmentId(Uuid::from_u128(id))).unwrap();
            archive.objects.keys().map(|version| version.0).collect()
        };
        let of = |all: Vec<Manifest>| salvage(CLUSTER, TIER, WallTime(5), all);
        let mut stored =
            of(vec![manifest(1, "a", 1), manifest(1, "a", 2), manifest(2, "b", 1), manifest(4, "d", 1)]).backup;
        stored.state.revision = 70;
        // The first version of "a" was dropped, "c" is new, and "b" was removed and registered again.
        let newest = Manifest { keep: 2, ..manifest(1, "a", 3) };
        let mut now = of(vec![manifest(1, "a", 2), newest, manifest(3, "c", 1), manifest(5, "b", 9)]);
        now.there.insert(manifest(4, "d", 1).object);
        let merged = now.over(stored).state;
        assert_eq!(violations(&merged), Vec::<String>::new());
        assert_eq!((merged.revision, merged.names.len()), (70, 4));
        let segment = merged.by_name(&"a".parse().unwrap()).unwrap();
        let versions: Vec<u64> = segment.versions.keys().map(|version| version.0).collect();
        assert_eq!((segment.head, segment.epoch, versions), (Version(3), Epoch(103), vec![2, 3]));
        assert_eq!((objects(&merged, 1), objects(&merged, 3)), (vec![2, 3], vec![1]));
        // The object of "d" exists, although it has no manifest.
        assert_eq!((objects(&merged, 5), objects(&merged, 4)), (vec![9], vec![1]));
        assert_eq!(merged.by_name(&"b".parse().unwrap()).unwrap().id.0.as_u128(), 5);
    }

    #[test]
    fn attributes_of_manifests_reach_the_written_backup() {
        let file = |segment, version| Manifest {
            attributes: format!("{segment}.{version}").try_into().ok(),
            ..manifest(segment, "a", version)
        };
        let of = |all: Vec<Manifest>| salvage(CLUSTER, TIER, WallTime(5), all);
        let attributes = |backup: Backup| {
            let bytes: Vec<u8> = backup.records().flat_map(Result::unwrap).collect();
            let state = Backup::read(&mut &bytes[..]).unwrap().state;
            assert_eq!((violations(&state), state.level), (Vec::new(), Level::ATTRIBUTES));
            state.attributes.values().map(|file| file.as_str().to_owned()).collect::<Vec<_>>()
        };
        // Segment 2 is a later registration of the same name.
        assert_eq!(attributes(of(vec![file(1, 1), file(2, 1), manifest(2, "a", 2)]).backup), ["2.1"]);
        assert_eq!(attributes(of(vec![file(2, 1)]).over(of(vec![file(1, 1)]).backup)), ["2.1"]);
        assert_eq!(attributes(of(vec![file(1, 2)]).over(of(vec![manifest(1, "a", 1)]).backup)), ["1.2"]);
    }

    #[test]
    fn merge_does_not_revive_removed_segments_or_versions() {
        let of = |all: Vec<Manifest>| salvage(CLUSTER, TIER, WallTime(5), all);
        let all = vec![manifest(1, "a", 1), manifest(1, "a", 2), manifest(1, "a", 3), manifest(2, "b", 1)];
        let mut stored = of(all.clone()).backup;
        // "b" and the second version of "a" were removed, and no sweep has run since.
        let (a, b) = (SegmentId(Uuid::from_u128(1)), SegmentId(Uuid::from_u128(2)));
        stored.state.take(b);
        stored.state.archives.remove(&b);
        stored.state.remember_gone(b, LogTime(1));
        let mut segment = Segment::clone(&stored.state.segments[&a]);
        segment.versions.remove(&Version(2));
        stored.state.put(segment);
        Arc::make_mut(stored.state.archives.get_mut(&a).unwrap()).objects.remove(&Version(2));
        let never = Manifest { archive: Some(Policy::Never), keep: 4, ..manifest(1, "a", 4) };
        let merged = of(all.into_iter().chain([never]).collect()).over(stored).state;
        assert_eq!(violations(&merged), Vec::<String>::new());
        assert_eq!(merged.names.keys().map(Name::as_str).collect::<Vec<_>>(), ["a"]);
        assert_eq!(merged.segments[&a].versions.keys().map(|version| version.0).collect::<Vec<_>>(), [1, 3, 4]);
        assert_eq!(merged.archive(a).unwrap().policy, Some(Policy::Never), "the newest save sets the policy");
    }

    #[test]
    fn merge_keeps_versions_on_nodes_and_objects_of_a_former_cluster() {
        let of = |all: Vec<Manifest>| salvage(CLUSTER, TIER, WallTime(5), all);
        let mut stored = of((1..=3).map(|version| manifest(1, "a", version)).collect()).backup;
        // The second version is only on nodes. The first was uploaded by the previous cluster.
        let archive = Arc::make_mut(stored.state.archives.get_mut(&SegmentId(Uuid::from_u128(1))).unwrap());
        archive.objects.retain(|version, _| version.0 == 1);
        archive.objects.values_mut().for_each(|object| object.cluster = ClusterId(Uuid::from_u128(9)));
        let merged = of(vec![Manifest { keep: 3, ..manifest(1, "a", 4) }]).over(stored).state;
        assert_eq!(violations(&merged), Vec::<String>::new());
        let segment = merged.by_name(&"a".parse().unwrap()).unwrap();
        assert_eq!(segment.versions.keys().map(|version| version.0).collect::<Vec<_>>(), [1, 2, 3, 4]);
        let objects = &merged.archive(segment.id).unwrap().objects;
        assert_eq!(objects.keys().map(|version| version.0).collect::<Vec<_>>(), [1, 4]);
    }

    #[test]
    fn merge_keeps_a_version_on_nodes_that_has_a_safety_pin() {
        let of = |all: Vec<Manifest>| salvage(CLUSTER, TIER, WallTime(5), all);
        let id = SegmentId(Uuid::from_u128(1));
        let mut stored = of((1..=3).map(|version| manifest(1, "a", version)).collect()).backup;
        stored.state.archives.remove(&id);
        stored.state.labels.insert((id, Version(2)), Arc::new([(BACKUP_LABEL.into(), "shrunk:1".into())].into()));
        let merged = of(vec![Manifest { keep: 1, ..manifest(1, "a", 4) }]).over(stored).state;
        assert_eq!(merged.segments[&id].versions.keys().map(|version| version.0).collect::<Vec<_>>(), [2, 4]);
    }

    #[test]
    fn salvage_keeps_at_most_the_limit_of_versions() {
        let many = u64::try_from(VERSIONS_MAX).unwrap() + 5;
        let Salvage { backup, .. } =
            salvage(CLUSTER, TIER, WallTime(5), (1..=many).map(|version| manifest(1, "a", version)));
        let segment = backup.state.segments.values().next().unwrap();
        assert_eq!((segment.versions.len(), segment.head), (VERSIONS_MAX, Version(many)));
        assert_eq!(segment.versions.keys().next(), Some(&Version(6)));
        assert_eq!(backup.state.archive(segment.id).unwrap().objects.len(), VERSIONS_MAX);
    }

    #[test]
    fn segment_gets_the_newest_settings_and_the_highest_epoch() {
        let all = [manifest(1, "a", 2), Manifest { segment_epoch: Epoch(109), ..manifest(1, "a", 1) }];
        let Salvage { backup, left, .. } = salvage(CLUSTER, TIER, WallTime(5), all);
        assert!(left.is_empty());
        let segment = backup.state.segments.values().next().unwrap();
        assert_eq!((segment.head, segment.epoch, segment.keep), (Version(2), Epoch(109), 2));
        assert_eq!(segment.labels["v"], "2");
        assert_eq!(backup.source().unwrap().revision, 0);
    }
}
