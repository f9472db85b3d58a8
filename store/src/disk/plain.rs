//! Access to regular files only. A FIFO, socket or link in place of a file must not block or redirect the node.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::layout::at;
use super::markers::{LOG_MARK, REMOVED_MARK};
use super::real::RealFileSystem;
use super::system::FileSystem;

/// Files at the top level of a data directory.
const FILES: [&str; 5] = ["joining", "lock", LOG_MARK, "node.toml", REMOVED_MARK];
/// Directories whose owners open the files in them without checking their type.
const FOLDERS: [&str; 3] = ["catalogue", "log", "snapshots"];
/// Maximum size of a text file, in bytes.
pub(super) const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Checks that every path the node opens by name is a regular file or a directory, without opening the files.
pub(super) fn check(dir: &Path) -> io::Result<()> {
    let mut paths: Vec<PathBuf> = FILES.iter().map(|name| dir.join(name)).collect();
    for folder in FOLDERS.iter().map(|name| dir.join(name)) {
        for entry in fs::read_dir(&folder).map_err(at(&folder))? {
            paths.push(entry.map_err(at(&folder))?.path());
        }
    }
    for path in paths {
        match fs::metadata(&path) {
            Ok(found) if found.is_file() || found.is_dir() => {}
            Ok(_) => return Err(at(&path)(irregular())),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(at(&path)(error)),
        }
    }
    Ok(())
}

/// Checks that both directories are on one file system, because a corrupt copy is quarantined by a rename.
pub(super) fn check_together(segments: &Path, quarantine: &Path) -> io::Result<()> {
    if fs::metadata(segments)?.dev() == fs::metadata(quarantine)?.dev() {
        return Ok(());
    }
    let text = format!("{} and {} are on different file systems", segments.display(), quarantine.display());
    Err(io::Error::new(ErrorKind::CrossesDevices, text))
}

/// Reads a small text file. Fails with `InvalidInput` if it is not a regular file.
pub fn read_text(path: &Path) -> io::Result<String> {
    RealFileSystem.read(path, TEXT_BYTES_MAX + 1).and_then(text).map_err(at(path))
}

/// Converts the bytes of a small file to text.
pub(super) fn text(bytes: Vec<u8>) -> io::Result<String> {
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("longer than {TEXT_BYTES_MAX} bytes")));
    }
    String::from_utf8(bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error.utf8_error()))
}

/// Opens a regular file for reading. Fails with `InvalidInput` for anything else, such as a link or a FIFO that another
/// user has put there.
pub fn open_regular(path: &Path) -> io::Result<File> {
    try_open(path, OFlags::RDONLY)
}

/// Opens or creates a lock file. NFS needs write access for an exclusive lock, and read access for a shared one.
pub(super) fn open_or_create(path: &Path) -> io::Result<File> {
    open(path, OFlags::RDWR | OFlags::CREATE)
}

/// Opens a regular file without following a symbolic link and without blocking.
pub(super) fn open(path: &Path, how: OFlags) -> io::Result<File> {
    try_open(path, how).map_err(at(path))
}

/// Like [`open`], but does not add the path to the error.
pub(super) fn try_open(path: &Path, how: OFlags) -> io::Result<File> {
    let flags = how | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = match rustix::fs::open(path, flags, Mode::from_raw_mode(0o666)) {
        Ok(file) => File::from(file),
        // `ELOOP`: a link under `O_NOFOLLOW`. `ENXIO`: a socket, or a FIFO without a reader.
        Err(Errno::LOOP | Errno::NXIO) => return Err(irregular()),
        Err(error) => return Err(error.into()),
    };
    if file.metadata()?.is_file() { Ok(file) } else { Err(irregular()) }
}

fn irregular() -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, "not a regular file")
}
