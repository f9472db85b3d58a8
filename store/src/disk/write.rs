//! Creating a copy in crash-safe order, and removing it in the reverse order.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::io::Errno;

use super::layout::{Disk, SEG, TOC, at};
use super::read::check_plain;
use super::system::NewFile;
use super::{Allocation, ReadAt, Toc};
use crate::crash_point;
use crate::id::CopyId;

/// Size of the write buffer for a snapshot, in bytes.
const SNAPSHOT_BUFFER_BYTES: usize = 1 << 20;
/// Size in bytes from which a source file may have been evicted from the page cache before it is copied. If its
/// write-back failed, reads return wrong bytes, and only an fsync reports that. Most of such a file is on disk by
/// then.
const MAY_BE_EVICTED: u64 = 1 << 30;

/// A copy being written, or one part of it.
pub struct SegmentWriter {
    path: PathBuf,
    file: Box<dyn NewFile>,
    /// The bytes that remain to be written.
    rest: Range<u64>,
}

impl Disk {
    /// Starts a new copy of `size` bytes. Fails with `AlreadyExists` if the id was already used here, and with
    /// `StorageFull` if the copy does not fit.
    pub fn create_copy(&self, copy: CopyId, size: u64, allocation: Allocation) -> io::Result<SegmentWriter> {
        self.check_unused(copy)?;
        let path = self.seg(copy);
        let file = self.files.create(&path, size, allocation).map_err(at(&path))?;
        crash_point!("seg.create");
        self.registry.set_private(copy, true);
        Ok(SegmentWriter { path, file, rest: 0..size })
    }

    /// Starts a file of `size` bytes in the spool, for a client that cannot write there. Also returns the open file,
    /// whose lock keeps [`Disk::tidy_spool`] from removing it.
    pub fn create_in_spool(
        &self,
        file: &str,
        size: u64,
        allocation: Allocation,
    ) -> io::Result<(SegmentWriter, Box<dyn ReadAt>)> {
        check_plain(file)?;
        let path = self.spool().join(file);
        let new = self.files.create(&path, size, allocation).map_err(at(&path))?;
        Ok((SegmentWriter { path, file: new, rest: 0..size }, self.open_spool(file)?))
    }

    /// Removes a file that [`Disk::create_in_spool`] has made.
    pub fn remove_from_spool(&self, file: &str) -> io::Result<()> {
        check_plain(file)?;
        self.remove(&self.spool().join(file)).map(drop)
    }

    /// Durably turns a spool file into the bytes of `copy`, without copying if the file system allows. The file keeps
    /// its name in the spool and becomes read-only. Fails with `StorageFull` if it must be copied and fewer than
    /// `spare` bytes would stay free.
    ///
    /// With a hard link, the `.seg` and the spool file share an inode, so a process that keeps the file open for
    /// writing can still change it. Such a change is detected, because every read of a copy is verified.
    pub fn adopt(&self, file: &str, source: &dyn ReadAt, copy: CopyId, spare: u64) -> io::Result<()> {
        check_plain(file)?;
        self.share_as(source, copy, spare)
    }

    /// Records that no other process can write to the file of an adopted copy, so that it may become a base.
    pub fn set_private(&self, copy: CopyId) {
        self.registry.set_private(copy, true);
    }

    /// Works like [`Disk::set_private`] if a plain copy's file has no other name. The caller knows that no application
    /// has it open.
    pub fn reclaim(&self, copy: CopyId) {
        let _lock = self.lock_copy(copy);
        if self.files.links(&self.seg(copy)).is_ok_and(|links| links == 1) {
            self.set_private(copy);
        }
    }

    /// Opens a copy whose file is about to get another name, and therefore must not become a base.
    fn open_to_share(&self, copy: CopyId) -> io::Result<Arc<dyn ReadAt>> {
        self.registry.set_private(copy, false);
        Ok(self.open_copy(copy)?.content)
    }

