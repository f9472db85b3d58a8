//! Detects a failed write-back without causing a write.
//!
//! The kernel may evict pages that it could not write, and reads then return other bytes without an error. An fsync
//! reports that, but would also write a spool file of which only a patch is kept.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use super::ReadAt;

/// Fails with `InvalidInput` if earlier reads of a file may have returned other bytes than were written to it.
pub fn check_write_back(source: &dyn ReadAt) -> io::Result<()> {
    let Some(file) = source.file() else { return Ok(()) };
    // The kernel reports it only once, so no caller may take it for a full disk and continue with the file.
    take_write_error(file)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("the disk has not stored it: {error}")))
}

/// Returns the error of a failed write-back, which no later descriptor of the file then receives.
#[expect(unsafe_code, reason = "no safe crate offers sync_file_range")]
pub fn take_write_error(file: &File) -> io::Result<()> {
    // Errors belong to the whole file, so it is enough to wait for its first byte.
    // SAFETY: the descriptor is open while it is borrowed, and the other arguments are numbers.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 1, libc::SYNC_FILE_RANGE_WAIT_BEFORE) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        // A sandbox does not offer the call.
        error if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => file.sync_data(),
        error => Err(error),
    }
}
