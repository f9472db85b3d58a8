//! Walks a directory tree through directory descriptors instead of paths, so that symbolic links are never followed.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, openat, statat};
use rustix::io::Errno;

use super::DEPTH_MAX;

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// An entry found by the walk.
pub(crate) struct Found<'a> {
    /// The parent directory.
    pub(crate) folder: &'a File,
    pub(crate) name: &'a CStr,
    /// Path relative to the root of the walk.
    pub(crate) path: &'a [u8],
    pub(crate) stat: &'a Stat,
}

/// A path that could not be read.
pub(crate) struct Unread {
    pub(crate) path: Vec<u8>,
    pub(crate) error: io::Error,
}

/// A directory that is being walked, and its remaining names.
struct Level {
    folder: File,
    path: Vec<u8>,
    names: std::vec::IntoIter<CString>,
}

/// Visits all entries below `root` in name order, until `visit` breaks. Skips entries that disappear before they are
/// reached.
pub(crate) fn walk(root: &Path, visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>) -> Result<(), Unread> {
    let enter = |folder: rustix::io::Result<_>, path: &[u8]| {
        let opened = folder.map(File::from).and_then(|folder| Ok((names_of(&folder)?, folder)));
        let (names, folder) = opened.map_err(|error| Unread { path: path.to_vec(), error: error.into() })?;
        Ok(Level { folder, path: path.to_vec(), names: names.into_iter() })
    };
    // The root itself may be a link.
    let mut levels = vec![enter(openat(CWD, root, FOLDER, Mode::empty()), b"")?];
    while let Some(level) = levels.last_mut() {
        let Some(name) = level.names.next() else {
            levels.pop();
            continue;
        };
        let path = below(&level.path, &name);
        let stat = match statat(&level.folder, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => continue,
            stat => stat.map_err(|error| Unread { path: path.clone(), error: error.into() })?,
        };
        if visit(&Found { folder: &level.folder, name: &name, path: &path, stat: &stat }).is_break() {
            return Ok(());
        }
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            let folder = openat(&level.folder, &name, FOLDER | OFlags::NOFOLLOW, Mode::empty());
            if levels.len() == DEPTH_MAX {
                return Err(Unread { path, error: Errno::NAMETOOLONG.into() });
            }
            levels.push(enter(folder, &path)?);
        }
    }
    Ok(())
}

/// Opens a regular file for reading. Neither follows a link nor blocks if the file has been replaced.
pub(crate) fn open_file(folder: &File, name: &CStr) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(openat(folder, name, flags, Mode::empty())?.into())
}

/// Returns the sorted names in a directory.
pub(super) fn names_of(folder: &File) -> rustix::io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.as_bytes(), b"." | b"..") {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

pub(super) fn below(path: &[u8], name: &CStr) -> Vec<u8> {
    let above = if path.is_empty() { &[][..] } else { b"/" };
    [path, above, name.to_bytes()].concat()
}
