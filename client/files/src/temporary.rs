//! The names and the removal of temporary files, called *parts*. A part whose lock is free was abandoned by a killed
//! process.
//!
//! NFS grants an exclusive lock only on a file that is open for writing, and keeps the lock of a directory on one
//! machine. The owner therefore locks a file exclusively: the part itself, or a lock file beside a directory. The
//! sweep tests it with a shared lock.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::FileFault;
use rustix::fs::{Dir, DirEntry, FlockOperation, OFlags, flock};
use rustix::io::Errno;
use rustix::process::geteuid;
use uuid::Uuid;

use crate::annex::folder_beside;
use crate::rename_new;
use crate::tree::{check_unmounted, remove};

/// File name prefix of a part.
const START: &str = ".cairn-";
/// File name suffix of a part.
const END: &str = ".part";
/// File name extension of the lock file beside a directory.
const LOCK_EXTENSION: &str = "lock";
/// File name suffix of a temporary hard link.
const LINK_END: &str = ".link";
/// Length of the id in a part's name, in characters.
const ID_CHARS: usize = 32;
/// Maximum number of directory entries to scan, so that a huge directory does not delay a load.
const SCAN_MAX: usize = 10_000;
/// Maximum attempts to create a part. Another process may sweep it as abandoned before it is locked.
pub(crate) const TRIES: u32 = 16;

/// A part that is a directory, private to this user. Dropping it removes whatever has its name.
pub(crate) struct Folder {
    path: PathBuf,
    /// The open directory. It is locked too, because release 0.1.0 does not know the lock file.
    opened: File,
    _lock: LockFile,
}

impl Folder {
    /// Creates an empty directory next to `target`.
    pub(crate) fn create(target: &Path) -> io::Result<Self> {
        for _ in 0..TRIES {
            let path = part_path(target);
            let Some(_lock) = LockFile::create(path.with_extension(LOCK_EXTENSION))? else { continue };
            fs::DirBuilder::new().mode(0o700).create(&path)?;
            let opened = match open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            check_is_new(&opened, &_lock.file)?;
            let folder = Self { path, opened, _lock };
            if hold_as(&folder.opened, FlockOperation::NonBlockingLockShared)? {
                return Ok(folder);
            }
        }
        Err(swept_repeatedly())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn opened(&self) -> &File {
        &self.opened
    }
}

/// Fails unless the directory is empty, and has the owner and no more writers than the file that was `created` beside it. A user who may write
/// to the parent can put another directory in its place before it is opened, which root would then give away.
fn check_is_new(folder: &File, created: &File) -> io::Result<()> {
    let is_dot = |entry: &DirEntry| [c".", c".."].contains(&entry.file_name());
    let is_empty = Dir::read_from(folder)?.all(|entry| entry.as_ref().is_ok_and(is_dot));
    let (folder, created) = (folder.metadata()?, created.metadata()?);
    // Some file systems give every file the same mode.
    let is_private = folder.mode() & !created.mode() & 0o022 == 0;
    if is_empty && is_private && folder.uid() == created.uid() {
        return Ok(());
    }
    Err(io::Error::other("another process has replaced the temporary directory"))
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!("{}", FileFault::new("remove", &self.path, &error));
        }
    }
}

/// A locked, empty file that is removed on drop.
struct LockFile {
    path: PathBuf,
    file: File,
}

impl LockFile {
    /// Returns `None` if another process swept the file before it was locked.
    fn create(path: PathBuf) -> io::Result<Option<Self>> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        let lock = Self { path, file };
        Ok(hold(&lock.file)?.then_some(lock))
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        // If this fails, the next sweep removes the file.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the error for a part that was swept as abandoned on every attempt.
pub(crate) fn swept_repeatedly() -> io::Error {
    io::Error::other("other processes keep removing the temporary file")
}

/// Returns a unique path for a part in the directory of `target`.
pub(crate) fn part_path(target: &Path) -> PathBuf {
    beside(target, END)
}

/// Returns a unique path for a hard link in the directory of `target`. The file belongs to a node, so it is neither
/// locked nor swept as abandoned.
pub(crate) fn link_path(target: &Path) -> PathBuf {
    beside(target, LINK_END)
}

/// Locks a new part, which must be open for writing, for as long as it is open. Returns false if another process swept
/// it as abandoned first. On file systems without locks, nothing is ever swept.
pub(crate) fn hold(part: &File) -> io::Result<bool> {
    hold_as(part, FlockOperation::NonBlockingLockExclusive)
}

fn hold_as(part: &File, how: FlockOperation) -> io::Result<bool> {
    Ok(flock(part, how) != Err(Errno::WOULDBLOCK) && part.metadata()?.nlink() > 0)
}

/// Removes the abandoned parts in a directory. Best effort, since they are harmless.
pub(crate) fn sweep(folder: &Path) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.take(SCAN_MAX).flatten().filter(|entry| is_part(&entry.file_name())) {
        if let Err(error) = remove_left(&entry.path()) {
            tracing::debug!(path = %entry.path().display(), %error, "skipped a possibly abandoned temporary file");
        }
    }
}

/// Removes a file, link or directory. If the process is killed meanwhile, the remainder is removed when the next part
/// is created in the same directory.
pub fn discard(path: &Path) -> io::Result<()> {
    check_unmounted(path)?;
    let part = part_path(path);
    match fs::rename(path, &part) {
        // overlayfs does not rename a directory of a container's image.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => return remove(path),
        renamed => renamed?,
    }
    match remove(&part) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            // Restore the original name, so that the user can identify what is left.
            let _ = rename_new(&part, path);
            Err(error)
        }
        _ => Ok(()),
    }
}

fn beside(target: &Path, end: &str) -> PathBuf {
    folder_beside(target).join(format!("{START}{}{end}", Uuid::now_v7().simple()))
}

/// Returns whether `name` is that of a part or of a lock file.
fn is_part(name: &OsStr) -> bool {
    let rest = name.to_str().and_then(|name| name.strip_prefix(START));
    let id =
        rest.and_then(|rest| rest.strip_suffix(END).or_else(|| rest.strip_suffix(LOCK_EXTENSION)?.strip_suffix('.')));
    id.is_some_and(|id| id.len() == ID_CHARS && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Opens for reading, without following a link or waiting for the writer of a pipe.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY).bits()).unwrap_or(0);
    File::options().read(true).custom_flags(flags).open(path)
}

fn remove_left(path: &Path) -> io::Result<()> {
    let part = open(path)?;
    let there = part.metadata()?;
    let kind = there.file_type();
    if !kind.is_file() && !kind.is_dir() {
        return Err(ErrorKind::InvalidInput.into());
    }
    // Another user could insert symbolic links during the removal and trick this process into changing their targets.
    if there.uid() != geteuid().as_raw() {
        return Err(ErrorKind::PermissionDenied.into());
    }
    // Hold the lock during the removal. A process that has just created the part then finds it locked or unlinked.
    flock(&part, FlockOperation::NonBlockingLockShared)?;
    if kind.is_dir() {
        match open(&path.with_extension(LOCK_EXTENSION)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            lock => flock(lock?, FlockOperation::NonBlockingLockShared)?,
        }
    }
    remove(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_with_content_is_not_taken_for_the_new_one() {
        let (dir, created) = (tempfile::tempdir().unwrap(), tempfile::tempfile().unwrap());
        assert!(check_is_new(&open(dir.path()).unwrap(), &created).is_ok());
        fs::write(dir.path().join("secret"), "").unwrap();
        assert!(check_is_new(&open(dir.path()).unwrap(), &created).is_err());
    }
}
