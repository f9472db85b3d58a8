//! The copies that this process has open. They may already be deleted, and must stay readable (R13).

use std::sync::{Arc, Weak};

use super::Position;
use crate::digest::Digest;
use crate::disk::{CopyInfo, ReadAt};

/// The list is searched for closed files once it has at least this many entries.
const PRUNED_LENGTH_MIN: usize = 64;

/// One open copy.
#[derive(Debug)]
pub(super) struct Reader {
    /// Its base, or its plain file, which may become a base.
    file: Weak<dyn ReadAt>,
    pub(super) digest: Digest,
    pub(super) position: Option<Position>,
}

/// The open copies.
#[derive(Debug, Default)]
pub(super) struct Readers {
    all: Vec<Reader>,
    /// The length at which closed files are next removed.
    pruned_at: usize,
}

impl Readers {
    /// Records that a copy is open for as long as `file` exists.
    pub(super) fn add(&mut self, info: &CopyInfo, file: &Arc<dyn ReadAt>) {
        if self.all.len() >= self.pruned_at {
            self.all.retain(Reader::is_open);
            self.pruned_at = PRUNED_LENGTH_MIN.max(2 * self.all.len());
        }
        self.all.push(Reader { file: Arc::downgrade(file), digest: info.digest, position: info.position });
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &Reader> {
        self.all.iter().filter(|reader| reader.is_open())
    }
}

impl Reader {
    fn is_open(&self) -> bool {
        self.file.strong_count() > 0
    }
}
