//! Detects mount points in a directory. Their contents must never be moved or removed with it.

use std::ffi::OsString;
use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Fails with `ResourceBusy` if `path` is a mount point or contains one. Symbolic links are not followed. Succeeds if
/// the kernel's mount table cannot be read.
pub fn check_unmounted(path: &Path) -> Result<()> {
    if fs::symlink_metadata(path)?.is_symlink() {
        return Ok(());
    }
    let Ok(table) = fs::read("/proc/self/mountinfo") else { return Ok(()) };
    match mounted_in(&table, &fs::canonicalize(path)?) {
        None => Ok(()),
        Some(point) => {
            Err(Error::new(ErrorKind::ResourceBusy, format!("a file system is mounted at {}", point.display())))
        }
    }
}

/// Returns the first mount point at or below `folder`. `table` has the format of proc_pid_mountinfo(5).
fn mounted_in(table: &[u8], folder: &Path) -> Option<PathBuf> {
    let lines = table.split(|byte| *byte == b'\n');
    let mut points = lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(4)).map(plain);
    points.find(|point| point.starts_with(folder))
}

/// Decodes the octal escapes that the table uses for spaces and similar characters.
fn plain(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    while let Some((&first, rest)) = field.split_first() {
        let code = rest.get(..3).and_then(|digits| std::str::from_utf8(digits).ok());
        match code.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) if first == b'\\' => {
                path.push(byte);
                field = rest.get(3..).unwrap_or_default();
            }
            _ => {
                path.push(first);
                field = rest;
            }
        }
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_in_a_folder_is_found() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/sda rw\n2 1 0:5 / /srv/my\\040app/share rw - nfs x rw\n";
        for (folder, found) in [
            ("/srv/my app", Some("/srv/my app/share")),
            ("/srv/my app/share", Some("/srv/my app/share")),
            ("/srv/my", None),
            ("/srv/my app/share/in", None),
        ] {
            assert_eq!(mounted_in(table, Path::new(folder)), found.map(PathBuf::from), "{folder}");
        }
        assert_eq!(check_unmounted(Path::new("/proc")).unwrap_err().kind(), ErrorKind::ResourceBusy);
    }
}
