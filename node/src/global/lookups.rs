//! This node's knowledge of which versions without a live copy are in a history.
//!
//! The cluster records only the last upload of each name. Uploads skip versions, a history has its own retention, and a
//! restored cluster has no record at all. Each node therefore looks these versions up, for its repairs and its reports.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::archive::history::{CursorState, Layout};
use cairn_store::id::{SegmentId, TierId};
use cairn_store::meta::State;
use cairn_store::segment::Version;

/// Time after which a look-up that got no answer is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(15);
/// Time after which an answer is checked again.
const RECHECK_AFTER: Duration = Duration::from_mins(10);
/// Time for which no repair downloads a damaged version again. The operator may bring its objects back.
const DAMAGE_RECHECK_AFTER: Duration = Duration::from_hours(1);

type Key = (SegmentId, Version);

/// The result of a look-up or a download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The history in this storage has all objects of the version.
    Listed(TierId),
    /// The history does not have the version.
    Absent,
    /// A download has found no intact path to the version.
    Damaged,
    /// The history could not be read.
    Failed,
}

/// The answer to whether a history can deliver a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InHistory {
    Yes,
    No,
    Unknown,
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// `None` before the first look-up.
    last: Option<Lookup>,
    /// Time of the next look-up.
    due: Duration,
}

/// One entry for each version without a live copy.
pub(crate) struct Lookups {
    layout: Layout,
    entries: Mutex<BTreeMap<Key, Entry>>,
}

impl Lookups {
    pub(super) fn new(layout: Layout) -> Self {
        Self { layout, entries: Mutex::default() }
    }

    /// Keeps entries for exactly these versions, and returns those whose look-up is due.
    pub(crate) fn track(&self, versions: impl Iterator<Item = Key>, now: Duration) -> Vec<Key> {
        let mut entries = self.lock();
        *entries = versions.map(|key| (key, entries.get(&key).copied().unwrap_or_default())).collect();
        entries.iter().filter(|(_, entry)| entry.due <= now).map(|(key, _)| *key).collect()
    }

    pub(crate) fn record(&self, key: Key, lookup: Lookup, now: Duration) {
        let mut entries = self.lock();
        let entry = entries.entry(key).or_default();
        // A listing that began before the download cannot see the damage.
        if entry.last == Some(Lookup::Damaged) && lookup != Lookup::Damaged && now < entry.due {
            return;
        }
        let valid_for = match lookup {
            Lookup::Listed(_) | Lookup::Absent => RECHECK_AFTER,
            Lookup::Damaged => DAMAGE_RECHECK_AFTER,
            Lookup::Failed => RETRY_AFTER,
        };
        *entry = Entry { last: Some(lookup), due: now + valid_for };
    }

    /// Forgets the damage of a version that has just been downloaded.
    pub(crate) fn forget_damage(&self, key: Key) {
        if let Some(entry) = self.lock().get_mut(&key).filter(|entry| entry.last == Some(Lookup::Damaged)) {
            *entry = Entry::default();
        }
    }

    /// Returns the last result. `None` before the first.
    pub(crate) fn last(&self, key: Key) -> Option<Lookup> {
        self.lock().get(&key)?.last
    }

    /// Returns whether a request for the version to its history could succeed.
    pub(crate) fn may_have(&self, state: &State, key @ (segment, version): Key) -> bool {
        let is_possible = match state.cursors.get(&segment) {
            Some(cursor) => version <= cursor.version || cursor.state == CursorState::Superseded,
            None => self.layout.has_histories() && is_restored(state, key),
        };
        is_possible || matches!(self.last(key), Some(Lookup::Listed(_)))
    }

    pub(crate) fn in_history(&self, state: &State, key: Key) -> InHistory {
        match self.last(key) {
            Some(Lookup::Listed(tier)) if state.tiers.values().any(|it| it.readable() == Some(tier)) => {
                InHistory::Yes
            }
            Some(Lookup::Absent | Lookup::Damaged) => InHistory::No,
            _ if self.may_have(state, key) => InHistory::Unknown,
            _ => InHistory::No,
        }
    }

    /// Returns the storage from whose history a repair should download a version.
    ///
    /// A leader that cannot read the history relies on the cluster's record of the last upload.
    pub(crate) fn source(&self, state: &State, key @ (segment, version): Key) -> Option<TierId> {
        match self.last(key) {
            Some(Lookup::Listed(tier)) => Some(tier),
            Some(Lookup::Absent | Lookup::Damaged) => None,
            Some(Lookup::Failed) | None => {
                state.cursors.get(&segment).filter(|it| it.uploaded_to(None) == version).map(|cursor| cursor.tier)
            }
        }
    }

    /// Returns the [source](Lookups::source) of each version that has one.
    pub(crate) fn sources(&self, state: &State) -> BTreeMap<Key, TierId> {
        let keys = Vec::from_iter(self.lock().keys().copied());
        keys.into_iter().filter_map(|key| Some((key, self.source(state, key)?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_restored(state: &State, (segment, version): Key) -> bool {
    state.origin.as_ref().zip(state.version(segment, version)).is_some_and(|(origin, it)| it.epoch < origin.floor)
}

#[cfg(test)]
mod tests {
    use cairn_store::archive::Reach;
    use cairn_store::archive::history::Cursor;
    use cairn_store::id::NodeId;
    use uuid::Uuid;

    use super::*;

    const SEGMENT: SegmentId = SegmentId(Uuid::nil());
    const TIER: TierId = TierId(Uuid::nil());
    const KEYS: [Key; 3] = [(SEGMENT, Version(1)), (SEGMENT, Version(2)), (SEGMENT, Version(3))];

    /// Returns a state whose last upload was version 2.
    fn state() -> State {
        let mut state = State::default();
        let cursor = Cursor { tier: TIER, writer: 1, version: Version(2), state: CursorState::Writing };
        state.cursors.insert(SEGMENT, cursor);
        state.tiers.insert(NodeId(1), Reach::Up(TIER));
        state
    }

    #[test]
    fn only_a_listing_of_reachable_storage_makes_a_version_safe() {
        use InHistory::{No, Unknown, Yes};
        let mut state = state();
        let lookups = Lookups::new(Layout::History);
        let answers = |state: &State| KEYS.map(|key| lookups.in_history(state, key));
        assert_eq!(answers(&state), [Unknown, Unknown, No]);
        assert_eq!(KEYS.map(|key| lookups.source(&state, key)), [None, Some(TIER), None]);
        for (key, lookup) in KEYS.into_iter().zip([Lookup::Failed, Lookup::Absent, Lookup::Listed(TIER)]) {
            lookups.record(key, lookup, Duration::ZERO);
        }
        assert_eq!(answers(&state), [Unknown, No, Yes]);
        assert_eq!(lookups.sources(&state), [(KEYS[2], TIER)].into());
        state.tiers.insert(NodeId(1), Reach::Down(Some(TIER)));
        assert_eq!(answers(&state), [Unknown, No, Unknown]);
    }

    #[test]
    fn damage_outlasts_a_listing_until_its_next_check() {
        let lookups = Lookups::new(Layout::History);
        let [key, ..] = KEYS;
        lookups.record(key, Lookup::Damaged, Duration::ZERO);
        for (now, is_over) in [(RECHECK_AFTER, false), (DAMAGE_RECHECK_AFTER, true)] {
            assert_eq!(lookups.track([key].into_iter(), now).len(), usize::from(is_over));
            lookups.record(key, Lookup::Listed(TIER), now);
            assert_eq!(lookups.source(&state(), key).is_some(), is_over);
        }
    }
}
