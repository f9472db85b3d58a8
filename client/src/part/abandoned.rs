//! Removes abandoned parts. A part whose lock is free was left by a killed process.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::{END, ID_CHARS, START};
use crate::tree::remove;

/// Maximum number of directory entries to scan, so that a huge directory does not delay a load.
const SCAN_MAX: usize = 10_000;

/// Locks a new part for as long as `part` is open. Returns false if another process swept it as abandoned first. On
/// file systems without locks, nothing is ever swept.
pub(super) fn hold(part: &File) -> io::Result<bool> {
    let locked = flock(part, FlockOperation::NonBlockingLockExclusive);
    Ok(locked != Err(Errno::WOULDBLOCK) && part.metadata()?.nlink() > 0)
}

/// Removes the abandoned parts in a directory. Best effort, since they are harmless.
pub(super) fn sweep(folder: &Path) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.take(SCAN_MAX).flatten().filter(|entry| is_part(&entry.file_name())) {
        if let Err(error) = remove_left(&entry.path()) {
            tracing::debug!(path = %entry.path().display(), %error, "skipped a possibly abandoned temporary file");
        }
    }
}

fn is_part(name: &OsStr) -> bool {
    let id = name.to_str().and_then(|name| name.strip_prefix(START)?.strip_suffix(END));
    id.is_some_and(|id| id.len() == ID_CHARS && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn remove_left(path: &Path) -> io::Result<()> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY).bits()).unwrap_or(0);
    let part = File::options().read(true).custom_flags(flags).open(path)?;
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
    flock(&part, FlockOperation::NonBlockingLockExclusive)?;
    remove(path)
}
