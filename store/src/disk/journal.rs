//! The journal, which makes many small copies durable with one fsync.
//!
//! A copy is appended to the open *part* of the journal. Once that is synced, the copy exists (R10), and its `.seg` and
//! `.toc` are written without a sync. A part is removed when the files of its copies are durable or deleted. A start
//! writes the files of all remaining parts again.
//!
//! Nothing is appended to a part after a failure or a restart, so a torn entry is never followed by an acknowledged one.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::layout::{Disk, at};
use super::small::{Place, SMALL_BYTES_MAX, SmallCopy};
use super::system::Appender;
use super::{CopyInfo, Toc, is_unreadable};
use crate::crash_point;
use crate::id::CopyId;

/// Extension of a part.
const PART: &str = "journal";

/// The open part of the journal.
pub struct JournalPart {
    path: PathBuf,
    file: Box<dyn Appender>,
    length: u64,
}

impl JournalPart {
    /// Appends the copies, makes them durable and returns their places. After an error, nothing more may be appended.
    pub fn append<B: AsRef<[u8]>>(&mut self, copies: &[&SmallCopy<B>]) -> io::Result<Vec<Place>> {
        let records = copies.iter().map(|copy| copy.record()).collect::<io::Result<Vec<_>>>()?;
        let entries = records.iter().zip(copies).flat_map(|(record, copy)| [record.as_slice(), copy.bytes.as_ref()]);
        crash_point!("journal.append");
        self.file.append(&entries.collect::<Vec<_>>()).map_err(at(&self.path))?;
        crash_point!("journal.written");
        self.file.sync().map_err(at(&self.path))?;
        crash_point!("journal.synced");
        let place = |(record, copy): (&Vec<u8>, &&SmallCopy<B>)| {
            let offset = self.length + record.len() as u64;
            self.length = offset + copy.bytes.as_ref().len() as u64;
            Place { part: self.path.clone(), offset }
        };
        Ok(records.iter().zip(copies).map(place).collect())
    }

    /// Closes the part, and returns its path for [`Disk::retire_part`].
    pub fn close(self) -> PathBuf {
        self.path
    }
}

impl Disk {
    /// Durably creates an empty part. `name` is any unused id.
    pub fn begin_part(&self, name: CopyId) -> io::Result<JournalPart> {
        let path = self.segments().join(format!("{name}.{PART}"));
        let file = self.files.appender(&path).map_err(at(&path))?;
        crash_point!("journal.begun");
        self.sync_folder(&self.segments())?;
        Ok(JournalPart { path, file, length: 0 })
    }

    /// Writes the files of a copy that is in the journal, without a sync. A failure leaves nothing behind.
    pub fn write_unsynced<B: AsRef<[u8]>>(&self, copy: &SmallCopy<B>) -> io::Result<()> {
        let (seg, toc) = (self.seg(copy.toc.copy), self.toc(copy.toc.copy));
        self.unsynced.lock().insert(copy.toc.copy);
        self.files.write_small(&seg, copy.bytes.as_ref(), &copy.holes).map_err(at(&seg))?;
        crash_point!("journal.seg");
        self.write_toc_unsynced(&toc, &copy.toc).inspect_err(|_| drop(self.remove(&seg)))
    }

    /// Returns the file of a copy for an application, and makes its bytes durable first. The application may link the
    /// file, and a replay of the journal would repair only the copy's own name. Returns `None` for a patched copy,
    /// which has no file of its own.
    pub fn hand_out(&self, copy: CopyId) -> io::Result<Option<PathBuf>> {
        let _lock = self.lock_copy(copy);
        if self.read_info(copy).is_ok_and(|info| info.position.is_some()) {
            return Ok(None);
        }
        self.registry.set_private(copy, false);
        self.write_deferred(copy)?;
        let seg = self.seg(copy);
        if self.unsynced.lock().contains(&copy) {
            self.sync_if_present(&seg)?;
        }
        Ok(Some(seg))
    }

    fn sync_if_present(&self, path: &Path) -> io::Result<()> {
        match self.files.open(path).and_then(|file| self.files.sync(file.as_ref())) {
            // The copy has been deleted or quarantined.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            synced => synced.map_err(at(path)),
        }
    }

    fn write_toc_unsynced(&self, path: &Path, toc: &Toc) -> io::Result<()> {
        let bytes = toc.encode()?;
        let mut file = self.files.draft(path).map_err(at(path))?;
        file.append(&bytes).map_err(at(path)).inspect_err(|_| drop(self.remove(path)))
    }

