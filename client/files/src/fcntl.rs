//! The `fcntl` commands that no safe crate offers: file leases, and a signal at the end of this process.

use std::ffi::c_int;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal};

/// Linux's command that selects the signal for an event on a descriptor.
pub(crate) const F_SETSIG: c_int = 10;

/// Executes a command whose argument is a number, and returns its result.
#[expect(unsafe_code, reason = "no safe crate offers F_SETLEASE, F_SETOWN and F_SETSIG")]
pub(crate) fn control(file: BorrowedFd<'_>, command: c_int, argument: c_int) -> io::Result<c_int> {
    // SAFETY: the descriptor is open while it is borrowed, and these commands take a number, no pointer.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Makes the kernel send a signal to a process group if this process is killed before the value is dropped.
///
/// It is a pipe whose ends both signal the group. Whichever end the kernel closes first wakes the other.
#[derive(Debug)]
pub struct SignalAtDeath(PipeReader, PipeWriter);

impl SignalAtDeath {
    /// Arranges the signal for this process group.
    pub fn new(group: Pid, signal: Signal) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let armed = Self(reader, writer);
        for end in armed.ends() {
            control(end, libc::F_SETOWN, -group.as_raw_nonzero().get())?;
            control(end, F_SETSIG, signal.as_raw())?;
            fcntl_setfl(end, OFlags::ASYNC)?;
        }
        Ok(armed)
    }

    fn ends(&self) -> [BorrowedFd<'_>; 2] {
        [self.0.as_fd(), self.1.as_fd()]
    }
}

impl Drop for SignalAtDeath {
    fn drop(&mut self) {
        for end in self.ends() {
            // This cannot fail for an open pipe.
            let _ = fcntl_setfl(end, OFlags::empty());
        }
    }
}
