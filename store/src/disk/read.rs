//! Reading spool files, copies, block tables, the snapshot and the free space.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::layout::{Disk, SPOOL_MARK, at};
use super::{CopyInfo, PatchedCopy, Position, ReadAt, Space, Toc};
use crate::digest::{BLOCK_BYTES, BlockTable, block_count};
use crate::id::CopyId;
use crate::patch::Edit;
use crate::record;

/// Maximum length of a spool file's name, in bytes.
const SPOOL_NAME_BYTES_MAX: usize = 255;
/// Maximum size of a `.toc`, in bytes.
const TOC_BYTES_MAX: u64 = (record::HEADER_BYTES + record::BODY_BYTES_MAX) as u64;

/// A published copy. Its bytes stay readable even if it is deleted (R13).
#[derive(Clone)]
pub struct OpenCopy {
    /// Its description and block table.
    pub toc: Toc,
    /// Its bytes.
    pub content: Arc<dyn ReadAt>,
    /// Its place in a stack, and the same bytes with their history. `None` for a plain copy.
    pub patched: Option<(Position, PatchedCopy)>,
}

impl OpenCopy {
    /// Returns the blocks that a verification must read, in order. If the copy at `verified` has just passed and is an
    /// ancestor in the same stack, the blocks that the two share are left out.
    pub fn blocks_to_verify(&self, verified: Option<Position>) -> io::Result<Vec<u64>> {
        let changes = match (&self.patched, verified) {
            (Some((own, content)), Some(verified)) if own.stack == verified.stack => {
                content.changes_since_position(verified)?
            }
            _ => None,
        };
        let Some(changes) = changes else { return Ok((0..block_count(self.toc.table.size())).collect()) };
        let blocks = |edit: &Edit| edit.bytes.start / BLOCK_BYTES as u64..block_count(edit.bytes.end);
        let mut changed: Vec<u64> = changes.edits().iter().flat_map(blocks).collect();
        changed.dedup();
        Ok(changed)
    }
}

impl Disk {
    /// Opens a regular file in the spool by its plain name. A path, a link or a FIFO is `InvalidInput`: applications
    /// write to the spool, and must not be able to block or redirect the node.
    ///
    /// The file is locked, so that [`Disk::tidy_spool`] leaves it alone while it is open, even if its client is dead.
    pub fn open_spool(&self, file: &str) -> io::Result<Box<dyn ReadAt>> {
        check_plain(file)?;
        let opened = self.open_regular(&self.spool().join(file))?;
        if let Some(file) = opened.file() {
            // The file system may not support locks, or an application may hold a conflicting one.
            let _ = file.try_lock_shared();
        }
        Ok(opened)
    }

    /// Opens the file of a plain copy, which need not be published.
    pub fn open_plain(&self, copy: CopyId) -> io::Result<Box<dyn ReadAt>> {
        self.open_deferred(copy)?.map_or_else(|| self.open_regular(&self.seg(copy)), Ok)
    }

    /// Opens a published copy. Fails like [`Disk::read_info`], also for its other files.
    pub fn open_copy(&self, copy: CopyId) -> io::Result<OpenCopy> {
        self.open_published(copy, true)
    }

    /// Works like [`Disk::open_copy`], but takes nothing from this process's memory.
    pub fn open_to_verify(&self, copy: CopyId) -> io::Result<OpenCopy> {
        self.open_published(copy, false)
    }

    fn open_published(&self, copy: CopyId, may_be_cached: bool) -> io::Result<OpenCopy> {
        let lock = self.lock_copy(copy);
        let (info, table) = self.read_stored(copy)?;
        let Some(position) = info.position else {
            let table = table.ok_or(ErrorKind::InvalidData)?;
            let content = self.open_plain(copy)?.into();
            self.registry.add_reader(&info, &content);
            return Ok(OpenCopy { toc: info.with_table(table), content, patched: None });
        };
        let patched = self.open_patched(&info, position, may_be_cached, lock)?;
        let toc = info.with_table(patched.table().clone());
        Ok(OpenCopy { toc, content: Arc::new(patched.clone()), patched: Some((position, patched)) })
    }

    /// Returns the file that stands for a copy in a message: its `.seg`, or the `.toc` of a patched copy.
    pub fn path_of(&self, copy: CopyId) -> PathBuf {
        let is_patched = self.read_info(copy).is_ok_and(|info| info.position.is_some());
        if is_patched { self.toc(copy) } else { self.seg(copy) }
    }

