//! Reading spool files, copies, block tables, the snapshot and the free space.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;

use super::layout::{Disk, SPOOL_MARK, at};
use super::{ReadAt, Space, Toc};
use crate::id::CopyId;
use crate::record;

/// Maximum length of a spool file's name, in bytes.
const SPOOL_NAME_BYTES_MAX: usize = 255;
/// Maximum size of a `.toc`, in bytes.
const TOC_BYTES_MAX: u64 = (record::HEADER_BYTES + record::BODY_BYTES_MAX) as u64;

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

    /// Opens the bytes of a copy.
    pub fn open_copy(&self, copy: CopyId) -> io::Result<Box<dyn ReadAt>> {
        self.open_deferred(copy)?.map_or_else(|| self.open_regular(&self.seg(copy)), Ok)
    }

    /// Reads a copy's `.toc`. Fails with `NotFound` if it does not exist, `InvalidData` if it is damaged, and
    /// `Unsupported` if it is intact but has another format version.
    pub fn read_toc(&self, copy: CopyId) -> io::Result<Toc> {
        if let Some(toc) = self.deferred.toc(copy) {
            return Ok(toc);
        }
        let path = self.toc(copy);
        let read = self.files.read(&path, TOC_BYTES_MAX + 1).map_err(lost);
        read.and_then(|bytes| Toc::decode(&bytes, copy)).map_err(at(&path))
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
    fn open_regular(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        self.files.open(path).map_err(lost).map_err(at(path))
    }

    /// Returns a file's size, or 0 if it does not exist.
    fn size_of(&self, path: &Path) -> io::Result<u64> {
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
fn lost(error: io::Error) -> io::Error {
    if is_unreadable(&error) { io::Error::new(ErrorKind::InvalidData, error) } else { error }
}

/// Evicts an open file from the page cache, so that the next reads come from the disk. Cached bytes would hide
/// corruption on the disk.
pub fn forget_cached(source: &dyn ReadAt) {
    if let Some(file) = source.file() {
        // A file system without a cache, or one that lives in memory, may refuse.
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
}
