//! The file system operations on which [`Disk`](super::Disk) is built.
//!
//! `Disk` runs them in the same order on every implementation, including the simulated one that loses everything that
//! was not fsynced. Implementations return the system's error unchanged, and `Disk` adds the path.

use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;
use std::{fmt, io};

use super::{AlignedBuffer, Allocation, Holes, ReadAt, Space};

/// The names in a directory, in any order.
pub type Names = Box<dyn Iterator<Item = io::Result<OsString>>>;

/// A file system.
pub trait FileSystem: fmt::Debug + Send + Sync {
    /// Returns whether `path` exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Returns a file's size in bytes without opening it. Fails with `NotFound` if it does not exist.
    fn size(&self, path: &Path) -> io::Result<u64>;

    /// Returns the number of a file's names.
    fn links(&self, path: &Path) -> io::Result<u64>;

    /// Lists a directory.
    fn list(&self, folder: &Path) -> io::Result<Names>;

    /// Opens a regular file. Fails with `InvalidInput` for any other file type.
    fn open(&self, path: &Path) -> io::Result<Box<dyn ReadAt>>;

    /// Reads the first `bytes_max` bytes of a regular file. Fails with `InvalidInput` for any other file type.
    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>>;

    /// Opens a file of any size for sequential reading.
    fn stream(&self, path: &Path) -> io::Result<Box<dyn io::Read + Send>>;

    /// Exclusively creates a read-only file to which `size` bytes will be written, and preallocates the space of
    /// `allocation` if possible. Leaves nothing behind on failure.
    fn create(&self, path: &Path, size: u64, allocation: Allocation) -> io::Result<Box<dyn NewFile>>;

    /// Exclusively creates a read-only file with these bytes, without a sync. Leaves nothing behind on failure.
    fn write_small(&self, path: &Path, bytes: &[u8], holes: &Holes) -> io::Result<()>;

    /// Exclusively creates a file that grows in synced steps.
    fn appender(&self, path: &Path) -> io::Result<Box<dyn Appender>>;

    /// Opens an existing file, to append to it in synced steps.
    fn extend(&self, path: &Path) -> io::Result<Box<dyn Appender>>;

    /// Opens an existing file, to overwrite its pages.
    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn Overwriter>>;

    /// Opens an existing read-only file, to change it.
    fn edit(&self, path: &Path) -> io::Result<Box<dyn Editor>>;

    /// Exclusively creates a small file of unknown size, which will be renamed.
    fn draft(&self, path: &Path) -> io::Result<Box<dyn NewFile>>;

    /// Works like [`FileSystem::draft`], for a file that only this user may read.
    fn secret_draft(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        self.draft(path)
    }

    /// Exclusively creates `path` with the bytes of `source`: as a hard link if possible, else as a clone, else as a
    /// copy with the same holes. The file is read-only, and a link makes the source read-only too. Returns the new
    /// file, or `None` for a link. Fails with `StorageFull` if a copy would leave fewer than `spare` bytes free. Leaves
    /// nothing behind on failure.
    fn share(&self, source: &dyn ReadAt, path: &Path, spare: u64) -> io::Result<Option<Box<dyn NewFile>>>;

    /// Makes the bytes of an open file durable.
    fn sync(&self, opened: &dyn ReadAt) -> io::Result<()>;

    /// Renames a file, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file. Fails with `NotFound` if it does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the entries of a directory durable.
    fn sync_folder(&self, folder: &Path) -> io::Result<()>;

    /// Returns the total and the free space.
    fn space(&self, folder: &Path) -> io::Result<Space>;
}

/// A file that is being written sequentially.
pub trait NewFile: Send {
    /// Appends `bytes`.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Appends `bytes`, which `base` has at the same offset. The two files may share the space.
    fn append_from(&mut self, bytes: &[u8], _base: &dyn ReadAt) -> io::Result<()> {
        self.append(bytes)
    }

    /// Makes all later appends visible to readers immediately. Call it before the first one.
    fn allow_readers(&mut self) {}

    /// Returns another writer of the same file that starts at `offset`. The two must not overlap.
    fn fork(&self, offset: u64) -> io::Result<Box<dyn NewFile>>;

    /// Makes the bytes durable, but not the directory entry.
    fn sync(self: Box<Self>) -> io::Result<()>;
}

/// A file that grows in synced steps.
pub trait Appender: Send {
    /// Appends all `pieces`.
    fn append(&mut self, pieces: &[&[u8]]) -> io::Result<()>;

    /// Makes the bytes durable, but not the directory entry.
    fn sync(&mut self) -> io::Result<()>;
}

/// A file whose pages are overwritten in place.
pub trait Overwriter: Send + Sync {
    /// Writes whole pages at a page boundary, and makes them durable.
    fn write_durably(&mut self, pages: &AlignedBuffer, offset: u64) -> io::Result<()>;
}

/// A file that is changed in place. A crash may keep any part of the changes since the last sync.
pub trait Editor: Send {
    /// Shortens the file, or extends it with a hole.
    fn resize(&mut self, size: u64) -> io::Result<()>;

    /// Writes `bytes` within the file.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes `bytes` read as zeros, and frees their space if possible.
    fn clear(&mut self, bytes: Range<u64>) -> io::Result<()>;

    /// Makes the changes durable.
    fn sync(&mut self) -> io::Result<()>;
}
