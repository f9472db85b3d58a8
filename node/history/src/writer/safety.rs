//! A writer's changes to the [safety pins](crate::safety) of its history.

use std::collections::BTreeSet;

use cairn_store::safety::{Candidate, displaced};
use cairn_store::segment::Version;

use super::Writer;
use crate::error::Error;
use crate::format::head::Head;
use crate::format::note::SafetyNote;

impl Writer {
    /// Returns whether [`Writer::append`] would add this version.
    pub async fn can_append(&self, version: Version) -> bool {
        version > self.newest() && version >= self.highest.lock().await.0
    }

    /// Returns whether the head pins this version.
    pub async fn has_pinned(&self, version: Version) -> bool {
        self.tenure.lock().await.head.pins.contains(&version)
    }

    /// Pins the newest version for `new`, and ends the safety pins that `lasts` rejects or that `new` displaces. The
    /// caller must not append meanwhile. Sends no request unless something changes, or the notes are still unknown.
    ///
    /// A pin that `is_ending` lasts only until the next upload, and does not count towards the limit.
    ///
    /// Only the newest version can be pinned, because a sweep may be deleting any other.
    pub async fn update_safety_pins(
        &self,
        new: Option<SafetyNote>,
        lasts: impl Fn(&SafetyNote) -> bool,
        is_ending: impl Fn(&SafetyNote) -> bool,
    ) -> Result<(), Error> {
        let mut known = self.safety_notes.lock().await;
        // The notes are listed again after a failure, which may have left the head unwritten.
        let is_sure = known.is_some();
        let pins = self.tenure.lock().await.head.pins.clone();
        let new = new.filter(|note| note.version == self.newest() && !pins.contains(&note.version) && lasts(note));
        if pins.is_empty() && new.is_none() && !is_sure {
            return Ok(());
        }
        let stored = match known.take() {
            Some(stored) => stored,
            None => self.history.safety_notes().await?,
        };
        let lasting = stored.iter().filter(|note| pins.contains(&note.version) && lasts(note));
        let (ending, mut wanted): (Vec<SafetyNote>, Vec<_>) = lasting.copied().chain(new).partition(is_ending);
        while let Some(surplus) = displaced_among(&wanted) {
            wanted.retain(|note| note.version != surplus);
        }
        wanted.extend(ending);
        wanted.sort_unstable();

        for note in wanted.iter().filter(|note| !stored.contains(note)) {
            self.history.write_safety_note(*note).await?;
        }
        let versions = |notes: &[SafetyNote]| notes.iter().map(|note| note.version).collect::<BTreeSet<_>>();
        let ended = &versions(&stored) - &versions(&wanted);
        let added = &versions(&wanted) - &pins;
        // The head may get a user's pin at any time, so the change is relative.
        let change = |head: &mut Head| {
            head.pins.retain(|version| !ended.contains(version) || head.kept.contains(version));
            head.pins.extend(&added);
        };
        // A successor may continue from an upload that was never confirmed, so the pin must be stored before that upload.
        if !added.is_empty() || !ended.is_disjoint(&pins) || !is_sure && !stored.is_empty() {
            self.write_pins(change).await?;
        }
        for note in stored.iter().filter(|note| !wanted.contains(note)) {
            self.history.host.delete(&self.history.key(note)).await?;
        }
        *known = Some(wanted);
        Ok(())
    }
}

/// Chooses a pin beyond the limit, by the rule of a cluster.
fn displaced_among(notes: &[SafetyNote]) -> Option<Version> {
    let candidate = |&SafetyNote { version, cause, size, since, .. }: &SafetyNote| Candidate {
        version,
        cause,
        size,
        time: since.0,
        is_held: false,
    };
    displaced(&notes.iter().map(candidate).collect::<Vec<_>>())
}
