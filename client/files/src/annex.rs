//! The *annex*: the directory `.cairn-annex` inside a state whose parent its user may not write.
//!
//! The user of a service often owns `/var/lib/NAME`, but not `/var/lib`. The annex then stands in for that parent: it takes
//! the mark, the locks, the temporary files and the replaced copies, under the same names. It is in no version.
//!
//! The program can reach the annex, and could lead another user through a link in there. An annex is therefore used only by
//! the owner of the directory, only while the parent is closed, and never by root.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, FileType, accessat, statat};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::folder_of;

/// The name of an annex.
pub const ANNEX: &str = ".cairn-annex";
/// The directory that `mkfs` leaves at the top of a file system.
const LOST_AND_FOUND: &str = "lost+found";

/// Returns whether the directory at `path` needs an annex.
pub fn is_needed(path: &Path) -> bool {
    let is_closed = || {
        let access = accessat(CWD, folder_of(path), Access::WRITE_OK, AtFlags::EACCESS);
        matches!(access, Err(Errno::ACCESS | Errno::ROFS | Errno::PERM))
    };
    !geteuid().is_root() && is_closed() && is_own_folder(path)
}

/// Returns the annex of `path`, if this user uses one.
pub fn of(path: &Path) -> Option<PathBuf> {
    is_needed(path).then(|| path.join(ANNEX)).filter(|annex| is_own_folder(annex))
}

/// Returns whether `path` is a directory with an annex of any user.
pub fn exists(path: &Path) -> bool {
    path.join(ANNEX).symlink_metadata().is_ok_and(|there| there.is_dir())
}

/// Durably creates the annex of `path`, unless it exists. Other users may look up its markers.
pub fn create(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o711).create(path.join(ANNEX)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && of(path).is_some() => Ok(()),
        created => created.and_then(|()| File::open(path)?.sync_all()),
    }
}

/// The annex of one load. It is removed on drop, unless it has files.
pub struct TemporaryAnnex(PathBuf);

impl TemporaryAnnex {
    /// Creates the annex of `path`, if that needs one and has none.
    pub fn create(path: &Path) -> Option<Self> {
        (is_needed(path) && !exists(path) && create(path).is_ok()).then(|| Self(path.join(ANNEX)))
    }
}

impl Drop for TemporaryAnnex {
    fn drop(&mut self) {
        // This call removes only an empty directory.
        let _ = fs::remove_dir(&self.0);
    }
}

/// Returns the directory for the files that Cairn keeps beside `path`.
pub fn folder_beside(path: &Path) -> PathBuf {
    of(path).unwrap_or_else(|| folder_of(path).into())
}

/// Returns whether the entry `name` of the directory `root` is no part of its content: an annex, or the file system's
/// `lost+found` beside one. The user could neither read nor move that directory.
pub fn is_left_out(root: &File, name: &OsStr) -> bool {
    let stat = |name: &str| statat(root, name, AtFlags::SYMLINK_NOFOLLOW).ok();
    let has_annex = || stat(ANNEX).is_some_and(|annex| FileType::from_raw_mode(annex.st_mode).is_dir());
    let is_foreign = || stat(LOST_AND_FOUND).zip(stat(".")).is_some_and(|(found, root)| found.st_uid != root.st_uid);
    (name == ANNEX || name == LOST_AND_FOUND && is_foreign()) && has_annex()
}

/// Returns whether `path` is a directory without content for this user.
pub fn is_empty(path: &Path) -> bool {
    let root = of(path).and_then(|_| File::open(path).ok());
    let is_ignored = |entry: fs::DirEntry| root.as_ref().is_some_and(|root| is_left_out(root, &entry.file_name()));
    fs::read_dir(path).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_ignored)))
}

fn is_own_folder(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|there| there.is_dir() && there.uid() == geteuid().as_raw())
}
