//! Detects a failed write-back without causing a write.
//!
//! The kernel may evict pages that it could not write, and reads then return other bytes without an error. An fsync
//! reports that, but would also write a spool file of which only a patch is kept.

use std::io;
use std::os::fd::AsRawFd;

use super::ReadAt;

/// Fails with `InvalidInput` if earlier reads of a file may have returned other bytes than were written to it.
#[expect(unsafe_code, reason = "no safe crate offers sync_file_range")]
pub fn check_write_back(source: &dyn ReadAt) -> io::Result<()> {
    let Some(file) = source.file() else { return Ok(()) };
    // Errors belong to the whole file, so it is enough to wait for its first byte.
    // SAFETY: the descriptor is open while it is borrowed, and the other arguments are numbers.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 1, libc::SYNC_FILE_RANGE_WAIT_BEFORE) } == 0 {
        return Ok(());
    }
    let checked = match io::Error::last_os_error() {
        // A sandbox does not offer the call.
        error if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => file.sync_data(),
        error => Err(error),
    };
    // The kernel reports it only once, so no caller may take it for a full disk and continue with the file.
    checked
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("the disk has not stored it: {error}")))
}
