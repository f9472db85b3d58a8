//! A and E, for global storage: every referenced object exists and has the correct bytes.

use bytes::Bytes;
use cairn_store::archive::key::{Part, Stem};
use cairn_store::archive::manifest::Manifest;
use cairn_store::archive::{Archive, Object};
use cairn_store::digest::{BlockTable, Digest};
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::segment::{CopyState, Segment, VersionRecord};

/// Returns a violation for each missing or incorrect part of the durable objects in `archives`. The parts are the
/// bytes, the block table and, once the object is published, the manifest. `read` returns the contents of a key. Keys
/// that a fault has damaged are `excused`, because the cluster may not have noticed yet.
pub fn violations<'a>(
    state: &State,
    archives: impl IntoIterator<Item = (SegmentId, &'a Archive)>,
    read: impl Fn(&str) -> Option<Bytes>,
    excused: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut wrong = Vec::new();
    for entry in each(state, archives).filter(|entry| entry.object.state == CopyState::Durable) {
        for part in entry.parts() {
            let key = entry.stem.key(part).to_string();
            if excused(&key) {
                continue;
            }
            match read(&key).map(|bytes| entry.is_right(&bytes, part)) {
                Some(true) => {}
                Some(false) => wrong.push(format!("A: {} is corrupt", entry.describe(part))),
                None => wrong.push(format!("A: {} is missing", entry.describe(part))),
            }
        }
    }
    wrong
}

/// Returns a violation for each object that `state` records as lost although it is intact and no fault has touched
/// it.
pub fn falsely_lost<'a>(
    state: &State,
    archives: impl IntoIterator<Item = (SegmentId, &'a Archive)>,
    read: impl Fn(&str) -> Option<Bytes>,
    damaged: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_good = |entry: &ArchivedVersion<'_>| {
        entry.parts().all(|part| {
            let key = entry.stem.key(part).to_string();
            !damaged(&key) && read(&key).is_some_and(|bytes| entry.is_right(&bytes, part))
        })
    };
    let lost = each(state, archives).filter(|entry| entry.object.state != CopyState::Durable);
    let describe =
        |entry: ArchivedVersion<'_>| format!("E: {} is intact, but is recorded as lost", entry.describe(Part::Bytes));
    lost.filter(is_good).map(describe).collect()
}

/// A version's object, as the state records it.
struct ArchivedVersion<'a> {
    segment: &'a Segment,
    record: &'a VersionRecord,
    object: Object,
    stem: Stem,
}

fn each<'s, 'a>(
    state: &'s State,
    archives: impl IntoIterator<Item = (SegmentId, &'a Archive)>,
) -> impl Iterator<Item = ArchivedVersion<'s>> {
    let mut all = Vec::new();
    for (id, archive) in archives {
        let Some(segment) = state.segments.get(&id) else { continue };
        for (version, object) in &archive.objects {
            let Some(record) = segment.versions.get(version) else { continue };
            let (version, digest) = (*version, record.digest);
            let stem = Stem { cluster: object.cluster, segment: id, version, digest, object: object.id };
            all.push(ArchivedVersion { segment, record, object: *object, stem });
        }
    }
    all.into_iter()
}

