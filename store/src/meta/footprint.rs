//! Estimates the memory of the tables that callers can enlarge: segments, with their labels, attributes and rules.
//!
//! `apply` records the estimate at an upgrade and at a restore, so its constants change only with a level. Successive
//! states share the structure of their maps, and a comparison costs no more than their difference.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::level::Level;
use crate::meta::apply::Position;
use crate::meta::command::{Command, Entry, Stamp};
use crate::meta::state::State;
use crate::segment::Segment;
use crate::steering::{Labels, REASON_CHARS_MAX, Steering};
use crate::time::WallTime;

/// Memory of a segment without its name, labels and versions, in bytes.
const SEGMENT_BYTES: usize = 512;
/// Memory of a version without its copies, in bytes.
const VERSION_BYTES: usize = 160;
/// Memory of a referenced copy, in bytes.
const COPY_BYTES: usize = 32;
/// Memory of the first node of a map of labels, in bytes.
const MAP_BYTES: usize = 512;
/// Unit in which texts count, in bytes. A label that counts up thus rarely enlarges the estimate.
const TEXT_UNIT_BYTES: usize = 128;

const MIB: u64 = 1 << 20;

impl State {
    /// Exempts the present metadata from the limit. It may come from a release that had none.
    pub(super) fn inherit_footprint(&mut self) {
        if self.level >= Level::METADATA_LIMIT {
            self.inherited_mib = growth(&Self::default(), self).unsigned_abs() / MIB;
        }
    }
}

/// Returns the part of the state's `bytes` that counts towards the limit. `None` if the cluster's level has no limit.
pub fn counted(state: &State, bytes: u64) -> Option<u64> {
    (state.level >= Level::METADATA_LIMIT).then(|| bytes.saturating_sub(state.inherited_mib.saturating_mul(MIB)))
}

/// Returns the bytes by which `after` is larger than `before`.
pub fn growth(before: &State, after: &State) -> i64 {
    difference(&before.segments, &after.segments, of_segment)
        + difference(&before.labels, &after.labels, of_labels)
        + difference(&before.attributes, &after.attributes, |attributes| of_text(attributes.as_str().len()))
        + difference(&before.steering, &after.steering, of_steering)
}

/// Returns whether `command` would enlarge the state if it were applied next.
pub fn enlarges(state: &State, command: &Command, now: WallTime) -> bool {
    let mut after = state.clone();
    let position = Position { term: 0, index: state.revision.saturating_add(1) };
    let entry = Entry { stamp: Stamp::default(), at: now, command: command.clone() };
    after.apply(position, &entry).is_ok() && growth(state, &after) > 0
}

fn difference<K: Ord, V: Eq>(before: &OrdMap<K, Arc<V>>, after: &OrdMap<K, Arc<V>>, bytes: fn(&V) -> usize) -> i64 {
    let bytes = |value: &Arc<V>| i64::from(u32::try_from(bytes(value)).unwrap_or(u32::MAX));
    let changes = before.diff(after).map(|item| match item {
        DiffItem::Add(_, new) => bytes(new),
        DiffItem::Update { old: (_, old), new: (_, new) } => bytes(new) - bytes(old),
        DiffItem::Remove(_, old) => -bytes(old),
    });
    changes.sum()
}

fn of_segment(segment: &Segment) -> usize {
    let versions = segment.versions.values().map(|record| VERSION_BYTES + COPY_BYTES * record.copies_wanted());
    SEGMENT_BYTES + 2 * segment.name.as_str().len() + of_labels(&segment.labels) + versions.sum::<usize>()
}

fn of_labels(labels: &Labels) -> usize {
    let texts: usize = labels.iter().map(|(key, value)| of_text(key.len() + value.len())).sum();
    if labels.is_empty() { 0 } else { MAP_BYTES + texts }
}

/// Counts nothing for rules of a fixed size, so that retention can always be changed. An order counts with the longest
/// reason for which it can fail.
fn of_steering(steering: &Steering) -> usize {
    let order = steering.order.as_ref().map_or(0, |_| REASON_CHARS_MAX * size_of::<char>());
    order + steering.rules.placement.never.len() * TEXT_UNIT_BYTES
}

fn of_text(bytes: usize) -> usize {
    bytes.next_multiple_of(TEXT_UNIT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, SegmentId};
    use crate::segment::Version;

    #[test]
    fn metadata_from_before_the_upgrade_does_not_count_even_after_a_restart() {
        let id = uuid::Uuid::nil();
        let mut state = State { cluster: Some(ClusterId(id)), level: Level::SECOND, ..State::default() };
        let labels = Arc::new(Labels::from([("k".to_owned(), "v".repeat(511))]));
        state.labels.extend((1..=2048).map(|number| ((SegmentId(id), Version(number)), labels.clone())));
        assert_eq!(counted(&state, 2 * MIB), None);

        let command = Command::Raise { level: Level::METADATA_LIMIT, members: [].into() };
        let entry = Entry { stamp: Stamp::default(), at: WallTime(0), command };
        state.apply(Position { term: 0, index: 1 }, &entry).unwrap();
        let snapshot: Vec<u8> = state.records().flat_map(Result::unwrap).collect();
        let restarted = State::read(&mut snapshot.as_slice()).unwrap();
        assert_eq!([MIB, 3 * MIB].map(|bytes| counted(&restarted, bytes)), [Some(0), Some(MIB)]);
    }
}
