//! Copies that are in the journal and have no files yet.
//!
//! Creating and deleting two files costs more than everything else that a node does for a small copy. A busy node
//! therefore writes them only when the copy is first opened, or when its part of the journal is retired. A version
//! that has been replaced by then never gets files.

use std::io::{self, ErrorKind};

use super::ReadAt;
use super::layout::{Disk, at};
use super::small::{Place, SmallCopy};
use crate::id::CopyId;

impl Disk {
    /// Makes a copy in the journal available, without writing its files yet.
    pub fn defer<B>(&self, copy: &SmallCopy<B>, place: Place) {
        let deferred = SmallCopy { toc: copy.toc.clone(), holes: copy.holes.clone(), bytes: place };
        self.deferred.lock().insert(copy.toc.copy, deferred);
    }

    /// Writes the files of a copy if they were deferred. After a failure they still are.
    pub fn write_deferred(&self, copy: CopyId) -> io::Result<()> {
        let mut deferred = self.deferred.lock();
        let Some(found) = deferred.get(&copy) else { return Ok(()) };
        self.write_unsynced(&self.read_deferred(found)?)?;
        deferred.remove(&copy);
        Ok(())
    }

    /// Writes the files of a copy if they were deferred. If the disk is full, returns its bytes from the journal.
    pub(super) fn open_deferred(&self, copy: CopyId) -> io::Result<Option<Box<dyn ReadAt>>> {
        match self.write_deferred(copy) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                let found = self.deferred.lock().get(&copy).map(|found| self.read_deferred(found)).transpose()?;
                Ok(found.map(|found| Box::new(found) as _))
            }
            written => written.map(|()| None),
        }
    }

    fn read_deferred(&self, SmallCopy { toc, holes, bytes: place }: &SmallCopy<Place>) -> io::Result<SmallCopy> {
        let mut bytes = vec![0; usize::try_from(toc.table.size()).unwrap_or(0)];
        let read = self.files.open(&place.part).and_then(|part| part.read_exact_at(&mut bytes, place.offset));
        read.map_err(at(&place.part))?;
        Ok(SmallCopy { toc: toc.clone(), holes: holes.clone(), bytes })
    }
}
