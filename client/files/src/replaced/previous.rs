//! The previous content of an output path.

use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{files_of, remove_copy};
use crate::sqlite::{INDEX, with_end};
use crate::tree::{Fingerprint, Selection};

/// Records where the previous content of an output was kept. Clones share the record.
#[derive(Clone, Debug, Default)]
pub struct Replaced(Arc<Mutex<PreviousContent>>);

#[derive(Debug, Default)]
struct PreviousContent {
    stays: Option<PathBuf>,
    is_removed: bool,
    written: Option<Fingerprint>,
}

impl Replaced {
    /// Records that the directory at `path` holds only a saved version, so that the next load replaces it without a
    /// copy, provided that it stays as it is now.
    pub fn set_saved(&self, path: &Path) {
        self.set_written(Fingerprint::of(path).ok());
    }

    /// Returns whether the directory at `path` is still as the last load has written it, apart from further entries that
    /// `selection` excludes.
    pub fn is_unchanged(&self, path: &Path, selection: &Selection) -> bool {
        self.written().is_some_and(|written| written.describes(path, selection))
    }

    /// Takes the path at which the previous content was kept. Returns `None` if there was no content worth keeping,
    /// or if the path has already been taken.
    pub fn take(&self) -> Option<PathBuf> {
        self.lock().stays.take()
    }

    pub(crate) fn set(&self, stays: PathBuf) {
        self.lock().stays = Some(stays);
    }

    /// Returns whether the previous content was a directory that was removed, because it held only a saved version.
    pub fn is_removed(&self) -> bool {
        self.lock().is_removed
    }

    pub(crate) fn set_removed(&self) {
        self.lock().is_removed = true;
    }

    /// Records the first non-empty file of a copy, or removes the copy if all its files are empty.
    pub(crate) fn set_copy(&self, copy: &Path) {
        let files = files_of(copy);
        let has_data = |(file, there): &(PathBuf, Metadata)| there.len() > 0 && *file != with_end(copy, INDEX);
        match files.into_iter().find(has_data) {
            Some((file, _)) => self.set(file),
            // An empty copy is harmless if it cannot be removed.
            None => drop(remove_copy(copy)),
        }
    }

    /// Returns the fingerprint of the directory that was written last, for file systems without extended attributes.
    pub(crate) fn written(&self) -> Option<Fingerprint> {
        self.lock().written
    }

    /// Records the fingerprint of the content that a load has written.
    pub fn set_written(&self, written: Option<Fingerprint>) {
        self.lock().written = written;
    }

    fn lock(&self) -> MutexGuard<'_, PreviousContent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
