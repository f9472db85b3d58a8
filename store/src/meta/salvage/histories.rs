//! Brings a backup up to date with the histories that its cluster has written.
//!
//! A restored segment may continue a history only if it has that history's newest version (R26).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{trim, without_versions};
use crate::archive::manifest::Manifest;
use crate::id::SegmentId;
use crate::level::Level;
use crate::meta::state::State;
use crate::segment::{Epoch, Segment, Version};

/// The last state of a history whose head names the backup's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryEnd {
    /// The segment was removed.
    Removed(SegmentId),
    /// The segment has these versions in its history.
    Written {
        /// The segment in the head. The manifest of an imported version names another.
        segment: SegmentId,
        /// The epoch in the head.
        epoch: Epoch,
        /// The newest version.
        newest: Box<Manifest>,
        /// All versions that can be restored.
        versions: BTreeSet<Version>,
    },
}

impl HistoryEnd {
    /// Merges the history into the state of a backup, by the rules of [`Salvage::over`](super::Salvage::over).
    pub fn merge_into(&self, state: &mut State) {
        match self {
            Self::Removed(segment) => remove(state, *segment),
            Self::Written { segment, epoch, newest, versions } => {
                let epoch = newest.epoch.max(newest.segment_epoch).max(*epoch);
                add(state, &without_versions(*segment, epoch, newest), newest, versions);
            }
        }
    }
}

fn remove(state: &mut State, segment: SegmentId) {
    // A restore begins above all epochs of the backup.
    state.floor = state.floor.max(state.take(segment).map(|removed| removed.epoch).unwrap_or_default());
    state.forget_beside(segment);
}

fn add(state: &mut State, found: &Segment, newest: &Manifest, stored: &BTreeSet<Version>) {
    let rival = state.by_name(&found.name).filter(|known| known.id != found.id).map(|known| (known.id, known.epoch));
    if state.gone.contains_key(&found.id) || rival.is_some_and(|(_, epoch)| epoch >= found.epoch) {
        return;
    }
    rival.into_iter().for_each(|(older, _)| remove(state, older));
    let mut merged = state.segments.get(&found.id).map_or(found, Arc::as_ref).clone();
    if found.head > merged.head {
        let has_object = |version: &Version| state.object_of(found.id, *version).is_some();
        state.drop_outdated(&mut merged, found, |version| stored.contains(version) || has_object(version));
        (merged.head, merged.modified, merged.keep) = (found.head, found.modified, found.keep);
    }
    merged.epoch = merged.epoch.max(found.epoch);
    let is_new = !merged.versions.contains_key(&newest.version);
    merged.versions.entry(newest.version).or_insert_with(|| Arc::new(newest.record()));
    trim(&mut merged);
    state.put(merged);
    if is_new {
        state.label(found.id, newest.version, &newest.labels);
        newest.attributes.iter().for_each(|attributes| state.attach(found.id, newest.version, attributes));
    }
    state.raise_for_attributes();
    if !state.labels.is_empty() {
        state.level = state.level.max(Level::STEERING);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::manifest;
    use super::*;
    use crate::meta::Backup;
    use crate::time::WallTime;

    fn written(segment: u128, name: &str, versions: &[u64]) -> HistoryEnd {
        let newest = Manifest { keep: 2, ..manifest(segment, name, *versions.last().unwrap()) };
        let versions = versions.iter().copied().map(Version).collect();
        HistoryEnd::Written { segment: newest.segment, epoch: newest.epoch, newest: newest.into(), versions }
    }

    /// Merges the histories in turn, and returns the state as a restore reads it.
    fn merged(ends: &[HistoryEnd]) -> State {
        let mut state = State { cluster: Some(manifest(1, "a", 1).cluster), ..State::default() };
        ends.iter().for_each(|end| end.merge_into(&mut state));
        let records = Backup { taken: WallTime(0), state }.records().collect::<Result<Vec<_>, _>>().unwrap();
        Backup::read(&mut records.concat().as_slice()).unwrap().state
    }

    fn versions(state: &State) -> Vec<u64> {
        state.segments.values().flat_map(|segment| segment.versions.keys()).map(|version| version.0).collect()
    }

    #[test]
    fn later_version_becomes_the_head_with_its_labels_and_replaces_those_that_nothing_has() {
        let state = merged(&[written(1, "a", &[1]), written(1, "a", &[1, 2]), written(1, "a", &[1, 8, 9])]);
        assert_eq!(versions(&state), [1, 9]);
        let segment = state.segments.values().next().unwrap();
        assert_eq!((segment.head, segment.epoch), (Version(9), Epoch(109)));
        assert_eq!(state.labels_of(segment.id, Version(9)), Some(&manifest(1, "a", 9).labels));
    }

    #[test]
    fn backup_that_is_ahead_keeps_its_head_and_gains_the_uploaded_version() {
        let state = merged(&[written(1, "a", &[5]), written(1, "a", &[3])]);
        assert_eq!(versions(&state), [3, 5]);
        assert_eq!(state.segments.values().next().unwrap().head, Version(5));
    }

    #[test]
    fn later_registration_wins_and_a_removed_name_stays_removed() {
        let [first, second] = [written(1, "a", &[7]), written(2, "a", &[1])];
        assert_eq!(versions(&merged(&[first.clone(), second.clone()])), [1]);
        assert_eq!(versions(&merged(&[second, first.clone()])), [1]);
        let state = merged(&[first, HistoryEnd::Removed(manifest(1, "a", 7).segment)]);
        assert_eq!((state.segments.len(), state.floor), (0, Epoch(107)));
    }
}
