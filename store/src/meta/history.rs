//! Recent events, from which a watcher can resume.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, Vector};

use crate::digest::Digest;
use crate::meta::event::{self, Change, Event, MemberEvent, Watched};
use crate::meta::state::State;
use crate::name::Name;
use crate::segment::{Epoch, Kind, Version};
use crate::time::WallTime;

/// Maximum number of events kept: about 10 MiB with names of 40 bytes. A save causes two or three events.
pub const HISTORY_EVENTS_MAX: usize = 1 << 16;
/// Maximum number of rare events that are kept beyond those.
const RARE_EVENTS_MAX: usize = 1024;
/// Maximum number of changes of members that are kept.
const MEMBER_EVENTS_MAX: usize = 64;
/// Maximum number of files whose attributes are followed. A further one starts the list anew.
const ATTRIBUTES_MAX: usize = 16 << 10;

/// The most recent events, without gaps. Cheap to clone.
///
/// The history is not replicated. Each node builds its own from the entries that it has applied since it started or
/// installed a snapshot.
#[derive(Clone, Debug)]
pub struct History {
    /// The first revision from which the history is complete.
    first: u64,
    entries: OrdMap<u64, Arc<[Event]>>,
    /// The latest events other than those that every save causes, the newest first.
    rare: Vector<Event>,
    /// The latest changes of members, the newest first.
    members: Arc<[MemberEvent]>,
    /// For each file, the version and epoch since which its attributes have not changed, and their digest.
    attributes: OrdMap<Name, (Version, Epoch, Option<Digest>)>,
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
        Self {
            first: revision.saturating_add(1),
            entries: OrdMap::new(),
            rare: Vector::new(),
            members: Arc::default(),
            attributes: OrdMap::new(),
            events: 0,
            bound,
        }
    }

    /// Records the events of one entry, and drops the oldest entries if the limit is exceeded.
    pub fn record(&mut self, before: &Watched, after: &State, at: WallTime) {
        let members = event::of_members(before, after, at);
        if !members.is_empty() {
            self.members = members.into_iter().chain(self.members().cloned()).take(MEMBER_EVENTS_MAX).collect();
        }
        let events = event::between(before, after, at);
        if events.is_empty() {
            return;
        }
        for event in events.iter().filter(|event| !is_routine(event)) {
            self.rare.push_front(event.clone());
            if self.rare.len() > RARE_EVENTS_MAX {
                self.rare.pop_back();
            }
        }
        events.iter().for_each(|event| self.follow_attributes(event, after));
        self.events += events.len();
        self.entries.insert(after.revision, events.into());
        while self.events > self.bound {
            let Some((oldest, events)) = self.entries.get_min().cloned() else { return };
            self.entries.remove(&oldest);
            self.events -= events.len();
            self.first = oldest.saturating_add(1);
        }
    }

    fn follow_attributes(&mut self, event: &Event, after: &State) {
        match (event.change, event.version) {
            (Change::Created, _) | (Change::Removed, None) => drop(self.attributes.remove(&event.name)),
            // A name that is saved only once takes no memory.
            (Change::Version, Some(version)) if version > Version::NONE.next() => {
                let Some(file) = after.by_name(&event.name).filter(|segment| segment.kind == Kind::File) else {
                    return;
                };
                let digest = after.attributes_of(file.id, version).map(|found| Digest::of(found.as_str().as_bytes()));
                if self.attributes.get(&event.name).is_none_or(|(.., known)| *known != digest) {
                    if self.attributes.len() >= ATTRIBUTES_MAX {
                        self.attributes.clear();
                    }
                    self.attributes.insert(event.name.clone(), (version, event.epoch, digest));
                }
            }
            _ => {}
        }
    }

    /// Returns whether a version of a file is known to have had the attributes of all later ones. `epoch` is one in which
    /// the version existed, and rules out an earlier registration of the name (R2).
    pub fn has_same_attributes_since(&self, name: &Name, version: Version, epoch: Epoch) -> bool {
        self.attributes.get(name).is_some_and(|(since, from, _)| *since <= version && *from <= epoch)
    }

    /// Returns `count` events, the newest first, among which frequent saves cannot crowd out the others. At most half
    /// are saves, each of another name.
    pub fn summary(&self, count: usize) -> Vec<&Event> {
        let mut names = BTreeSet::new();
        let saves = self.newest_first().filter(|event| event.change == Change::Version && names.insert(&event.name));
        let mut events: Vec<&Event> = saves.take(count.div_ceil(2)).chain(&self.rare).take(count).collect();
        events.sort_by_key(|event| std::cmp::Reverse(event.revision));
        events
    }

    /// Returns the latest events other than those that every save causes, the newest first.
    pub fn rare(&self) -> impl Iterator<Item = &Event> {
        self.rare.iter()
    }

    /// Returns the latest changes of members, the newest first.
    pub fn members(&self) -> impl Iterator<Item = &MemberEvent> {
        self.members.iter()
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

/// Returns whether every save may cause an event: a new version, a late copy, or the removal of an old version.
fn is_routine(event: &Event) -> bool {
    matches!((event.change, event.version), (Change::Version | Change::Copies | Change::Removed, Some(_)))
}
