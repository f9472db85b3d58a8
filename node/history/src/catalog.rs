//! Describes the versions of a history: their times, their pins and their labels.

use std::collections::BTreeMap;

use cairn_store::segment::Version;
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use futures::{StreamExt, TryStreamExt, stream};

use crate::download::{CONCURRENT_OBJECTS, Download};
use crate::error::Error;
use crate::format::envelope::FRAME_BYTES;
use crate::format::note::SafetyNote;
use crate::format::step::Step;
use crate::history::History;
use crate::plan::{self, Routes};

/// Maximum number of versions whose labels [`History::labels_of`] reads.
const LABELLED_MAX: usize = 100;
/// Number of bytes that it downloads at most, by its estimate.
const LABEL_BYTES_MAX: u64 = 16 << 20;

/// A version that has a path.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// Its number.
    pub version: Version,
    /// The time of its commit.
    pub created: WallTime,
    /// Whether it has a pin that never expires.
    pub is_pinned: bool,
    /// Its safety pin.
    pub safety_pin: Option<SafetyNote>,
    /// An object with its manifest.
    step: Step,
}

impl History {
    /// Returns the versions that have a path, oldest first. It opens none of their objects.
    pub async fn catalog(&self) -> Result<Vec<Entry>, Error> {
        let Some((found, listing)) = self.survey().await? else { return Ok(Vec::new()) };
        let head = found.head;
        let notes = if head.pins.is_empty() { Vec::new() } else { self.safety_notes().await? };
        let entry = |step: Step| {
            let has_pin = head.pins.contains(&step.to);
            let safety_pin = notes.iter().rfind(|note| has_pin && note.version == step.to).copied();
            let is_pinned = has_pin && (safety_pin.is_none() || head.kept.contains(&step.to));
            Entry { version: step.to, created: step.time, is_pinned, safety_pin, step }
        };
        Ok(Routes::new(&plan::live(&head, &listing)).ends().map(entry).collect())
    }

    /// Reads the labels of a version from the first frame of its object.
    pub async fn labels(&self, entry: Entry) -> Result<Labels, Error> {
        Ok(Download::open(self, entry.step, 0).await?.0.manifest.labels)
    }

    /// Reads the labels of the pinned versions and then of the newest ones, within fixed limits. Leaves out a version
    /// whose object cannot be read.
    pub async fn labels_of(&self, entries: &[Entry]) -> Result<BTreeMap<Version, Labels>, Error> {
        let mut chosen = Vec::from_iter(entries.iter().rev().copied());
        chosen.sort_by_key(|entry| !entry.is_pinned);
        let mut bytes = 0;
        let fits = |entry: &Entry| {
            bytes += entry.step.size.min(FRAME_BYTES as u64);
            bytes <= LABEL_BYTES_MAX
        };
        let read = |entry: Entry| async move {
            match self.labels(entry).await {
                Err(Error::Unreadable { .. } | Error::Store(_) | Error::Denied(_)) => Ok(None),
                labels => Ok(Some((entry.version, labels?))),
            }
        };
        let labels = stream::iter(chosen.into_iter().take(LABELLED_MAX).take_while(fits)).map(read);
        labels.buffered(CONCURRENT_OBJECTS).try_filter_map(|read| std::future::ready(Ok(read))).try_collect().await
    }
}
