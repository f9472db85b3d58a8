//! Atomic file creation. A *part* is a temporary file that is written next to its destination and then renamed.
//!
//! - `folder`: the same for directories. `fingerprint`: detects whether a published directory was modified.
//! - `abandoned`: removes the parts that killed processes abandoned.

mod abandoned;
mod fingerprint;
mod folder;
#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, fstatvfs, renameat_with};
use rustix::io::Errno;
use uuid::Uuid;

use crate::aside::{Replaced, move_database, remove_copy};
use crate::database;
use crate::fault::{Fault, FileFault};
use crate::tree::{check_unmounted, remove};

pub(crate) use fingerprint::Fingerprint;
pub(crate) use folder::PartFolder;

/// File name prefix of a part.
const START: &str = ".cairn-";
/// File name suffix of a part.
const END: &str = ".part";
/// File name suffix of a temporary hard link. The file belongs to a node, so it is neither locked nor swept as
/// abandoned.
const LINK_END: &str = ".link";
/// Length of the id in a part's name, in characters.
const ID_CHARS: usize = 32;
/// Maximum attempts to create a part. Another process may sweep it as abandoned before it is locked.
const TRIES: u32 = 16;

/// A temporary file next to its destination. It is removed if dropped before it is published.
pub(crate) struct Part {
    file: Option<File>,
    path: PathBuf,
    target: PathBuf,
}

impl Part {
    /// Creates an empty part with default permissions.
    pub(crate) fn create(target: &Path) -> Result<Self, FileFault> {
        Self::open(target, 0o666)
    }

    /// Creates an empty part that only this user can access until its permissions are changed.
    pub(crate) fn private(target: &Path) -> Result<Self, FileFault> {
        Self::open(target, 0o600)
    }

    /// Creates a part that is a hard link to `source`.
    pub(crate) fn link(source: &Path, target: &Path) -> Result<Self, FileFault> {
        let path = beside(target, LINK_END);
        fs::hard_link(source, &path).map_err(|error| {
            let hint =
                "omit --link to copy instead; a link needs the same file system and access to the node's files";
            FileFault::new("link to", source, &error).hint(hint)
        })?;
        Ok(Self { file: None, path, target: target.into() })
    }

    fn open(target: &Path, mode: u32) -> Result<Self, FileFault> {
        let failed = |error: io::Error| FileFault::new("write to", target, &error);
        abandoned::sweep(folder_of(target));
        for _ in 0..TRIES {
            let path = beside(target, END);
            let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path).map_err(failed)?;
            let part = Self { file: Some(file), path, target: target.into() };
            if abandoned::hold(part.file()?).map_err(failed)? {
                return Ok(part);
            }
        }
        Err(swept_repeatedly(target))
    }

    /// Returns the temporary path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file for writing.
    pub(crate) fn file(&self) -> Result<&File, FileFault> {
        self.file.as_ref().ok_or_else(|| FileFault::other("cannot write to a link"))
    }

    /// Returns a write error that names the destination rather than the temporary path.
    pub(crate) fn failed(&self, error: &io::Error) -> FileFault {
        FileFault::new("write to", &self.target, error)
    }

    /// Makes the content durable.
    pub(crate) fn sync(&self) -> Result<(), FileFault> {
        self.file()?.sync_all().map_err(|error| self.failed(&error))
    }

    /// Works like [`Part::publish`], for a version of a segment.
    ///
    /// If the version is an SQLite database, SQLite must not apply an older database's `-wal` or `-journal` file to
    /// it. These sidecars are moved away first, together with the older database, and then removed. If the
    /// destination was missing or not a database, they may belong to something else. They are then kept, and
    /// `replaced` records where.
    pub(crate) fn publish_version(self, force: bool, replaced: &Replaced) -> Result<(), Fault> {
        if !database::is_database_at(&self.path) || database::beside(&self.target).is_empty() {
            return self.publish(force);
        }
        let is_database = database::is_database_at(&self.target);
        if fs::symlink_metadata(&self.target).is_ok() && !force {
            return Err(taken(&self.target));
        }
        let aside = move_database(&self.target).map_err(|error| {
            FileFault::new("move the previous database at", &self.target, &error).hint("choose another path")
        })?;
        self.publish(force).map_err(|fault| fault.and(&format!("the previous content is at {}", aside.display())))?;
        if !is_database || remove_copy(&aside).is_err() {
            replaced.set_copy(&aside);
        }
        Ok(())
    }

    /// Durably renames the part to its destination. Replaces an existing file only with `force`.
    pub(crate) fn publish(mut self, force: bool) -> Result<(), Fault> {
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
        Ok(sync_folder_of(&self.target)?)
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            // Best effort: the error that caused the drop is more informative.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Syncs the directory that contains `target`.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_folder_of(target: &Path) -> Result<(), FileFault> {
    let folder = folder_of(target);
    match File::open(folder).and_then(|folder| folder.sync_all()) {
        // Some file systems cannot sync a directory. The files in it are durable regardless.
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => Err(FileFault::new("sync", folder, &error)),
        _ => Ok(()),
    }
}

/// Removes a file, link or directory. If the process is killed meanwhile, the remainder is removed when the next part
/// is created in the same directory.
pub(crate) fn discard(path: &Path) -> io::Result<()> {
    check_unmounted(path)?;
    let part = beside(path, END);
    fs::rename(path, &part)?;
    match remove(&part) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            // Restore the original name, so that the user can identify what is left.
            let _ = rename_new(&part, path);
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Returns a unique path in the directory of `target`.
fn beside(target: &Path, end: &str) -> PathBuf {
    folder_of(target).join(format!("{START}{}{end}", Uuid::now_v7().simple()))
}

/// Returns the error for a part that was swept as abandoned on every attempt.
fn swept_repeatedly(target: &Path) -> FileFault {
    FileFault::other(format!(
        "cannot write to {}: other processes keep removing the temporary file",
        target.display()
    ))
}

/// Returns the error for a path that is in use.
pub fn taken(path: &Path) -> Fault {
    let hint = if fs::symlink_metadata(path).is_ok_and(|there| there.is_dir()) {
        // Strip a trailing slash.
        let name: PathBuf = path.components().collect();
        format!("choose another path; with --force the directory is kept as {}.replaced", name.display())
    } else {
        "choose another path; --force overwrites the file".to_owned()
    };
    Fault::invalid(format!("{} already exists", path.display()), hint)
}

/// Checks that the file system of `file` has `bytes` free. Filling it up to find out would harm its other users.
pub(crate) fn check_room(file: &File, bytes: u64) -> io::Result<()> {
    let disk = fstatvfs(file)?;
    // Some file systems report no sizes.
    let is_short = disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < bytes;
    if is_short { Err(Errno::NOSPC.into()) } else { Ok(()) }
}

/// Returns the directory that contains `path`.
pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Renames `from` to `to`, and fails if `to` exists.
pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems do not support the flag. Check first instead.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
            if fs::symlink_metadata(to).is_ok() {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            fs::rename(from, to)
        }
        done => Ok(done?),
    }
}