    /// Durably gives the bytes of the copy `of` to the new copy `twin`, as [`Disk::adopt`] does for a spool file.
    pub fn twin(&self, of: CopyId, twin: CopyId, spare: u64) -> io::Result<()> {
        self.share_as(self.open_to_share(of)?.as_ref(), twin, spare)
    }

    fn share_as(&self, source: &dyn ReadAt, copy: CopyId, spare: u64) -> io::Result<()> {
        self.check_unused(copy)?;
        let path = self.seg(copy);
        let shared = self.files.share(source, &path, spare).map_err(at(&path))?;
        crash_point!("adopt.shared");
        match shared {
            Some(_) if !source.unchanged().map_err(at(&path))? => {
                Err(io::Error::new(ErrorKind::InvalidData, "the file changed while it was copied"))
            }
            Some(new) => {
                if source.size() >= MAY_BE_EVICTED {
                    self.files.sync(source).map_err(at(&path))?;
                }
                new.sync().map_err(at(&path))
            }
            None => self.files.sync(source).map_err(at(&path)),
        }
    }

    /// Makes `copy` available to an application as `file` in the spool, without copying if the file system allows.
    /// Copying leaves `spare` bytes free.
    pub fn expose(&self, copy: CopyId, file: &str, spare: u64) -> io::Result<PathBuf> {
        check_plain(file)?;
        let path = self.spool().join(file);
        let source = self.open_to_share(copy)?;
        self.files.share(source.as_ref(), &path, spare).map_err(at(&path))?;
        Ok(path)
    }

    /// Durably writes the `.toc`, which makes the copy exist. A published copy keeps its form. Concurrent calls for one
    /// copy are safe, but either may win, so callers that raise `until` must serialise their calls.
    pub fn publish(&self, toc: &Toc) -> io::Result<()> {
        let _lock = self.lock_copy(toc.copy);
        self.write_deferred(toc.copy)?;
        let seg = self.seg(toc.copy);
        let has_seg = self.exists(&seg)? && !self.is_lost(&seg);
        // A copy whose way into a stack has failed may have a `.seg` that is also the base.
        if has_seg && self.registry.kept_by(toc.copy).is_empty() {
            return self.write_toc(toc.copy, &toc.encode()?);
        }
        match self.read_info(toc.copy).map(|info| info.position) {
            Ok(Some(position)) => self.write_position(toc.info(), position),
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Err(error),
            _ if has_seg => self.write_toc(toc.copy, &toc.encode()?),
            _ => Err(at(&seg)(Errno::NOENT.into())),
        }
    }

    /// Durably replaces a `.toc`. The caller holds the copy's lock.
    pub(super) fn write_toc(&self, copy: CopyId, bytes: &[u8]) -> io::Result<()> {
        self.replace(&self.toc(copy), &self.draft(copy), |file| file.append(bytes))?;
        self.notes.remove(copy);
        Ok(())
    }

    /// Removes a copy. The `.toc` is removed first, durably, so that a leftover is never mistaken for a copy.
    pub fn unlink(&self, copy: CopyId) -> io::Result<()> {
        self.unlink_all(&[copy])
    }

    /// Works like [`Disk::unlink`] for many copies, with one fsync for each of their directories.
    pub fn unlink_all(&self, copies: &[CopyId]) -> io::Result<()> {
        let copies: Vec<CopyId> = copies.iter().copied().filter(|copy| !self.deferred.remove(*copy)).collect();
        let mut published = Vec::new();
        for copy in &copies {
            let _lock = self.lock_copy(*copy);
            self.registry.set_private(*copy, false);
            // An earlier attempt may have removed the `.toc` of a patched copy, but not durably.
            let had_toc = !self.notes.remove(*copy) && !self.registry.kept_by(*copy).is_empty();
            published.extend((self.remove(&self.toc(*copy))? || had_toc).then_some(*copy));
            crash_point!("retire.toc-removed");
        }
        self.sync_shards(&published)?;
        crash_point!("retire.toc-durable");
        for copy in copies {
            self.remove(&self.seg(copy))?;
            self.release_stacks(copy)?;
        }
        self.sweep_stacks()
    }

