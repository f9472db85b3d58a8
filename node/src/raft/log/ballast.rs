//! A file that reserves disk space. The log cannot be opened on a full disk, so this file is removed first.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

/// raft-log ignores this file, because the name does not match its chunk names.
const NAME: &str = "ballast";

/// The file that raft-log locks while the log is open.
const LOCK: &str = "LOCK";

/// Releases the reserved space under the log's lock. Fails with `WouldBlock` if the log is open elsewhere.
pub(super) fn release_unless_locked(dir: &Path) -> io::Result<()> {
    // NFS grants an exclusive lock only on a file that is open for writing.
    let lock = match File::options().write(true).open(dir.join(LOCK)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return release(dir),
        lock => lock?,
    };
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::new(io::ErrorKind::WouldBlock, "locked by another process"),
        TryLockError::Error(error) => error,
    })?;
    let released = release(dir);
    // raft-log takes the lock itself.
    lock.unlock().and(released)
}

fn release(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(NAME)) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Free space required to create the ballast, as a multiple of its size. On a disk that was just full, the log itself
/// needs the space.
const ROOM_FACTOR: u64 = 4;

/// Reserves `bytes` if there is enough space. Failure is not an error, because the log works without a ballast.
pub(super) fn keep(dir: &Path, bytes: u64) {
    if bytes == 0 {
        return;
    }
    let free = rustix::fs::statvfs(dir).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    if free < bytes.saturating_mul(ROOM_FACTOR) {
        tracing::warn!(dir = %dir.display(), bytes, free, "not enough free space to reserve some for the raft log");
        return;
    }
    let kept = File::create(dir.join(NAME))
        .and_then(|file| fallocate(file, FallocateFlags::empty(), 0, bytes).map_err(io::Error::from));
    if let Err(error) = kept {
        tracing::warn!(dir = %dir.display(), bytes, %error, "cannot reserve space for the raft log");
        // A partial ballast is harmless if it cannot be removed.
        let _ = release(dir);
    }
}
