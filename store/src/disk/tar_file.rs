//! The files of the tar streams that a node derives from images.
//!
//! Such a file is no copy. It has no `.toc`, it lies outside the directories of copies, and the next start removes it.

use std::io;
use std::path::{Path, PathBuf};

use super::layout::{Disk, at};
use super::read::check_plain;
use super::real::RealFileSystem;
use super::{Allocation, FileSystem, NewFile, ReadAt};
use crate::id::CopyId;

const TAR: &str = "tar";

/// Opens a regular file outside any data directory, such as an object from global storage.
pub fn open_object(path: &Path) -> io::Result<Box<dyn ReadAt>> {
    RealFileSystem.open(path).map_err(at(path))
}

impl Disk {
    /// Returns the path of a tar stream. No copy has its id.
    pub fn tar(&self, id: CopyId) -> PathBuf {
        self.segments().join(format!("{id}.{TAR}"))
    }

    /// Starts a tar stream of `size` bytes. Fails with `StorageFull` if it does not fit.
    pub fn create_tar(&self, id: CopyId, size: u64) -> io::Result<Box<dyn NewFile>> {
        let path = self.tar(id);
        self.files.create(&path, size, Allocation::full()).map_err(at(&path))
    }

    /// Opens a tar stream.
    pub fn open_tar(&self, id: CopyId) -> io::Result<Box<dyn ReadAt>> {
        self.open_regular(&self.tar(id))
    }

    /// Works like [`Disk::expose`], for a tar stream.
    pub fn expose_tar(&self, id: CopyId, file: &str, spare: u64) -> io::Result<PathBuf> {
        check_plain(file)?;
        let path = self.spool().join(file);
        self.files.share(self.open_tar(id)?.as_ref(), &path, spare).map_err(at(&path))?;
        Ok(path)
    }

    /// Removes a tar stream, if it exists.
    pub fn remove_tar(&self, id: CopyId) -> io::Result<()> {
        self.remove(&self.tar(id)).map(drop)
    }

    /// Removes all tar streams. Call it only at start-up.
    pub fn remove_tars(&self) -> io::Result<()> {
        let folder = self.segments();
        for name in self.files.list(&folder).map_err(at(&folder))? {
            let name = name.map_err(at(&folder))?;
            if let Some((id, TAR)) = name.to_str().and_then(|name| name.split_once('.'))
                && let Ok(id) = id.parse()
            {
                self.remove_tar(id)?;
            }
        }
        Ok(())
    }
}
