//! The attributes and labels of versions: recorded with a commit, or restored from a backup.

use std::sync::Arc;

use crate::attributes::Attributes;
use crate::id::SegmentId;
use crate::meta::command::{Outcome, Reply, Source};
use crate::meta::state::{Phase, State};
use crate::segment::Version;
use crate::steering::Labels;

impl State {
    /// Records a version's attributes, unless the version does not exist or already has some.
    pub(in crate::meta) fn attach(&mut self, id: SegmentId, version: Version, attributes: &Attributes) {
        let exists = self.segments.get(&id).is_some_and(|segment| segment.versions.contains_key(&version));
        if exists && self.attributes_of(id, version).is_none() {
            self.attributes.insert((id, version), Arc::new(attributes.clone()));
        }
    }

    /// Records the labels of a version, if it exists. An empty value is no label.
    pub(in crate::meta) fn label(&mut self, id: SegmentId, version: Version, labels: &Labels) {
        let mut labels = labels.clone();
        labels.retain(|_, value| !value.is_empty());
        if !labels.is_empty() && self.version(id, version).is_some() {
            self.labels.insert((id, version), Arc::new(labels));
        }
    }

    /// Restores the attributes of versions that were restored from another cluster (R12).
    pub(super) fn reattach(&mut self, source: Source, versions: &[(SegmentId, Version, Attributes)]) -> Reply {
        // In a later phase, the step is a duplicate.
        if self.origin_of(source)?.phase == Phase::Loading {
            versions.iter().for_each(|(id, version, attributes)| self.attach(*id, *version, attributes));
        }
        Ok(Outcome::Done)
    }
}
