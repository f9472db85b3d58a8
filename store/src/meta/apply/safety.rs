//! Commands and queries for safety pins (R27).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::id::{NodeId, SegmentId};
use crate::level::Level;
use crate::meta::SafetyCommand;
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::State;
use crate::safety::{
    BACKUP_LABEL, Candidate, Cause, HELD_EDITS_MAX, SAFETY_PIN_TTL, SAFETY_PINS_MAX, SafetyPin, displaced,
};
use crate::segment::{LABELS_MAX, Segment, Version};
use crate::steering::Labels;
use crate::time::WallTime;

impl State {
    /// Returns whether the segment's versions get safety pins.
    pub fn has_safety_net(&self, id: SegmentId) -> bool {
        self.level >= Level::SAFETY_PINS && self.applications.contains_key(&id)
    }

    /// Returns the segment's safety pins that are in effect, the oldest first.
    pub fn safety_pins_of(&self, segment: &Segment) -> impl DoubleEndedIterator<Item = (Version, SafetyPin)> {
        let range = (segment.id, Version::NONE)..(segment.id, segment.head);
        self.safety_pins.range(range).map(|((_, version), pin)| (*version, *pin))
    }

    /// Returns the cause of the pin that takes effect with the segment's next version.
    pub fn pending_safety_pin(&self, segment: &Segment) -> Option<Cause> {
        self.safety_pins.get(&(segment.id, segment.head)).map(|pin| pin.cause)
    }

    /// Returns the versions to which no agent may go back: those that only a safety pin keeps, and those before an
    /// operator's rollback.
    pub fn barred_versions(&self, segment: &Segment) -> BTreeSet<Version> {
        let ordered =
            self.safety_pins_of(segment).rfind(|(_, pin)| pin.cause.is_ordered()).map(|(version, _)| version);
        let undone = segment.versions.keys().copied().filter(|version| Some(*version) <= ordered);
        undone.chain(self.kept_only_for_safety(segment).into_iter().map(|(version, _)| version)).collect()
    }

    /// Returns the commands that end the expired pins.
    pub fn expired_safety_pins(&self) -> impl Iterator<Item = SafetyCommand> {
        let expired = self.safety_pins.iter().filter(|(_, pin)| pin.has_expired(self.time));
        expired.map(|(&(segment, version), pin)| SafetyCommand::End { segment, version, cause: pin.cause })
    }

    /// Returns the command that ends the least valuable pin whose version takes room on one of these nodes: a pin for
    /// a crash, one for shrinking, or else the oldest.
    pub fn next_to_give_way(&self, is_full: impl Fn(NodeId) -> bool) -> Option<SafetyCommand> {
        let ids: BTreeSet<SegmentId> = self.safety_pins.keys().map(|(id, _)| *id).collect();
        let pins = ids.iter().filter_map(|id| self.segments.get(id)).flat_map(|segment| {
            self.kept_only_for_safety(segment).into_iter().map(|(version, pin)| (segment.id, version, pin))
        });
        let takes_room =
            |id, version| self.version(id, version).is_some_and(|it| it.copies.iter().any(|copy| is_full(copy.node)));
        pins.filter(|(id, version, pin)| pin.held_for.is_none() && takes_room(*id, *version))
            .min_by_key(|(.., pin)| (pin.cause.min(Cause::UnknownDescent), pin.until))
            .map(|(segment, version, pin)| SafetyCommand::End { segment, version, cause: pin.cause })
    }

    /// Returns the state for a backup, in which a label stands for each pin that is in effect. A version without room
    /// for that label gets an ordinary pin.
    pub(in crate::meta) fn with_safety_pins_as_labels(&self) -> Self {
        let mut state = Self { safety_pins: Default::default(), ..self.clone() };
        for (&(id, version), pin) in &self.safety_pins {
            if self.segments.get(&id).is_none_or(|segment| version >= segment.head) {
                continue;
            }
            let mut labels = self.labels_of(id, version).cloned().unwrap_or_default();
            labels.insert(BACKUP_LABEL.into(), pin.to_label());
            if labels.len() <= LABELS_MAX {
                state.labels.insert((id, version), Arc::new(labels));
            } else {
                // This fails only at the limit of ordinary pins.
                let _ = state.pin(id, version);
            }
        }
        state
    }

    /// Restores the pin that the labels of a backup describe (R12). Returns the other labels.
    pub(super) fn restore_safety_pin(&mut self, id: SegmentId, version: Version, labels: &Labels) -> Labels {
        let mut rest = labels.clone();
        let pin = rest.remove(BACKUP_LABEL).and_then(|value| SafetyPin::from_label(&value, self.time));
        let Some(pin) = pin.filter(|_| self.level >= Level::SAFETY_PINS) else { return labels.clone() };
        // The labels come from a file, so they cannot be trusted to satisfy the invariants.
        let fits = self.segments.get(&id).is_some_and(|segment| {
            let is_earlier = version < segment.head && segment.versions.contains_key(&version);
            is_earlier && self.safety_pins_of(segment).count() < SAFETY_PINS_MAX
        });
        if fits {
            self.safety_pins.insert((id, version), pin);
        }
        rest
    }

