//! Detects whether any process has a file open for writing.
//!
//! The kernel grants a read lease on a file only while no process has it open or mapped for writing. [`of`] takes
//! such a lease and releases it immediately. A process that opens the file for writing in between blocks for a few
//! microseconds, or fails with `EWOULDBLOCK` if it uses `O_NONBLOCK`.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use cairn_store::disk::FsType;
use cairn_store::proc::descriptor_path;
use rustix::fs::{Mode, OFlags, fstat, open};

use crate::fcntl::{F_SETSIG, control};
use crate::folder_of;

/// Maximum number of file systems whose behaviour is remembered.
const DEVICES_MAX: usize = 64;

/// Whether any process has a file open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writers {
    /// No process has the file open for writing.
    Absent,
    /// The kernel cannot say: the file belongs to another user, or its file system has no reliable leases.
    Unknown,
    /// At least one process has the file open for writing.
    Present,
}

/// Returns whether any process has this file open for writing. `file` must be open read-only.
pub fn of(file: impl AsFd) -> Writers {
    let file = file.as_fd();
    match take_lease(file, libc::F_RDLCK) {
        Ok(()) => {
            // This cannot fail for a held lease. If it did, the lease would end when the descriptor is closed.
            let _ = control(file, libc::F_SETLEASE, libc::F_UNLCK);
            Writers::Absent
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock && is_refusal_proof(file) => Writers::Present,
        Err(_) => Writers::Unknown,
    }
}

/// Returns whether the kernel knows that the file has also been opened separately, and is still open. It grants a write
/// lease only otherwise.
pub fn is_open_elsewhere(file: impl AsFd) -> bool {
    let taken = take_lease(file.as_fd(), libc::F_WRLCK);
    let released = taken.and_then(|()| control(file.as_fd(), libc::F_SETLEASE, libc::F_UNLCK));
    released.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) && is_refusal_proof(file.as_fd())
}

/// Takes a lease. A writer that opens the file breaks the lease, which by default sends SIGIO and would kill
/// this process. SIGURG is used instead: it is ignored by default, and needs no handler that child processes would
/// inherit. The choice of signal ends with the lease.
fn take_lease(file: BorrowedFd<'_>, kind: c_int) -> io::Result<()> {
    control(file, F_SETSIG, libc::SIGURG)?;
    control(file, libc::F_SETLEASE, kind).map(drop)
}

/// Returns whether a refused lease on this file proves that it is open. NFSv4 and SMB also refuse one whenever the
/// server has not delegated the file to this machine. Other file systems are tried with a file that no other process
/// can have open.
fn is_refusal_proof(file: BorrowedFd<'_>) -> bool {
    static BY_DEVICE: Mutex<BTreeMap<u64, bool>> = Mutex::new(BTreeMap::new());
    let Ok(stat) = fstat(file) else { return false };
    let mut known = BY_DEVICE.lock().unwrap_or_else(PoisonError::into_inner);
    if known.len() >= DEVICES_MAX {
        known.clear();
    }
    *known.entry(stat.st_dev).or_insert_with(|| {
        let is_delegated = matches!(FsType::of(file), Ok(FsType::Nfs | FsType::Smb));
        !is_delegated && !refuses_private_file(file).unwrap_or(false)
    })
}

/// Returns whether a lease is refused for a new file without a name, in the directory of `file`.
fn refuses_private_file(file: BorrowedFd<'_>) -> io::Result<bool> {
    let path = fs::read_link(descriptor_path(&file))?;
    let private = open(folder_of(&path), OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?;
    Ok(take_lease(private.as_fd(), libc::F_WRLCK).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::thread;

    use super::*;

    #[test]
    fn a_writer_is_found_while_it_has_the_file_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let writer = File::create(&path).unwrap();
        let reader = File::open(&path).unwrap();
        assert_eq!(of(&reader), Writers::Present);
        drop(writer);
        assert_eq!(of(&reader), Writers::Absent);
        assert_eq!(of(File::open("/proc/self/status").unwrap()), Writers::Unknown, "procfs has no leases");
    }

    #[test]
    fn a_broken_lease_is_harmless() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        fs::write(&path, "").unwrap();
        let file = File::open(&path).unwrap();
        assert_eq!(of(&file), Writers::Absent);
        take_lease(file.as_fd(), libc::F_RDLCK).unwrap();
        let writer = thread::spawn(move || File::options().append(true).open(path).map(drop));
        // The kernel signals the lease break before the writer's open returns.
        while lease_of(&file) != libc::F_UNLCK {
            thread::yield_now();
        }
        assert!(!writer.is_finished());
        control(file.as_fd(), libc::F_SETLEASE, libc::F_UNLCK).unwrap();
        writer.join().unwrap().unwrap();
    }

    fn lease_of(file: &File) -> c_int {
        control(file.as_fd(), libc::F_GETLEASE, 0).unwrap()
    }
}
