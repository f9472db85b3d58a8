//! The notes that distinguish a history's safety pins from its other pins, and say when they end.
//!
//! The head's `pins` keeps the version, under any release. The head can take no further key, so each safety pin also has an
//! empty object whose name describes it. A note is written before its pin and deleted after it, and a pin without a note
//! never expires.

use std::fmt;

use cairn_store::safety::{Cause, SAFETY_PIN_TTL};
use cairn_store::segment::Version;
use cairn_store::time::WallTime;
use futures::{StreamExt, TryStreamExt, stream};

use crate::error::Error;
use crate::history::History;

const PREFIX: &str = "safety";
/// Maximum number of notes that one listing reads. Further ones are read once these have been deleted.
const NOTES_MAX: usize = 1024;

/// The description of one safety pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SafetyNote {
    /// The pinned version.
    pub version: Version,
    /// The time at which the pin took effect.
    pub since: WallTime,
    /// The generation of the segment that has the same pin. A later one has only imported the newest version.
    pub generation: u64,
    /// The reason.
    pub cause: Cause,
}

impl SafetyNote {
    /// Returns whether the pin is due to end.
    pub fn has_expired(&self, now: WallTime) -> bool {
        u128::from(now.0.saturating_sub(self.since.0)) >= SAFETY_PIN_TTL.as_millis()
    }

    fn parse(name: &str) -> Option<Self> {
        let mut fields = name.split('-').skip(1);
        let mut number = || fields.next()?.parse().ok();
        let (version, since, generation) = (Version(number()?), WallTime(number()?), number()?);
        let word = fields.next()?;
        let cause = Cause::ALL.into_iter().find(|cause| cause.as_str() == word)?;
        Some(Self { version, since, generation, cause }).filter(|note| note.to_string() == name)
    }
}

impl fmt::Display for SafetyNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}-{}-{}-{}-{}", self.version, self.since.0, self.generation, self.cause.as_str())
    }
}

impl History {
    /// Returns the notes of the pins that the head has, the oldest first.
    pub async fn safety_pins(&self) -> Result<Vec<SafetyNote>, Error> {
        let pins = self.read_head().await?.map(|found| found.head.pins).unwrap_or_default();
        let notes = if pins.is_empty() { Vec::new() } else { self.safety_notes().await? };
        Ok(notes.into_iter().filter(|note| pins.contains(&note.version)).collect())
    }

    /// Lists all notes, the oldest first.
    pub(crate) async fn safety_notes(&self) -> Result<Vec<SafetyNote>, Error> {
        let (prefix, after) = (self.key(""), self.key(PREFIX));
        let note_of = |key: &str| SafetyNote::parse(key.strip_prefix(&prefix)?);
        let listed = self.host.list(prefix.trim_end_matches('/'), &after);
        let notes = listed.try_filter_map(|entry| std::future::ready(Ok(note_of(&entry.key))));
        let mut notes: Vec<_> = notes.take(NOTES_MAX).try_collect().await?;
        notes.sort();
        Ok(notes)
    }

    pub(crate) async fn write_safety_note(&self, note: SafetyNote) -> Result<(), Error> {
        self.host.put(&self.key(note), 0, stream::empty().boxed()).await
    }

    /// Deletes the notes of all pins, which the head no longer has.
    pub(crate) async fn delete_safety_notes(&self) -> Result<(), Error> {
        for note in self.safety_notes().await? {
            self.host.delete(&self.key(note)).await?;
        }
        Ok(())
    }
}
