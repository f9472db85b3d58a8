//! Copies that 0.3.0 has published by a note in the [tail](super::tail) of their stack.
//!
//! A start only reads the notes into memory, so it is quick and works on a full disk. It also finds deleted copies. The
//! collector deletes those again, and then converts the others.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::tail::{TAIL_BYTES, Tail};
use crate::disk::CopyInfo;
use crate::disk::layout::{Disk, at};
use crate::disk::read::lost;
use crate::id::CopyId;

/// The copies that have only a note.
#[derive(Debug, Default)]
pub(in crate::disk) struct Notes(Mutex<BTreeMap<CopyId, CopyInfo>>);

impl Notes {
    pub(in crate::disk) fn info(&self, copy: CopyId) -> Option<CopyInfo> {
        self.lock().get(&copy).cloned()
    }

    /// Forgets a copy, and returns whether it had only a note.
    pub(in crate::disk) fn remove(&self, copy: CopyId) -> bool {
        self.lock().remove(&copy).is_some()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<CopyId, CopyInfo>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk {
    /// Returns whether a copy has a note in place of its `.toc`. This call does not block.
    pub fn is_noted(&self, copy: CopyId) -> bool {
        self.notes.lock().contains_key(&copy)
    }

    /// Gives a `.toc` to each copy that has only a note, and then removes the tails.
    pub fn convert_tails(&self) -> io::Result<()> {
        let copies: Vec<CopyId> = self.notes.lock().keys().copied().collect();
        for copy in copies {
            let _lock = self.lock_copy(copy);
            self.write_noted(copy)?;
        }
        for stack in self.stacks()? {
            if self.exists(&self.tail(stack))? {
                self.remove_tail(stack)?;
                self.sync_folder(&self.segments())?;
            }
        }
        Ok(())
    }

    /// Writes the `.toc` of a copy that has only a note. The caller holds the copy's lock.
    pub(in crate::disk) fn write_noted(&self, copy: CopyId) -> io::Result<()> {
        self.notes.info(copy).map_or(Ok(()), |info| self.write_toc(copy, &info.encode()?))
    }

    /// Makes the tails that the previous process has left durable. After a failed fsync, only the page cache has their
    /// last bytes, so it is emptied.
    pub(in crate::disk) fn sync_tails(&self) -> io::Result<()> {
        for stack in self.stacks()? {
            let path = self.patches(stack);
            if self.exists(&self.tail(stack))?
                && let Some(patches) = unless_lost(self.open_regular(&path))?
            {
                self.files.sync(patches.as_ref()).map_err(at(&path))?;
                patches.forget_cached();
                self.sync_folder(&self.segments())?;
            }
        }
        Ok(())
    }

    /// Finds the copies that have only a note, and lets them be opened. Changes no file.
    pub(in crate::disk) fn read_tails(&self) -> io::Result<Vec<CopyInfo>> {
        let mut found = Vec::new();
        for stack in self.stacks()? {
            let path = self.tail(stack);
            let read = self.files.read(&path, TAIL_BYTES as u64).map_err(lost).map_err(at(&path));
            let Some(tail) = unless_lost(read.and_then(|bytes| Tail::decode(&bytes)))? else { continue };
            let path = self.patches(stack);
            let Some(patches) = unless_lost(self.open_regular(&path))? else { continue };
            if !self.has_stack(stack)? {
                continue;
            }
            for info in tail.copies(stack, patches.as_ref()).map_err(at(&path))? {
                if !self.exists(&self.toc(info.copy))? && !self.is_quarantined(info.copy)? {
                    self.notes.lock().insert(info.copy, info.clone());
                    found.push(info);
                }
            }
        }
        Ok(found)
    }
}

/// Returns `None` for a file that is missing or damaged.
fn unless_lost<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(None),
        read => read.map(Some),
    }
}
