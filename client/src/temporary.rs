//! The names and the removal of temporary files, called *parts*. A part whose lock is free was abandoned by a killed
//! process.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;
use rustix::process::geteuid;
use uuid::Uuid;

use crate::files::{folder_of, rename_new};
use crate::tree::{check_unmounted, remove};

/// File name prefix of a part.
const START: &str = ".cairn-";
/// File name suffix of a part.
const END: &str = ".part";
/// File name suffix of a temporary hard link.
const LINK_END: &str = ".link";
/// Length of the id in a part's name, in characters.
const ID_CHARS: usize = 32;
/// Maximum number of directory entries to scan, so that a huge directory does not delay a load.
const SCAN_MAX: usize = 10_000;

/// Returns a unique path for a part in the directory of `target`.
pub(crate) fn part_path(target: &Path) -> PathBuf {
    beside(target, END)
}

/// Returns a unique path for a hard link in the directory of `target`. The file belongs to a node, so it is neither
/// locked nor swept as abandoned.
pub(crate) fn link_path(target: &Path) -> PathBuf {
    beside(target, LINK_END)
}

/// Locks a new part for as long as `part` is open. Returns false if another process swept it as abandoned first. On
/// file systems without locks, nothing is ever swept.
pub(crate) fn hold(part: &File) -> io::Result<bool> {
    let locked = flock(part, FlockOperation::NonBlockingLockExclusive);
    Ok(locked != Err(Errno::WOULDBLOCK) && part.metadata()?.nlink() > 0)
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
pub(crate) fn discard(path: &Path) -> io::Result<()> {
    check_unmounted(path)?;
    let part = part_path(path);
    fs::rename(path, &part)?;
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
    folder_of(target).join(format!("{START}{}{end}", Uuid::now_v7().simple()))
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
