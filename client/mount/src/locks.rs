//! Locks on the files below, for processes that bypass the mount.
//!
//! The kernel keeps the program's locks on the mount's inodes. A process below would not see them, and SQLite, for
//! example, would take itself for the last user and delete the log. The agent therefore locks each file that is open
//! for writing: whole, exclusively, and with both kinds of lock.

use std::ffi::{c_int, c_short};
use std::fs::File;

use cairn_store::disk::FsType;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{FlockOperation, flock};

/// Returns whether the files in `root` stay readable while they are locked, as a cut needs.
pub(super) fn are_advisory(root: &File) -> bool {
    !matches!(FsType::of(root), Ok(FsType::Smb))
}

/// Locks a file that is open for writing. Returns false only if another descriptor holds a lock.
pub(super) fn acquire(file: &File) -> bool {
    if matches!(set_record_lock(file, libc::F_WRLCK), Err(Errno::EAGAIN | Errno::EACCES)) {
        return false;
    }
    let is_held = flock(file, FlockOperation::NonBlockingLockExclusive) != Err(rustix::io::Errno::WOULDBLOCK);
    if !is_held {
        release(file);
    }
    is_held
}

/// Releases both locks. Closing would not do that while a request or a starting child still has the descriptor.
pub(super) fn release(file: &File) {
    let _ = set_record_lock(file, libc::F_UNLCK);
    let _ = flock(file, FlockOperation::Unlock);
}

fn set_record_lock(file: &File, kind: c_int) -> nix::Result<c_int> {
    let whole =
        libc::flock { l_type: kind as c_short, l_whence: libc::SEEK_SET as c_short, l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_SETLK(&whole))
}
