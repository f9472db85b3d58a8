//! The segments that satisfy a condition, kept up to date without a scan.
//!
//! Successive states share the structure of their maps, so an update costs as much as the changes since the last one.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::archive::history::Cursor;
use crate::archive::{Archive, Reach};
use crate::id::{NodeId, SegmentId};
use crate::meta::state::State;
use crate::node::Member;
use crate::segment::Segment;

/// The selected segments, and the parts of the state from which they were selected.
#[derive(Debug, Default)]
pub struct Subset {
    members: OrdMap<NodeId, Arc<Member>>,
    tiers: OrdMap<NodeId, Reach>,
    segments: OrdMap<SegmentId, Arc<Segment>>,
    archives: OrdMap<SegmentId, Arc<Archive>>,
    cursors: OrdMap<SegmentId, Cursor>,
    selected: OrdMap<SegmentId, Arc<Segment>>,
}

impl Subset {
    /// Returns whether the members and their access to global storage are those of the last update. Otherwise the next
    /// update scans all segments.
    pub fn has_members_of(&self, state: &State) -> bool {
        self.members == state.members && self.tiers == state.tiers
    }

    /// Returns `state` with only those [`State::segments`] that `is_selected` accepts. The condition must be the same
    /// in every call, and depend only on the segment, its archive, its cursor, the members and [`State::tiers`].
    pub fn update(&mut self, state: &State, is_selected: impl Fn(&Segment) -> bool) -> State {
        if !self.has_members_of(state) {
            *self = Self { members: state.members.clone(), tiers: state.tiers.clone(), ..Self::default() };
        }
        let archived = changed(&self.archives, &state.archives).map(|(id, _)| (id, state.segments.get(&id)));
        let uploaded = changed(&self.cursors, &state.cursors).map(|(id, _)| (id, state.segments.get(&id)));
        for (id, segment) in changed(&self.segments, &state.segments).chain(archived).chain(uploaded) {
            match segment.filter(|segment| is_selected(segment)) {
                Some(segment) => self.selected.insert(id, segment.clone()),
                None => self.selected.remove(&id),
            };
        }
        self.segments = state.segments.clone();
        self.archives = state.archives.clone();
        self.cursors = state.cursors.clone();
        State { segments: self.selected.clone(), ..state.clone() }
    }
}

/// Returns the keys whose values differ, each with its new value.
fn changed<'a, V: PartialEq>(
    before: &'a OrdMap<SegmentId, V>,
    after: &'a OrdMap<SegmentId, V>,
) -> impl Iterator<Item = (SegmentId, Option<&'a V>)> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(id, value) | DiffItem::Update { new: (id, value), .. } => (*id, Some(value)),
        DiffItem::Remove(id, _) => (*id, None),
    })
}