    /// Makes the files of a closed part's `copies` durable, or their absence, and then removes the part.
    pub fn retire_part(&self, part: &Path, copies: &[CopyId]) -> io::Result<()> {
        copies.iter().try_for_each(|copy| self.write_deferred(*copy))?;
        let remaining: Vec<_> = copies.iter().filter(|copy| self.exists(&self.seg(**copy)).unwrap_or(true)).collect();
        let paths = || remaining.iter().flat_map(|copy| [self.seg(**copy), self.toc(**copy)]);
        // Start the write-back of all files, so that the first fsync commits them together.
        paths().filter_map(|path| self.files.open(&path).ok()).for_each(|file| file.forget_cached());
        paths().try_for_each(|path| self.sync_if_present(&path))?;
        for copy in copies {
            self.unsynced.lock().remove(copy);
        }
        self.sync_shards(copies)?;
        crash_point!("journal.covered");
        self.remove(part)?;
        self.sync_folder(&self.segments())
    }

    /// Returns the copies that the next start will write from the journal.
    pub fn journalled(&self) -> io::Result<BTreeSet<CopyId>> {
        let mut copies = BTreeSet::new();
        self.read_journal(|copy| _ = copies.insert(copy.toc.copy))?;
        Ok(copies)
    }

    /// Passes each copy in the journal to `take`, verified. After a crash, its files may be torn or missing.
    pub fn read_journal(&self, mut take: impl FnMut(SmallCopy)) -> io::Result<()> {
        for part in self.parts()? {
            self.read_part(&part, |copy, _| {
                take(copy);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Writes the files of all copies in the journal again, and retires its parts. This also brings back deleted
    /// copies, which the collector deletes again. A part that does not fit on the disk is kept for the next start, and
    /// its copies that lack their files are deferred and passed to `report`.
    pub(super) fn replay_journal(&self, report: &mut dyn FnMut(CopyInfo)) -> io::Result<()> {
        for part in self.parts()? {
            let (mut copies, mut fits) = (Vec::new(), true);
            self.read_part(&part, |copy, place| {
                copies.push(copy.toc.copy);
                match self.write_again(&copy) {
                    Err(error) if error.kind() == ErrorKind::StorageFull => {
                        fits = false;
                        // A torn file would be quarantined, and the copy would then be left out of the next replay.
                        if !self.has_files(&copy) {
                            self.unlink(copy.toc.copy)?;
                            self.defer(&copy, place);
                            report(copy.toc.info());
                        }
                    }
                    written => written?,
                }
                crash_point!("journal.replayed");
                Ok(())
            })?;
            if fits {
                self.retire_part(&part, &copies)?;
            }
        }
        Ok(())
    }

    /// Returns whether both files of a copy are intact.
    fn has_files(&self, copy: &SmallCopy) -> bool {
        let bytes = self.files.read(&self.seg(copy.toc.copy), SMALL_BYTES_MAX + 1);
        bytes.is_ok_and(|bytes| bytes == copy.bytes) && self.read_toc(copy.toc.copy).is_ok()
    }

    /// Replaces the files of a copy even if they look intact: after a failed fsync, only the page cache has their bytes.
    fn write_again(&self, copy: &SmallCopy) -> io::Result<()> {
        let id = copy.toc.copy;
        let (seg, toc, draft) = (self.seg(id), self.toc(id), self.draft(id));
        let known = match self.read_toc(id) {
            Ok(known) => Some(known),
            // On a full disk, the scan would otherwise quarantine the copy.
            Err(error) if error.kind() == ErrorKind::InvalidData => self.remove(&toc).map(|_| None)?,
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        self.remove(&draft)?;
        self.unsynced.lock().insert(id);
        self.files.write_small(&draft, &copy.bytes, &copy.holes).map_err(at(&draft))?;
        self.files.rename(&draft, &seg).map_err(at(&seg))?;
        // Another `.toc` was published durably since, with a renewed receipt.
        if known.is_some_and(|known| known != copy.toc) {
            return Ok(());
        }
        self.write_toc_unsynced(&draft, &copy.toc)?;
        self.files.rename(&draft, &toc).map_err(at(&toc))
    }

    /// Passes each intact copy of a part to `take`, one at a time, except those in quarantine.
    fn read_part(&self, part: &Path, mut take: impl FnMut(SmallCopy, Place) -> io::Result<()>) -> io::Result<()> {
        let mut entries = self.files.stream(part).map_err(at(part))?;
        // A bad sector must not keep the node from starting. It reports the copies that it then lacks.
        let end_if_unreadable = |error| if is_unreadable(&error) { Ok(None) } else { Err(at(part)(error)) };
        let mut end = 0;
        while let Some(copy) = SmallCopy::read(&mut entries).or_else(end_if_unreadable)? {
            let offset = end + copy.record()?.len() as u64;
            end = offset + copy.bytes.len() as u64;
            if copy.is_intact() && !self.is_quarantined(copy.toc.copy)? {
                take(copy, Place { part: part.to_owned(), offset })?;
            }
        }
        Ok(())
    }

    fn parts(&self) -> io::Result<Vec<PathBuf>> {
        let folder = self.segments();
        let names =
            self.files.list(&folder).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(at(&folder))?;
        let paths = names.into_iter().map(|name| folder.join(name));
        Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == PART)).collect())
    }
}
