//! Detects mount points in a directory. Their contents must never be moved or removed with it.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

use cairn_store::proc;

/// Fails with `ResourceBusy` if `path` is a mount point or contains one. Symbolic links are not followed. Succeeds if
/// the kernel's mount table cannot be read.
pub fn check_unmounted(path: &Path) -> Result<()> {
    if fs::symlink_metadata(path)?.is_symlink() {
        return Ok(());
    }
    let Ok(mounts) = proc::mounts() else { return Ok(()) };
    match first_in(&fs::canonicalize(path)?, mounts.into_iter().map(|mount| mount.point)) {
        None => Ok(()),
        Some(point) => {
            Err(Error::new(ErrorKind::ResourceBusy, format!("a file system is mounted at {}", point.display())))
        }
    }
}

/// Returns the first mount point at or below `folder`.
fn first_in(folder: &Path, points: impl IntoIterator<Item = PathBuf>) -> Option<PathBuf> {
    points.into_iter().find(|point| point.starts_with(folder))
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
            assert_eq!(first_in(Path::new(folder), points), found.map(PathBuf::from), "{folder}");
        }
        assert_eq!(check_unmounted(Path::new("/proc")).unwrap_err().kind(), ErrorKind::ResourceBusy);
    }
}
