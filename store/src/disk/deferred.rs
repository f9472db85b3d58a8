//! Copies that exist only in the journal so far.
//!
//! Creating and deleting two files costs more than everything else that a node does for a small copy. A busy node
//! therefore writes them only when the copy is first opened, or when its part of the journal is retired. A version
//! that has been replaced by then never gets files.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::layout::{Disk, at};
use super::{SmallCopy, Toc};
use crate::id::CopyId;

/// The place of a copy's bytes in the journal.
#[derive(Clone, Debug)]
pub struct Place {
    pub(super) part: PathBuf,
    pub(super) offset: u64,
}

/// The deferred copies. The lock is held while the files of one are written.
#[derive(Debug, Default)]
pub(super) struct Deferred(Mutex<BTreeMap<CopyId, SmallCopy<Place>>>);

impl Deferred {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<CopyId, SmallCopy<Place>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn toc(&self, copy: CopyId) -> Option<Toc> {
        self.lock().get(&copy).map(|deferred| deferred.toc.clone())
    }

    /// Forgets a copy, and returns whether it was deferred.
    pub(super) fn remove(&self, copy: CopyId) -> bool {
        self.lock().remove(&copy).is_some()
    }
}

impl Disk {
    /// Makes a copy in the journal available, without writing its files yet.
    pub fn defer<B>(&self, copy: &SmallCopy<B>, place: Place) {
        let deferred = SmallCopy { toc: copy.toc.clone(), holes: copy.holes.clone(), bytes: place };
        self.deferred.lock().insert(copy.toc.copy, deferred);
    }

    /// Writes the files of a copy if they were deferred. After a failure they still are.
    pub fn write_deferred(&self, copy: CopyId) -> io::Result<()> {
        let mut deferred = self.deferred.lock();
        let Some(SmallCopy { toc, holes, bytes: Place { part, offset } }) = deferred.get(&copy) else {
            return Ok(());
        };
        let mut bytes = vec![0; usize::try_from(toc.table.size()).unwrap_or(0)];
        self.files.open(part).and_then(|part| part.read_exact_at(&mut bytes, *offset)).map_err(at(part))?;
        self.write_unsynced(&SmallCopy { toc: toc.clone(), holes: holes.clone(), bytes })?;
        deferred.remove(&copy);
        Ok(())
    }
}
