//! Restoring a new cluster from the state of another (R12). Segments are restored without owners and copies, and with
//! epochs above all that the source cluster issued.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::id::ClusterId;
use crate::meta::apply::version::check_labels;
use crate::meta::command::{Outcome, Rejection, Reply, Source};
use crate::meta::state::{ANCESTORS_MAX, Origin, Phase, State, VERSIONS_MAX};
use crate::segment::{Epoch, KEEP_MAX, PINS_MAX, REPLICAS_MAX, SIZE_MAX, Segment, Version, VersionRecord};

impl State {
    /// Returns the phase of the recovery, or `None` if the cluster was not restored.
    pub fn phase(&self) -> Option<Phase> {
        self.origin.as_ref().map(|origin| origin.phase)
    }

    /// Returns whether nodes may still hold copies that this state does not know. Nothing is deleted or repaired
    /// meanwhile.
    pub fn is_recovering(&self) -> bool {
        self.phase().is_some_and(|phase| phase != Phase::Over)
    }

    pub(super) fn restore(&mut self, source: Source, ancestors: &[ClusterId], floor: Epoch) -> Reply {
        if let Some(origin) = &self.origin {
            return if origin.source == source {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::OtherSource(origin.source))
            };
        }
        if !self.segments.is_empty() {
            return Err(Rejection::HasSegments);
        }
        if Some(source.cluster) == self.cluster {
            return Err(Rejection::OutOfBounds("a state of this very cluster".into()));
        }
        if !floor.begins_generation() {
            return Err(Rejection::OutOfBounds("the first epoch".into()));
        }
        let ancestors: BTreeSet<ClusterId> = ancestors.iter().copied().chain([source.cluster]).collect();
        if ancestors.len() > ANCESTORS_MAX {
            return Err(Rejection::OutOfBounds("the number of ancestors".into()));
        }
        let (since, phase) = (self.time, Phase::Loading);
        self.origin = Some(Arc::new(Origin { source, ancestors, floor, since, phase }));
        Ok(Outcome::Done)
    }

    pub(super) fn readmit(&mut self, source: Source, segments: &[Segment]) -> Reply {
        let origin = self.origin_of(source)?;
        if origin.phase != Phase::Loading {
            // The step is a duplicate.
            return Ok(Outcome::Done);
        }
        // A segment from an earlier step may have been removed since.
        let is_new =
            |segment: &&Segment| !self.segments.contains_key(&segment.id) && !self.gone.contains_key(&segment.id);
        let new: Vec<&Segment> = segments.iter().filter(is_new).collect();
        let mut names = BTreeSet::new();
        for segment in &new {
            self.check_readmitted(segment, origin.floor)?;
            if self.names.contains_key(&segment.name) || !names.insert(&segment.name) {
                return Err(Rejection::NameTaken { owner: None });
            }
        }
        let floor = origin.floor;
        for segment in new {
            self.epochs.remove(&segment.name);
            self.put(Segment { epoch: floor, revision: self.revision, ..segment.without_holders() });
        }
        Ok(Outcome::Done)
    }

    pub(super) fn restored(&mut self, source: Source) -> Reply {
        self.origin_of(source)?;
        self.advance(Phase::Adopting)
    }

    pub(super) fn resume(&mut self) -> Reply {
        match self.phase() {
            None => Err(Rejection::NotRecovering),
            Some(Phase::Loading) => Err(Rejection::Restoring),
            Some(phase @ (Phase::Adopting | Phase::Over)) => {
                // The nodes of the former cluster that have not rejoined still hold its key.
                self.access.is_key_exposed |= phase == Phase::Adopting && self.access.cluster_key.is_some();
                self.end_former_invitations();
                self.advance(Phase::Over)
            }
        }
    }

    pub(super) fn origin_of(&self, source: Source) -> Result<&Origin, Rejection> {
        let origin = self.origin.as_ref().ok_or(Rejection::NotRecovering)?;
        if origin.source == source { Ok(origin) } else { Err(Rejection::OtherSource(origin.source)) }
    }

    /// Moves to `phase`. The phase never goes back.
    fn advance(&mut self, phase: Phase) -> Reply {
        if let Some(origin) = &self.origin
            && origin.phase < phase
        {
            let was_loading = origin.phase == Phase::Loading;
            self.origin = Some(Arc::new(Origin { phase, ..Origin::clone(origin) }));
            if was_loading {
                self.inherit_footprint();
            }
        }
        Ok(Outcome::Done)
    }

    /// Validates a restored segment. It comes from a file, so it cannot be trusted to satisfy the invariants.
    pub(super) fn check_readmitted(&self, segment: &Segment, floor: Epoch) -> Result<(), Rejection> {
        let Segment { versions, head, .. } = segment;
        let sound = |(version, record): (&Version, &Arc<VersionRecord>)| {
            *version != Version::NONE
                && record.size <= SIZE_MAX
                && record.wanted <= REPLICAS_MAX
                && record.epoch <= segment.epoch
        };
        let wrong = if versions.is_empty() || versions.keys().next_back() != Some(head) {
            "the head of a segment"
        } else if versions.len() > VERSIONS_MAX || !(1..=KEEP_MAX).contains(&segment.keep) {
            "the number of versions to keep"
        } else if !versions.iter().all(sound) || versions.values().filter(|record| record.pinned).count() > PINS_MAX {
            "a version"
        } else if segment.epoch >= floor {
            "the epoch of a segment"
        } else {
            return check_labels(&segment.labels);
        };
        Err(Rejection::OutOfBounds(format!("{wrong} ({})", segment.name)))
    }
}
