//! A temporary copy of the log's directory, because raft-log cannot be opened without writing.
//!
//! A copy is locked while it is in use. The next check removes the unlocked copies that interrupted checks have left.
//! The lock is on a file in the copy, because NFS keeps the lock of a directory on one machine. The directory is locked
//! too, for older programs.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use tempfile::TempDir;

/// Start of the names of temporary copies.
const PREFIX: &str = "cairnd-log-copy-";
/// Name of the copy's lock file. raft-log ignores it.
const IN_USE: &str = "in-use";
/// The ballast and the lock files, which hold no data.
const LEFT_OUT: [&str; 3] = ["ballast", "LOCK", IN_USE];
/// Size of the copy buffer, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// Result of copying a directory.
pub(super) enum Copied {
    /// The directory does not exist.
    Absent,
    /// The directory cannot be read, perhaps because of a bad sector.
    Unreadable(io::Error),
    /// The complete copy.
    Whole(TempCopy),
}

/// A temporary directory that is locked until it is dropped, which removes it.
pub(super) struct TempCopy {
    /// Closed first: NFS cannot remove a directory while a file in it is open.
    _locks: [File; 2],
    dir: TempDir,
}

impl TempCopy {
    /// Creates an empty directory in `parent`, after removing this user's abandoned ones.
    fn create(parent: &Path) -> io::Result<Self> {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                // A leftover that cannot be removed does not affect this check.
                let _ = remove_if_abandoned(&entry.path());
            }
        }
        // The log holds every name and label, and other users can list `parent`.
        let private = Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        let folder = File::open(dir.path())?;
        let file = File::create_new(dir.path().join(IN_USE))?;
        // On a file system without locks, no other check can lock and remove the copy either.
        let _ = folder.try_lock_shared();
        let _ = file.try_lock();
        Ok(Self { _locks: [folder, file], dir })
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let about = fs::symlink_metadata(path)?;
    let is_own = about.is_dir() && about.uid() == rustix::process::geteuid().as_raw();
    // A directory without data may belong to a check that is about to lock it.
    if !is_own || fs::read_dir(path)?.flatten().all(|entry| entry.file_name() == IN_USE) {
        return Ok(());
    }
    let lock = match File::open(path.join(IN_USE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => File::open(path)?,
        lock => lock?,
    };
    if lock.try_lock_shared().is_ok() {
        drop(lock);
        fs::remove_dir_all(path)?;
    }
    Ok(())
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
    let beside = TempCopy::create(&std::env::temp_dir())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_closed_to_other_users() {
        let parent = tempfile::tempdir().unwrap();
        let copy = TempCopy::create(parent.path()).unwrap();
        assert_eq!(fs::metadata(copy.path()).unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn new_copy_removes_abandoned_copies_only() {
        let parent = tempfile::tempdir().unwrap();
        let in_use = TempCopy::create(parent.path()).unwrap();
        let (abandoned, unrelated) = (parent.path().join(format!("{PREFIX}left")), parent.path().join("other"));
        for dir in [in_use.path(), &abandoned, &unrelated] {
            fs::create_dir_all(dir).unwrap();
            fs::write(dir.join("r-0.wal"), "entries").unwrap();
        }
        TempCopy::create(parent.path()).unwrap();
        assert_eq!([in_use.path(), &abandoned, &unrelated].map(Path::exists), [true, false, true]);
    }
}