    /// Removes an unpublished copy that [`Disk::create_copy`] or [`Disk::adopt`] started.
    pub fn discard(&self, copy: CopyId) -> io::Result<()> {
        let toc = self.toc(copy);
        if self.exists(&toc)? {
            let text = format!("{}: cannot discard a published copy", toc.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        }
        self.registry.set_private(copy, false);
        self.remove(&self.seg(copy)).map(drop)
    }

    /// Replaces the snapshot with `records`, atomically and durably.
    pub fn write_snapshot(&self, records: &mut dyn Iterator<Item = Vec<u8>>) -> io::Result<()> {
        self.replace(&self.snapshot(), &self.snapshot_draft(), |file| {
            let mut buffer = Vec::with_capacity(SNAPSHOT_BUFFER_BYTES);
            for record in records {
                if buffer.len() + record.len() > SNAPSHOT_BUFFER_BYTES {
                    file.append(&buffer)?;
                    buffer.clear();
                }
                buffer.extend_from_slice(&record);
            }
            file.append(&buffer)
        })
    }

    /// Checks that no existing or quarantined copy has this id.
    pub fn check_unused(&self, copy: CopyId) -> io::Result<()> {
        let is_deferred = self.deferred.toc(copy).is_some() || self.is_noted(copy);
        for path in [self.toc(copy), self.in_quarantine(copy, TOC), self.in_quarantine(copy, SEG)] {
            if is_deferred || self.files.exists(&path).map_err(at(&path))? {
                let text = format!("{}: this copy id has already been used", path.display());
                return Err(io::Error::new(ErrorKind::AlreadyExists, text));
            }
        }
        Ok(())
    }
}

impl SegmentWriter {
    /// Appends `bytes`. `base` is a file that has the same bytes at the same offset, and may share its space.
    pub fn append_from(&mut self, bytes: &[u8], base: Option<&dyn ReadAt>) -> io::Result<()> {
        let end = self.rest.start.saturating_add(bytes.len() as u64);
        if end > self.rest.end {
            let text = format!("{}: more than the {} bytes that were announced", self.path.display(), self.rest.end);
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        }
        let appended = match base {
            Some(base) => self.file.append_from(bytes, base),
            None => self.file.append(bytes),
        };
        appended.map_err(at(&self.path))?;
        crash_point!("seg.append");
        self.rest.start = end;
        Ok(())
    }

    /// Appends `bytes`.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.append_from(bytes, None)
    }

    /// Lets [`Disk::open_copy`] read the bytes as soon as they are appended. Call it before the first append.
    pub fn allow_readers(&mut self) {
        self.file.allow_readers();
    }

    /// Moves the bytes from `offset` on to a second writer. Both must be synced.
    pub fn split_off(&mut self, offset: u64) -> io::Result<Self> {
        let file = self.file.fork(offset).map_err(at(&self.path))?;
        let rest = offset..std::mem::replace(&mut self.rest.end, offset);
        Ok(Self { path: self.path.clone(), file, rest })
    }

    /// Makes the bytes durable. A writer that is dropped earlier leaves an unfinished copy for [`Disk::discard`].
    pub fn sync(self) -> io::Result<()> {
        // The file already has its size, so unwritten bytes would read as zeros.
        if !self.rest.is_empty() {
            let Range { start, end } = self.rest;
            let text = format!("{}: {start} of {end} bytes were written", self.path.display());
            return Err(io::Error::new(ErrorKind::UnexpectedEof, text));
        }
        let Self { path, file, .. } = self;
        crash_point!("seg.sync");
        file.sync().map_err(at(&path))?;
        crash_point!("seg.synced");
        Ok(())
    }
}
