//! Restoring a file that was moved into a spool.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use cairn_client_files::atomic_file::AtomicFile;
use cairn_client_files::source::SourceFile;
use cairn_client_files::{folder_of, rename_new};
use cairn_client_protocol::fault::{Fault, FileFault};
use rustix::fs::{Access, AtFlags, CWD, Mode, accessat};
use rustix::process::geteuid;

/// The original path and metadata of a moved file.
#[derive(Debug)]
pub(super) struct Home {
    path: PathBuf,
    /// The file itself. Any member of the spool's group can replace its name there.
    file: File,
    was: Metadata,
}

impl Home {
    /// Records a file that is about to be moved. The path is made absolute, in case the working directory changes.
    pub(super) fn of(source: &SourceFile) -> io::Result<Self> {
        let file = source.file().try_clone()?;
        Ok(Self { path: std::path::absolute(source.path())?, was: file.metadata()?, file })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the file has other hard links, through which it could be modified.
    pub(super) fn has_other_names(&self) -> bool {
        self.was.nlink() > 1
    }

    /// Returns whether this user may remove the file from its directory.
    pub(super) fn may_be_removed(&self) -> bool {
        let folder = folder_of(&self.path);
        accessat(CWD, folder, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS).is_ok()
            && fs::metadata(folder)
                .is_ok_and(|there| may_remove(geteuid().as_raw(), self.was.uid(), (there.mode(), there.uid())))
    }

    /// Restores the file. If a node may refer to it or has hard-linked it, restores a copy instead, because writes to
    /// the original would change the node's file.
    pub(super) fn give_back(&self, from: &Path, referred: bool) -> Result<(), FileFault> {
        let ours = fs::symlink_metadata(from).map_err(|error| FileFault::new("find", from, &error))?;
        let same = |there: &Metadata| (there.dev(), there.ino()) == (self.was.dev(), self.was.ino());
        if !same(&ours) {
            self.restore();
            return Err(FileFault::other(format!("another process has replaced {}", from.display())));
        }
        let in_place = fs::symlink_metadata(&self.path).is_ok_and(|there| same(&there));
        // Any link besides the one in the spool and the original one belongs to a node.
        let shared = ours.nlink() > if in_place { 2 } else { 1 };
        match (referred || shared, in_place) {
            (true, _) => self.copy_back(from, in_place),
            (false, true) => {
                self.restore();
                remove(from)
            }
            (false, false) => self.take_back(from),
        }
    }

    /// Moves the file back.
    fn take_back(&self, from: &Path) -> Result<(), FileFault> {
        rename_new(from, &self.path)
            .map_err(|error| FileFault::new("move back to", &self.path, &error).hint(left(from)))?;
        self.restore();
        Ok(())
    }

    /// Restores the group and permissions that were changed for the node. Best effort: the file is back either way.
    fn restore(&self) {
        let _ = fchown(&self.file, None, Some(self.was.gid()));
        let _ = self.file.set_permissions(self.permissions());
    }

    /// Puts a copy at the original path. Replaces the file itself if it is `in_place`, but never another file.
    fn copy_back(&self, from: &Path, in_place: bool) -> Result<(), FileFault> {
        self.copy(from, in_place).map_err(|fault| {
            let message = format!("cannot copy back to {}: {fault}", self.path.display());
            FileFault::other(message).hint(left(from))
        })?;
        // The content is restored. Only the link in the spool remains to be removed.
        remove(from)
    }

    fn copy(&self, from: &Path, in_place: bool) -> Result<(), Fault> {
        let source = SourceFile::open_no_follow(from)?;
        if !source.is_same_inode(&self.was) {
            return Err(FileFault::other(format!("another process has replaced {}", from.display())).into());
        }
        let part = AtomicFile::private(&self.path)?;
        source.copy_to(part.file()?, &self.path, &mut |_| Ok(()))?;
        let file = part.file()?;
        // Best effort: only root can change a file's owner.
        let _ = fchown(file, None, Some(self.was.gid()));
        let _ = fchown(file, Some(self.was.uid()), None);
        let _ = self.file.metadata().and_then(|now| file.set_modified(now.modified()?));
        file.set_permissions(self.permissions()).map_err(|error| part.failed(&error))?;
        part.sync()?;
        // Copying takes time. Do not overwrite a file that was replaced or modified meanwhile.
        part.publish(in_place && source.is_at(&self.path))
    }

    fn permissions(&self) -> Permissions {
        Permissions::from_mode(self.was.mode() & 0o7777)
    }
}

/// Returns whether `user` may remove `owner`'s file from a directory with this mode and owner. In a sticky directory
/// such as /tmp, write access is not enough.
fn may_remove(user: u32, owner: u32, (mode, host): (u32, u32)) -> bool {
    mode & Mode::SVTX.as_raw_mode() == 0 || [0, owner, host].contains(&user)
}

/// Renames a file that exists only in the spool, so that the node does not remove it as a leftover. Returns a hint
/// with its path.
fn left(from: &Path) -> String {
    let kept = from.with_extension("kept");
    let place = if rename_new(from, &kept).is_ok() { &kept } else { from };
    format!("the file is at {}", place.display())
}

fn remove(path: &Path) -> Result<(), FileFault> {
    fs::remove_file(path).or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(FileFault::new("remove", path, &error)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sticky_directory_protects_the_files_of_other_users() {
        let (shared, open) = ((0o1777, 0), (0o777, 0));
        assert!(!may_remove(7, 8, shared));
        assert!(may_remove(7, 7, shared) && may_remove(0, 8, shared) && may_remove(7, 8, open));
    }
}
