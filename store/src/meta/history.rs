//! Recent events, from which a watcher can resume.

use std::sync::Arc;

use imbl::OrdMap;

use crate::meta::event::{self, Event, Watched};
use crate::meta::state::State;
use crate::time::WallTime;

/// Maximum number of events kept: about 10 MiB with names of 40 bytes. A save causes two or three events.
pub const HISTORY_EVENTS_MAX: usize = 1 << 16;

/// The most recent events, without gaps. Cheap to clone.
///
/// The history is not replicated. Each node builds its own from the entries that it has applied since it started or
/// installed a snapshot.
#[derive(Clone, Debug)]
pub struct History {
    /// The first revision from which the history is complete.
    first: u64,
    entries: OrdMap<u64, Arc<[Event]>>,
    events: usize,
    bound: usize,
}

impl Default for History {
    fn default() -> Self {
        Self::after(0)
    }
}

impl History {
    /// Creates an empty history that starts after `revision`.
    pub fn after(revision: u64) -> Self {
        Self::bounded(revision, HISTORY_EVENTS_MAX)
    }

    /// Creates an empty history that starts after `revision` and keeps at most `bound` events.
    pub(super) fn bounded(revision: u64, bound: usize) -> Self {
        Self { first: revision.saturating_add(1), entries: OrdMap::new(), events: 0, bound }
    }

    /// Records the events of one entry, and drops the oldest entries if the limit is exceeded.
    pub fn record(&mut self, before: &Watched, after: &State, at: WallTime) {
        let events = event::between(before, after, at);
        if events.is_empty() {
            return;
        }
        self.events += events.len();
        self.entries.insert(after.revision, events.into());
        while self.events > self.bound {
            let Some((oldest, events)) = self.entries.get_min().cloned() else { return };
            self.entries.remove(&oldest);
            self.events -= events.len();
            self.first = oldest.saturating_add(1);
        }
    }

    /// Returns all events, the newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = &Event> {
        self.entries.values().rev().flat_map(|events| events.iter().rev())
    }

    /// Returns the events from `revision` on, grouped by entry, or `None` if some of them are no longer kept.
    pub fn since(&self, revision: u64) -> Option<impl Iterator<Item = &Arc<[Event]>>> {
        (revision >= self.first).then(|| self.entries.range(revision..).map(|(_, events)| events))
    }
}
