//! Detects mount points in a directory. Their contents must never be moved or removed with it.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

use cairn_store::proc;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;

use crate::annex;

/// Fails with `ResourceBusy` if `path` is a mount point or contains one. Symbolic links are not followed. Succeeds if
/// the kernel's mount table cannot be read. A directory with an annex is never renamed, and so may be a mount point.
pub fn check_unmounted(path: &Path) -> Result<()> {
    if fs::symlink_metadata(path)?.is_symlink() {
        return Ok(());
    }
    let Ok(mounts) = proc::mounts() else { return Ok(()) };
    let folder = fs::canonicalize(path)?;
    let is_obstacle = |point: &PathBuf| !is_covered(point) && (*point != folder || annex::of(path).is_none());
    match inside(&folder, mounts.into_iter().map(|mount| mount.point)).find(is_obstacle) {
        None => Ok(()),
        Some(point) => {
            Err(Error::new(ErrorKind::ResourceBusy, format!("a file system is mounted at {}", point.display())))
        }
    }
}

/// Returns the mount points at or below `folder`.
fn inside(folder: &Path, points: impl IntoIterator<Item = PathBuf>) -> impl Iterator<Item = PathBuf> {
    points.into_iter().filter(move |point| point.starts_with(folder))
}

/// Returns whether a later mount on a directory above hides this one. The kernel still lists it.
fn is_covered(point: &Path) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    match statx(CWD, point, flags, StatxFlags::empty()) {
        Ok(about) => (about.stx_attributes_mask - about.stx_attributes).contains(StatxAttributes::MOUNT_ROOT),
        Err(error) => error == Errno::NOENT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_in_a_folder_is_found() {
        for (folder, found) in [
            ("/srv/my app", Some("/srv/my app/share")),
            ("/srv/my app/share", Some("/srv/my app/share")),
            ("/srv/my", None),
            ("/srv/my app/share/in", None),
        ] {
            let points = ["/", "/srv/my app/share"].map(PathBuf::from);
            assert_eq!(inside(Path::new(folder), points).next(), found.map(PathBuf::from), "{folder}");
        }
        assert_eq!(check_unmounted(Path::new("/proc")).unwrap_err().kind(), ErrorKind::ResourceBusy);
    }
}
