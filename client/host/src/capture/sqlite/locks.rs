//! The locks of an SQLite reader. Each lasts until its file is closed.
//!
//! The locks only keep the application from changing the files. The copy detects such changes in any case, so a file
//! system without locks is read without them.

use std::ffi::{c_int, c_short};
use std::fs::File;
use std::ops::Range;
use std::path::Path;

use cairn_client_files::sqlite::{RESERVED_BYTE, SHARED_BYTES, is_locked, sidecars};
use cairn_store::disk::open_regular;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use rustix::process::FlockType;

/// Byte of the log's index that a checkpoint locks while it writes to the database file.
const CHECKPOINT_BYTE: u32 = 123;
/// One of the four bytes of the log's index that a writer locks before it reuses the log from its start.
const RESTART_BYTE: u32 = 127;

/// Takes the shared lock of a database. It blocks commits with a rollback journal, and the removal of a log. Returns
/// false if a writer holds the exclusive lock. A writer that waits for it is passed, because it may wait for the agent.
pub(super) fn lock_database(database: &File) -> bool {
    set(database, SHARED_BYTES, libc::F_RDLCK)
}

/// Works like [`lock_database`] within the agent: the lock survives the closing of the file's other descriptors.
pub(super) fn hold_database(database: &File) -> bool {
    is_granted(fcntl(database, FcntlArg::F_OFD_SETLK(&request(SHARED_BYTES, libc::F_RDLCK))))
}

/// Releases the lock of [`hold_database`].
pub(super) fn release_database(database: &File) {
    // If this fails, the lock ends with the descriptor.
    let _ = fcntl(database, FcntlArg::F_OFD_SETLK(&request(SHARED_BYTES, libc::F_UNLCK)));
}

/// Opens the index of a database's log, if it exists and is readable.
pub(super) fn open_index(database: &Path) -> Option<File> {
    let [.., index] = sidecars(database);
    open_regular(&index).ok()
}

/// Blocks checkpoints and restarts of the log, but no commits. Returns false while either is in progress.
pub(super) fn lock_log(index: &File) -> bool {
    set(index, byte(RESTART_BYTE), libc::F_RDLCK) && set(index, byte(CHECKPOINT_BYTE), libc::F_RDLCK)
}

/// Returns whether another process is in a transaction with a rollback journal. It cannot change the database file
/// while this process holds the shared lock.
pub(super) fn is_reserved(database: &File) -> bool {
    is_locked(database, byte(RESERVED_BYTE), FlockType::ReadLock)
}

/// Returns whether another process holds the shared lock, as every connection with a write-ahead log does.
pub(super) fn is_shared(database: &File) -> bool {
    is_locked(database, SHARED_BYTES, FlockType::WriteLock)
}

fn byte(offset: u32) -> Range<u32> {
    offset..offset + 1
}

/// Sets a lock without waiting. Returns false only if another process holds a conflicting lock.
fn set(file: &File, bytes: Range<u32>, kind: c_int) -> bool {
    is_granted(fcntl(file, FcntlArg::F_SETLK(&request(bytes, kind))))
}

fn is_granted(reply: nix::Result<c_int>) -> bool {
    !matches!(reply, Err(Errno::EAGAIN | Errno::EACCES))
}

fn request(bytes: Range<u32>, kind: c_int) -> libc::flock {
    libc::flock {
        l_type: kind as c_short,
        l_whence: libc::SEEK_SET as c_short,
        l_start: bytes.start as libc::off_t,
        l_len: bytes.len() as libc::off_t,
        l_pid: 0,
    }
}
