//! Copies that are published by a note in the [tail](super::tail) of their stack.
//!
//! Most versions of a name that is saved many times a second are deleted before they need a `.toc`. The others get one
//! before the start of the tail moves past their notes (R10). A start finds the copies of all notes again, including
//! deleted ones, which the collector deletes again.

use std::io::{self, ErrorKind};

use uuid::Uuid;

use super::tail::{TAIL_BYTES, Tail};
use super::writer::Unpublished;
use crate::disk::layout::{Disk, at};
use crate::disk::read::lost;
use crate::disk::{CopyInfo, Toc};
use crate::id::{CopyId, StackId};

/// Maximum number of copies that have only a note. Further ones get a `.toc`.
const NOTED_MAX: usize = 64 << 10;

impl Disk {
    /// Works like [`Disk::publish_patched`], but usually with one fsync and no new file. `secret` is random.
    pub fn publish_noted(&self, mut version: Unpublished, toc: &Toc, secret: Uuid) -> io::Result<()> {
        if !version.file.has_room_for_note() || self.tails.lock().copies.len() >= NOTED_MAX {
            return self.publish_patched(version, toc);
        }
        let _lock = self.lock_copy(toc.copy);
        self.check_unused(toc.copy)?;
        version.check_digest(toc.digest)?;
        let position = version.position();
        let tail = match self.tails.of(position.stack) {
            Some(tail) => tail,
            None => {
                let _files = self.tails.lock_files();
                self.write_tail(position.stack, Tail { from: position.record, secret })?
            }
        };
        let info = CopyInfo { position: Some(position), ..toc.info() };
        version.file.add_note(&tail, info.clone())?;
        self.sync_patch(&mut version)?;
        self.registry.keep(toc.copy, position);
        self.tails.add(info);
        Ok(())
    }

    /// Returns whether a copy has a note in place of its `.toc`. This call does not block.
    pub fn is_noted(&self, copy: CopyId) -> bool {
        self.tails.lock().copies.contains_key(&copy)
    }

    /// Returns whether any stack has a tail. This call does not block.
    pub fn has_tails(&self) -> bool {
        !self.tails.lock().stacks.is_empty()
    }

    /// Gives a `.toc` to each copy that had only a note at the previous call already, and shortens or ends the tails.
    pub fn shorten_tails(&self) -> io::Result<()> {
        let mut old = Vec::new();
        for (copy, noted) in &mut self.tails.lock().copies {
            old.extend(std::mem::replace(&mut noted.is_old, true).then_some(*copy));
        }
        // A tail can end even on a full disk.
        let unless_full = |done: io::Result<()>| {
            done.or_else(|error| (error.kind() == ErrorKind::StorageFull).then_some(()).ok_or(error))
        };
        unless_full(old.into_iter().try_for_each(|copy| {
            let _lock = self.lock_copy(copy);
            self.write_noted(copy)
        }))?;
        let stacks: Vec<StackId> = self.tails.lock().stacks.keys().copied().collect();
        stacks.into_iter().try_for_each(|stack| unless_full(self.shorten_tail(stack)))
    }

    fn shorten_tail(&self, stack: StackId) -> io::Result<()> {
        let _files = self.tails.lock_files();
        let mut table = self.tails.lock();
        let Some(tail) = table.stacks.get(&stack).copied() else { return Ok(()) };
        let positions = table.copies.values().filter_map(|noted| noted.info.position);
        let first = positions.filter(|position| position.stack == stack).map(|position| position.record).min();
        // A writer may be about to add a note.
        let has_ended = first.is_none() && !self.registry.has_writer(stack);
        if has_ended {
            table.stacks.remove(&stack);
        }
        drop(table);
        match first {
            Some(from) if from > tail.from => self.write_tail(stack, Tail { from, ..tail }).map(drop),
            None if has_ended => self.remove(&self.tail(stack)).and_then(|_| self.sync_folder(&self.segments())),
            _ => Ok(()),
        }
    }

    /// Durably replaces a `.tail` file. The caller holds the lock of those files.
    fn write_tail(&self, stack: StackId, tail: Tail) -> io::Result<Tail> {
        let (path, draft) = (self.tail(stack), self.tail_draft(stack));
        self.remove(&draft)?;
        let mut file = self.files.secret_draft(&draft).map_err(at(&draft))?;
        file.append(&tail.encode()?).and_then(|()| file.sync()).map_err(at(&draft))?;
        self.files.rename(&draft, &path).map_err(at(&path))?;
        self.sync_folder(&self.segments())?;
        self.tails.set(stack, tail);
        Ok(tail)
    }

    /// Writes the `.toc` of a copy that has only a note. The caller holds the copy's lock.
    pub(in crate::disk) fn write_noted(&self, copy: CopyId) -> io::Result<()> {
        self.tails.info(copy).map_or(Ok(()), |info| self.write_toc(copy, &info.encode()?))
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
            self.tails.set(stack, tail);
            for info in tail.copies(stack, patches.as_ref()).map_err(at(&path))? {
                if !self.exists(&self.toc(info.copy))? && !self.is_quarantined(info.copy)? {
                    self.tails.add(info.clone());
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
