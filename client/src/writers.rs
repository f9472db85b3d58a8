//! Detects whether any process has a file open for writing.
//!
//! The kernel grants a read lease on a file only while no process has it open or mapped for writing. [`of`] takes
//! such a lease and releases it immediately. A process that opens the file for writing in between blocks for a few
//! microseconds, or fails with `EWOULDBLOCK` if it uses `O_NONBLOCK`.

use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::fs::FileType;

use crate::tree::{Selection, walk_selected};

/// Maximum number of files tested in a directory. With more, the result is at least [`Writers::Unknown`].
const FILES_MAX: usize = 100_000;
/// Linux's `fcntl` command that selects the signal for a broken lease.
const F_SETSIG: c_int = 10;

/// Whether any process has a file open for writing. The result for several files is the maximum of their results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writers {
    /// No process has the file open for writing.
    Absent,
    /// The kernel cannot say: the file belongs to another user, or its file system has no leases.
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
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Writers::Present,
        Err(_) => Writers::Unknown,
    }
}

/// Returns whether any selected regular file below `folder` is open for writing. `skip` receives each file and its
/// relative path in name order, and returns true to ignore the file. The walk stops once the result is known.
///
/// Opens and closes every file, which releases this process's POSIX locks on them.
pub fn in_folder(folder: &Path, selection: &Selection, skip: &mut dyn FnMut(&Path, &File) -> bool) -> Writers {
    let (mut found, mut asked) = (Writers::Absent, 0);
    let walked = walk_selected(folder, selection, &mut |entry| {
        if entry.kind() != FileType::RegularFile {
            return ControlFlow::Continue(());
        }
        match entry.open() {
            Ok(file) if skip(entry.relative(), &file) => return ControlFlow::Continue(()),
            Ok(file) if asked < FILES_MAX => found = found.max(of(&file)),
            _ => found = found.max(Writers::Unknown),
        }
        asked += 1;
        if found == Writers::Present || asked > FILES_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    if walked.is_ok() { found } else { found.max(Writers::Unknown) }
}

/// Returns whether the kernel knows that the file has also been opened separately, and is still open. It grants a write
/// lease only otherwise.
pub fn is_open_elsewhere(file: impl AsFd) -> bool {
    let taken = take_lease(file.as_fd(), libc::F_WRLCK);
    let released = taken.and_then(|()| control(file.as_fd(), libc::F_SETLEASE, libc::F_UNLCK));
    released.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Takes a lease. A writer that opens the file breaks the lease, which by default sends SIGIO and would kill
/// this process. SIGURG is used instead: it is ignored by default, and needs no handler that child processes would
/// inherit. The choice of signal ends with the lease.
fn take_lease(file: BorrowedFd<'_>, kind: c_int) -> io::Result<()> {
    control(file, F_SETSIG, libc::SIGURG)?;
    control(file, libc::F_SETLEASE, kind)
}

#[expect(unsafe_code, reason = "no safe crate offers F_SETLEASE")]
fn control(file: BorrowedFd<'_>, command: c_int, argument: c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open while it is borrowed, and these commands take a number, no pointer.
    let done = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    if done == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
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

    #[expect(unsafe_code, reason = "no safe crate offers F_GETLEASE")]
    fn lease_of(file: &File) -> c_int {
        // SAFETY: the descriptor is open, and the command takes no pointer.
        unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLEASE) }
    }

    #[test]
    fn writer_in_a_directory_is_found_but_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, outside) = (dir.path().join("folder"), dir.path().join("outside"));
        let all = Selection::default();
        fs::create_dir_all(folder.join("a/b")).unwrap();
        fs::write(folder.join("a/b/idle"), "").unwrap();
        let _writer = File::create(&outside).unwrap();
        symlink(&outside, folder.join("a/link")).unwrap();
        assert_eq!(in_folder(&folder, &all, &mut |_, _| false), Writers::Absent);
        let _writer = File::create(folder.join("a/b/busy")).unwrap();
        assert_eq!(in_folder(&folder, &all, &mut |_, _| false), Writers::Present);
        assert_eq!(in_folder(&folder, &all, &mut |path, _| path == Path::new("a/b/busy")), Writers::Absent);
        assert_eq!(in_folder(&dir.path().join("none"), &all, &mut |_, _| false), Writers::Unknown);
    }
}
