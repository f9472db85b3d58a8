//! The notes that distinguish a history's safety pins from its other pins, and say when they end.
//!
//! The head's `pins` keeps the version, under any release. The head can take no further key, so each safety pin also has an
//! empty object whose name describes it. A note is written before its pin and deleted after it, and a pin without a note
//! never expires. Neither does a user's pin. The notes also restore the pins that a head has lost, because it was put back or rebuilt.

use futures::{StreamExt, TryStreamExt, stream};

use crate::error::Error;
use crate::format::note::{NOTES_MAX, PREFIX, SafetyNote};
use crate::history::History;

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
