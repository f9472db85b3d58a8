//! The segments that this node has imported without finishing the take of their head.
//!
//! The former writer may continue the history meanwhile. The next attempt must then replace its own import.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::segment::{Segment, Version};

/// One such import.
#[derive(Clone, Copy)]
pub(crate) struct UntakenImport {
    head: Version,
    /// Whether another cluster had the head. The failed attempt may have replaced it.
    pub(crate) was_foreign: bool,
}

/// At most one import for each segment of the state.
#[derive(Default)]
pub(crate) struct Untaken(Mutex<BTreeMap<SegmentId, UntakenImport>>);

impl Untaken {
    pub(crate) fn insert(&self, state: &State, segment: &Segment, was_foreign: bool) {
        let mut imports = self.lock();
        imports.retain(|id, _| state.segments.contains_key(id));
        imports.insert(segment.id, UntakenImport { head: segment.head, was_foreign });
    }

    /// Returns `None` if the segment has got another version since its import.
    pub(crate) fn get(&self, segment: &Segment) -> Option<UntakenImport> {
        self.lock().get(&segment.id).copied().filter(|import| import.head == segment.head)
    }

    pub(crate) fn remove(&self, segment: &Segment) {
        self.lock().remove(&segment.id);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SegmentId, UntakenImport>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