impl ArchivedVersion<'_> {
    /// Returns the parts of the object that must exist.
    fn parts(&self) -> impl Iterator<Item = Part> {
        let published = self.object.published;
        Part::ALL.into_iter().filter(move |part| published || *part != Part::Manifest)
    }

    fn is_right(&self, bytes: &[u8], part: Part) -> bool {
        let Self { segment, record, stem, .. } = self;
        match part {
            Part::Bytes => bytes.len() as u64 == record.size && Digest::of(bytes) == record.digest,
            Part::Table => BlockTable::checked(record.size, bytes, record.digest).is_ok(),
            Part::Manifest => Manifest::decode(bytes).is_ok_and(|manifest| {
                let same =
                    (&manifest.name, manifest.size, manifest.epoch) == (&segment.name, record.size, record.epoch);
                manifest.stem() == *stem && same
            }),
        }
    }

    fn describe(&self, part: Part) -> String {
        let part = match part {
            Part::Bytes => "the object",
            Part::Table => "the block table",
            Part::Manifest => "the manifest",
        };
        format!("{part} of version {} of {} in global storage", self.stem.version, self.segment.name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use cairn_store::digest::TableBuilder;
    use cairn_store::id::{ClusterId, CopyId, NodeId, RequestId, TierId};
    use cairn_store::segment::{Epoch, Kind, Registration, Version};
    use cairn_store::time::{LogTime, WallTime};
    use uuid::Uuid;

    use super::*;

    const BYTES: &[u8] = b"bytes";

    fn segment() -> Segment {
        let record = VersionRecord {
            size: BYTES.len() as u64,
            digest: Digest::of(BYTES),
            created: WallTime(0),
            epoch: Epoch(3),
            owner: NodeId(1),
            request: RequestId(Uuid::nil()),
            wanted: 0,
            copies: Vec::new(),
            ended: Vec::new(),
            pinned: false,
        };
        Segment {
            id: SegmentId(Uuid::from_u128(1)),
            name: "a".parse().unwrap(),
            kind: Kind::File,
            owner: None,
            epoch: Epoch(3),
            head: Version(1),
            versions: BTreeMap::from([(Version(1), Arc::new(record))]),
            keep: 1,
            labels: BTreeMap::new(),
            registered: Registration { request: RequestId(Uuid::nil()), at: LogTime(0), epoch: Epoch(1) },
            claimed: None,
            modified: WallTime(0),
            revision: 1,
        }
    }

    #[test]
    fn missing_or_corrupt_part_of_a_referenced_object_is_a_violation() {
        let segment = segment();
        let record = segment.versions.get(&Version(1)).unwrap().clone();
        let (cluster, id) = (ClusterId(Uuid::from_u128(2)), CopyId(Uuid::from_u128(3)));
        let stem = Stem { cluster, segment: segment.id, version: Version(1), digest: record.digest, object: id };
        let mut table = TableBuilder::new(BYTES.len() as u64);
        table.push(BYTES);
        let table = table.finish().unwrap();
        let manifest = Manifest::of(&segment, Version(1), &record, &stem, None).encode().unwrap();
        let parts: [(Part, Vec<u8>); 3] =
            [(Part::Bytes, BYTES.to_vec()), (Part::Table, table.as_bytes().to_vec()), (Part::Manifest, manifest)];
        let all: BTreeMap<String, Bytes> =
            parts.into_iter().map(|(part, bytes)| (stem.key(part).to_string(), Bytes::from(bytes))).collect();
        let mut state = State::default();
        state.segments.insert(segment.id, Arc::new(segment.clone()));
        let entry = |published: bool, good: CopyState| {
            let object = Object { id, tier: TierId(Uuid::from_u128(4)), cluster, published, state: good };
            Archive { objects: BTreeMap::from([(Version(1), object)]), ..Archive::default() }
        };
        let check = |there: &BTreeMap<String, Bytes>, published: bool, good: CopyState, excused: bool| {
            let archive = entry(published, good);
            violations(&state, [(segment.id, &archive)], |key| there.get(key).cloned(), |_| excused).len()
        };
        let count_falsely_lost = |there: &BTreeMap<String, Bytes>, damaged: bool| {
            let archive = entry(true, CopyState::Missing);
            falsely_lost(&state, [(segment.id, &archive)], |key| there.get(key).cloned(), |_| damaged).len()
        };
        assert_eq!(
            (
                count_falsely_lost(&all, false),
                count_falsely_lost(&all, true),
                count_falsely_lost(&BTreeMap::new(), false)
            ),
            (1, 0, 0)
        );
        assert_eq!(check(&all, true, CopyState::Durable, false), 0);
        for key in all.keys() {
            let mut less = all.clone();
            less.remove(key);
            let counts = usize::from(*key != stem.key(Part::Manifest).to_string());
            assert_eq!(check(&less, true, CopyState::Durable, false), 1, "{key}");
            assert_eq!(check(&less, false, CopyState::Durable, false), counts, "{key} before it is published");
            let mut other = all.clone();
            other.insert(key.clone(), Bytes::from_static(b"other"));
            assert_eq!(check(&other, true, CopyState::Durable, false), 1, "{key}");
            assert_eq!(check(&other, true, CopyState::Durable, true), 0);
            assert_eq!(check(&other, true, CopyState::Corrupt, false), 0, "the object is recorded as corrupt");
        }
        assert_eq!(check(&BTreeMap::new(), true, CopyState::Durable, false), 3);
    }
}
