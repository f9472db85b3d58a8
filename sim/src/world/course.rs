//! Replays the committed log to obtain the state after every entry. A node publishes its own state only after a batch
//! of entries.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use cairn_node::raft::types::LogEntry;
use cairn_store::meta::apply::Position;
use cairn_store::meta::{Event, State, Watched, event};
use openraft::EntryPayload;

/// Number of states kept. Nodes are rarely further apart, and the states share their unchanged data.
const STATES_KEPT: usize = 512;

/// The most recent states of the replayed log.
#[derive(Clone, Debug, Default)]
pub(super) struct Course {
    steps: BTreeMap<u64, Step>,
}

/// The result of one entry.
#[derive(Clone, Debug, Default)]
struct Step {
    state: State,
    /// The events that watchers must receive for the entry.
    events: Vec<Event>,
}

impl Course {
    /// Returns the last revision that was replayed.
    pub(super) fn newest(&self) -> u64 {
        self.steps.last_key_value().map_or(0, |(revision, _)| *revision)
    }

    /// Returns the state at `revision`, or `None` if it is no longer kept or not yet replayed.
    pub(super) fn at(&self, revision: u64) -> Option<&State> {
        self.steps.get(&revision).map(|step| &step.state)
    }

    /// Returns the events after revision `after` and up to `upto`, or `None` if some are no longer kept.
    pub(super) fn changes(&self, after: u64, upto: u64) -> Option<impl Iterator<Item = &Event>> {
        let begun = after == 0 || self.steps.contains_key(&after);
        begun.then(|| self.steps.range((Excluded(after), Included(upto))).flat_map(|(_, step)| &step.events))
    }

    /// Applies the next entry, and returns the states before and after it.
    pub(super) fn follow(&mut self, entry: &LogEntry) -> (State, State) {
        let before = self.steps.last_key_value().map(|(_, step)| step.state.clone()).unwrap_or_default();
        let mut after = before.clone();
        let at = Position { term: entry.log_id.committed_leader_id().term, index: entry.log_id.index };
        let mut events = Vec::new();
        match &entry.payload {
            EntryPayload::Normal(app) => {
                // A rejection concerns only the client.
                let _ = after.apply(at, &app.0);
                events = event::between(&Watched::of(&before), &after, app.0.at);
            }
            EntryPayload::Membership(_) | EntryPayload::Blank => after.skip(at),
        }
        self.steps.insert(after.revision, Step { state: after.clone(), events });
        if self.steps.len() > STATES_KEPT {
            self.steps.pop_first();
        }
        (before, after)
    }
}
