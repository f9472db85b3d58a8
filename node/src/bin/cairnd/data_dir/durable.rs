//! Atomic, durable writes of small files.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use cairn_store::disk::read_text;

/// Reads a text file. Returns `None` if it does not exist. Fails without blocking if it is not a regular file.
pub(crate) fn read(path: &Path) -> io::Result<Option<String>> {
    match read_text(path) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some),
    }
}

/// Creates or replaces a file atomically and durably.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    let at = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
    let mut draft: OsString = path.into();
    draft.push(".tmp");
    // Remove any leftover of an earlier attempt without opening it: it may not be a regular file.
    remove(Path::new(&draft))?;
    let filled = File::create_new(&draft).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    filled.and_then(|()| fs::rename(&draft, path)).and_then(|()| sync_parent(path)).map_err(at)
}

/// Removes a file durably. A missing file is not an error.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) => Err(io::Error::new(e.kind(), format!("{}: {e}", path.display()))),
        Ok(()) => sync_parent(path),
    }
}

/// Makes the creation or removal of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        _ => File::open(".")?.sync_all(),
    }
}
