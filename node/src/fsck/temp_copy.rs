//! A temporary copy of the log's directory, because raft-log cannot be opened without writing.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use tempfile::TempDir;

/// The log's ballast and lock files, which hold no data.
const LEFT_OUT: [&str; 2] = ["ballast", "LOCK"];
/// Size of the copy buffer, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// Result of copying a directory.
pub(super) enum Copied {
    /// The directory does not exist.
    Absent,
    /// The directory cannot be read, perhaps because of a bad sector.
    Unreadable(io::Error),
    /// The complete copy.
    Whole(TempDir),
}

/// Reason why a directory could not be copied.
enum Trouble {
    /// The source is unreadable, which is a finding.
    Theirs(io::Error),
    /// The check itself lacks permissions or space.
    Ours(io::Error),
}

/// Copies `from` to a temporary directory.
pub(super) fn copied(from: &Path) -> io::Result<Copied> {
    if !from.is_dir() {
        return Ok(Copied::Absent);
    }
    let beside = tempfile::Builder::new().prefix("cairnd-fsck-").tempdir()?;
    match copy(from, beside.path()) {
        Ok(()) => Ok(Copied::Whole(beside)),
        Err(Trouble::Theirs(error)) => Ok(Copied::Unreadable(error)),
        Err(Trouble::Ours(error)) => Err(error),
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), Trouble> {
    for entry in fs::read_dir(from).map_err(theirs(from))? {
        let entry = entry.map_err(theirs(from))?;
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        // Follow links as the node would, but skip special files, which could block.
        let found = fs::metadata(&path).map_err(theirs(&path))?;
        if found.is_dir() {
            fs::create_dir(&to).map_err(own(&to))?;
        } else if found.is_file() && !LEFT_OUT.iter().any(|left_out| entry.file_name() == *left_out) {
            copy_file(&path, &to)?;
        }
    }
    Ok(())
}

/// Copies a file by hand to distinguish read errors, which are findings, from write errors.
fn copy_file(from: &Path, to: &Path) -> Result<(), Trouble> {
    let mut source = File::open(from).map_err(theirs(from))?;
    let mut target = File::create_new(to).map_err(own(to))?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match source.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => target.write_all(buffer.get(..length).unwrap_or_default()).map_err(own(to))?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(theirs(from)(error)),
        }
    }
}

fn theirs(path: &Path) -> impl FnOnce(io::Error) -> Trouble {
    move |error| {
        let with_path = io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        if ours(&error) { Trouble::Ours(with_path) } else { Trouble::Theirs(with_path) }
    }
}

fn own(path: &Path) -> impl FnOnce(io::Error) -> Trouble {
    move |error| {
        let text = format!("{}: cannot write the temporary copy: {error}", path.display());
        Trouble::Ours(io::Error::new(error.kind(), text))
    }
}

/// Whether an error is a problem of the check itself and says nothing about the checked data.
pub(super) fn ours(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::StorageFull | ErrorKind::OutOfMemory)
        || crate::env::is_transient(error)
}
