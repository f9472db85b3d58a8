//! Atomic file creation. A *part* is a temporary file that is written next to its destination and then renamed.
//!
//! - `folder`: the same for directories.

mod folder;
#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Fault, FileFault};

use crate::replaced::{Replaced, move_database, remove_copy};
use crate::{folder_of, rename_new, sqlite, sync_folder_of, taken, temporary, torn};

pub use folder::AtomicFolder;

/// A temporary file next to its destination. It is removed if dropped before it is published.
pub struct AtomicFile {
    file: Option<File>,
    path: PathBuf,
    target: PathBuf,
}

impl AtomicFile {
    /// Creates an empty part with default permissions.
    pub fn create(target: &Path) -> Result<Self, FileFault> {
        Self::open(target, 0o666)
    }

    /// Creates an empty part that only this user can access until its permissions are changed.
    pub fn private(target: &Path) -> Result<Self, FileFault> {
        Self::open(target, 0o600)
    }

    /// Creates a part that is a hard link to `source`.
    pub fn link(source: &Path, target: &Path) -> Result<Self, FileFault> {
        let path = temporary::link_path(target);
        fs::hard_link(source, &path).map_err(|error| {
            let hint =
                "omit --link to copy instead; a link needs the same file system and access to the node's files";
            FileFault::new("link to", source, &error).hint(hint)
        })?;
        Ok(Self { file: None, path, target: target.into() })
    }

    fn open(target: &Path, mode: u32) -> Result<Self, FileFault> {
        let failed = |error: io::Error| FileFault::new("write to", target, &error);
        temporary::sweep(folder_of(target));
        for _ in 0..temporary::TRIES {
            let path = temporary::part_path(target);
            let file = OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(&path);
            let file = file.map_err(failed)?;
            let part = Self { file: Some(file), path, target: target.into() };
            if temporary::hold(part.file()?).map_err(failed)? {
                return Ok(part);
            }
        }
        Err(failed(temporary::swept_repeatedly()))
    }

    /// Returns the temporary path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file for writing.
    pub fn file(&self) -> Result<&File, FileFault> {
        self.file.as_ref().ok_or_else(|| FileFault::other("cannot write to a link"))
    }

    /// Returns a write error that names the destination rather than the temporary path.
    pub fn failed(&self, error: &io::Error) -> FileFault {
        FileFault::new("write to", &self.target, error)
    }

    /// Makes the content durable.
    pub fn sync(&self) -> Result<(), FileFault> {
        self.file()?.sync_all().map_err(|error| self.failed(&error))
    }

    /// Works like [`AtomicFile::publish`], for a version of a segment.
    ///
    /// SQLite must not apply an older database's `-wal` or `-journal` file to the version, which may be an encrypted
    /// database. These sidecars are moved away first, together with the older database, and then removed. If the
    /// destination was missing or had no database header, they may belong to something else. They are then kept, and
    /// `replaced` records where.
    pub fn publish_version(self, force: bool, replaced: &Replaced) -> Result<(), Fault> {
        // SQLite would delete or overwrite another program's file that has the name of a sidecar.
        let sidecars = if self.is_database() { sqlite::beside(&self.target) } else { sqlite::marked(&self.target) };
        if sidecars.is_empty() {
            return self.publish(force);
        }
        let is_database = sqlite::is_database_at(&self.target);
        if fs::symlink_metadata(&self.target).is_ok() && !force {
            return Err(taken(&self.target));
        }
        let aside = move_database(&self.target, &sidecars).map_err(|error| {
            FileFault::new("move the previous database at", &self.target, &error).hint("choose another path")
        })?;
        self.publish(force).map_err(|fault| fault.and(&format!("the previous content is at {}", aside.display())))?;
        if !is_database || remove_copy(&aside).is_err() {
            replaced.set_copy(&aside);
        }
        Ok(())
    }

    fn is_database(&self) -> bool {
        // On SMB, the part's lock makes reads through any other descriptor fail.
        self.file.as_ref().map_or_else(|| sqlite::is_database_at(&self.path), sqlite::has_header)
    }

    /// Durably renames the part to its destination. Replaces an existing file only with `force`.
    pub fn publish(mut self, force: bool) -> Result<(), Fault> {
        let renamed = if force { fs::rename(&self.path, &self.target) } else { rename_new(&self.path, &self.target) };
        match renamed {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(taken(&self.target)),
            renamed => renamed.map_err(|error| self.failed(&error))?,
        }
        if self.file.is_none() {
            // Renaming one link of a file over another of the same file leaves both.
            let _ = fs::remove_file(&self.path);
        }
        self.path = PathBuf::new();
        sync_folder_of(&self.target)?;
        Ok(torn::unmark(&self.target)?)
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            // Best effort: the error that caused the drop is more informative.
            let _ = fs::remove_file(&self.path);
        }
    }
}