    /// Returns whether the files with a copy's bytes exist.
    pub fn has_bytes(&self, copy: CopyId) -> io::Result<bool> {
        let _lock = self.lock_copy(copy);
        if self.deferred.toc(copy).is_some() || self.exists(&self.seg(copy))? {
            return Ok(true);
        }
        match self.read_info(copy) {
            Ok(info) => info.position.map_or(Ok(false), |position| self.has_stack(position.stack)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads a copy's `.toc`. Fails with `NotFound` if it does not exist, `InvalidData` if it is damaged, and
    /// `Unsupported` if it is intact but has an unknown format version.
    pub fn read_info(&self, copy: CopyId) -> io::Result<CopyInfo> {
        Ok(self.read_stored(copy)?.0)
    }

    /// Works like [`Disk::read_info`], and adds the block table. That of a patched copy follows from its records.
    pub fn read_toc(&self, copy: CopyId) -> io::Result<Toc> {
        match self.read_stored(copy)? {
            (info, Some(table)) => Ok(info.with_table(table)),
            (_, None) => Ok(self.open_copy(copy)?.toc),
        }
    }

    /// Returns the description of a copy, and its block table if it is plain.
    pub(super) fn read_stored(&self, copy: CopyId) -> io::Result<(CopyInfo, Option<BlockTable>)> {
        if let Some(info) = self.notes.info(copy) {
            return Ok((info, None));
        }
        match self.deferred.toc(copy) {
            Some(toc) => Ok((toc.info(), Some(toc.table))),
            None => self.read_toc_at(&self.toc(copy), copy),
        }
    }

    pub(super) fn read_toc_at(&self, path: &Path, copy: CopyId) -> io::Result<(CopyInfo, Option<BlockTable>)> {
        let read = self.files.read(path, TOC_BYTES_MAX + 1).map_err(lost);
        read.and_then(|bytes| CopyInfo::decode(&bytes, copy)).map_err(at(path))
    }

    /// Opens the newest durable snapshot, if there is one.
    pub fn read_snapshot(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        let path = self.snapshot();
        match self.files.stream(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(at(&path)),
        }
    }

    /// Returns the size of the newest durable snapshot in bytes, or 0 if there is none.
    pub fn snapshot_bytes(&self) -> io::Result<u64> {
        self.size_of(&self.snapshot())
    }

    /// Returns the total and the free space.
    pub fn space(&self) -> io::Result<Space> {
        // Read the draft's size first. If it is renamed in between, the free space is overestimated once rather than
        // underestimated.
        let draft = self.size_of(&self.snapshot_draft())?;
        let space = self.files.space(self.dir()).map_err(at(self.dir()))?;
        Ok(Space { free: space.free.saturating_add(draft), ..space })
    }

    /// Opens a regular file. Fails with `InvalidData` if the disk cannot read the file's metadata.
    pub(super) fn open_regular(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        self.files.open(path).map_err(lost).map_err(at(path))
    }

    /// Returns a file's size, or 0 if it does not exist.
    pub(super) fn size_of(&self, path: &Path) -> io::Result<u64> {
        match self.files.size(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            size => size.map_err(at(path)),
        }
    }
}

/// Checks that `file` is a plain file name: no path, no special characters, and not the spool's marker.
pub(super) fn check_plain(file: &str) -> io::Result<()> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let reserved = matches!(file, "" | "." | ".." | SPOOL_MARK);
    if reserved || file.len() > SPOOL_NAME_BYTES_MAX || !file.bytes().all(allowed) {
        let text = format!(
            "invalid spool file name {file:?}: use 1 to {SPOOL_NAME_BYTES_MAX} letters, digits, '.', '_', '-'"
        );
        return Err(io::Error::new(ErrorKind::InvalidInput, text));
    }
    Ok(())
}

/// Returns whether the error means unreadable media or damaged file system metadata.
pub fn is_unreadable(error: &io::Error) -> bool {
    let errnos = [Errno::IO, Errno::UCLEAN, Errno::BADMSG].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| errnos.contains(&code))
}

/// Maps an unreadable file to `InvalidData`, so that it is handled like a corrupt one.
pub(super) fn lost(error: io::Error) -> io::Error {
    if is_unreadable(&error) { io::Error::new(ErrorKind::InvalidData, error) } else { error }
}