    fn kept_only_for_safety(&self, segment: &Segment) -> Vec<(Version, SafetyPin)> {
        let mut without = segment.clone();
        Self { safety_pins: Default::default(), ..self.clone() }.retain(&mut without);
        self.safety_pins_of(segment).filter(|(version, _)| !without.versions.contains_key(version)).collect()
    }

    pub(super) fn change_safety_pin(&mut self, command: SafetyCommand, now: WallTime) -> Reply {
        match command {
            SafetyCommand::Shrinking { segment, version } => self.safeguard(segment, version, Cause::Shrunk, now),
            SafetyCommand::End { segment, version, cause } => {
                if self.safety_pins.get(&(segment, version)).is_none_or(|pin| pin.cause != cause) {
                    return Ok(Outcome::Done);
                }
                self.safety_pins.remove(&(segment, version));
                self.retain_better(segment)
            }
        }
    }

    /// Gives the newest version a pending pin.
    pub(super) fn safeguard(&mut self, id: SegmentId, version: Version, cause: Cause, now: WallTime) -> Reply {
        let segment = self.segment(id)?;
        if segment.head != version || version == Version::NONE {
            return Err(Rejection::HeadMoved { head: segment.head });
        }
        let cause = self.pending_safety_pin(segment).map_or(cause, |pending| pending.max(cause));
        let pin = SafetyPin { cause, since: now, until: self.time.after(SAFETY_PIN_TTL), held_for: None };
        self.safety_pins.insert((id, version), pin);
        Ok(Outcome::Done)
    }

    /// Puts the pending pin into effect. `segment` has just got its next version, and retention follows.
    pub(super) fn settle_safety_pin(&mut self, segment: &Segment, now: WallTime) {
        let mut newest_first = segment.versions.iter().rev();
        let (Some((_, new)), Some((&version, former))) = (newest_first.next(), newest_first.next()) else { return };
        let Some(SafetyPin { cause, .. }) = self.safety_pins.remove(&(segment.id, version)) else { return };
        if new.digest == former.digest {
            return;
        }
        let held_for = segment.owner.filter(|_| cause == Cause::Changed);
        let pin = SafetyPin { cause, since: now, until: self.time.after(SAFETY_PIN_TTL), held_for };
        self.safety_pins.insert((segment.id, version), pin);

        let edits = self.safety_pins_of(segment).rev().filter(|(_, pin)| pin.cause == Cause::Changed);
        for (version, pin) in edits.skip(HELD_EDITS_MAX).collect::<Vec<_>>() {
            self.safety_pins.insert((segment.id, version), SafetyPin { held_for: None, ..pin });
        }
        let candidates = self.safety_pins_of(segment).map(|(version, pin)| Candidate {
            version,
            cause: pin.cause,
            size: segment.versions.get(&version).map_or(0, |record| record.size),
            time: pin.until.0,
            is_held: pin.held_for.is_some(),
        });
        if let Some(version) = displaced(&candidates.collect::<Vec<_>>()) {
            self.safety_pins.remove(&(segment.id, version));
        }
    }

    /// Records that the command starts from exactly this version, so that its successor continues it after all.
    pub(super) fn void_safety_pin(&mut self, id: SegmentId, version: Version) {
        let Some(pin) = self.safety_pins.get(&(id, version)).copied() else { return };
        let is_pending = self.segments.get(&id).is_some_and(|segment| segment.head == version);
        match pin.cause {
            Cause::Crashed | Cause::Changed | Cause::UnknownDescent if is_pending => {
                self.safety_pins.remove(&(id, version));
            }
            // The first save was faster than the report, and may have needed a pin for shrinking.
            Cause::Changed => {
                let pin = SafetyPin { cause: Cause::UnknownDescent, held_for: None, ..pin };
                self.safety_pins.insert((id, version), pin);
            }
            _ => {}
        }
    }

    /// Records that the command has run well on `node`, and needs no version below `needed`.
    pub(super) fn release_held_pins(&mut self, id: SegmentId, node: NodeId, needed: Version) {
        let older = self.safety_pins.range((id, Version::NONE)..(id, needed));
        let held = older.filter(|(_, pin)| pin.held_for.is_some_and(|editor| editor != node));
        for (key, pin) in held.map(|(key, pin)| (*key, *pin)).collect::<Vec<_>>() {
            self.safety_pins.insert(key, SafetyPin { held_for: None, ..pin });
        }
    }

    /// Ends the pin of one version, or all pins. A pending pin stays, because its cause is still to come.
    pub(super) fn end_safety_pins(&mut self, id: SegmentId, only: Option<Version>) -> Reply {
        let all = self.safety_pins_of(self.segment(id)?).map(|(version, _)| version);
        let meant: Vec<Version> = all.filter(|version| only.is_none_or(|only| only == *version)).collect();
        for version in &meant {
            self.safety_pins.remove(&(id, *version));
        }
        if meant.is_empty() { Ok(Outcome::Done) } else { self.retain_better(id) }
    }
}
