//! The write-back of cached pages, and its errors.
//!
//! The kernel may evict pages that it could not write, and reads then return other bytes without an error. An fsync
//! reports that, but would also write a spool file of which only a patch is kept.

use std::fs::File;
use std::io;
use std::ops::Range;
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
pub fn take_write_error(file: &File) -> io::Result<()> {
    // Errors belong to the whole file, so it is enough to wait for its first byte.
    await_write_back(file, &(0..1))
}

/// Starts to write these bytes to the disk.
pub fn start_write_back(file: &File, bytes: &Range<u64>) -> io::Result<()> {
    sync_range(file, bytes, libc::SYNC_FILE_RANGE_WRITE).unwrap_or(Ok(()))
}

/// Waits for a write-back that has begun, and fails like [`take_write_error`]. The bytes still need a sync.
pub fn await_write_back(file: &File, bytes: &Range<u64>) -> io::Result<()> {
    sync_range(file, bytes, libc::SYNC_FILE_RANGE_WAIT_BEFORE).unwrap_or_else(|| file.sync_data())
}

/// Returns `None` if a sandbox does not offer the call.
#[expect(unsafe_code, reason = "no safe crate offers sync_file_range")]
fn sync_range(file: &File, bytes: &Range<u64>, flags: libc::c_uint) -> Option<io::Result<()>> {
    let [offset, length] = [bytes.start, bytes.end - bytes.start].map(u64::cast_signed);
    // SAFETY: the descriptor is open while it is borrowed, and the other arguments are numbers.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), offset, length, flags) } == 0 {
        return Some(Ok(()));
    }
    let error = io::Error::last_os_error();
    (!matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM))).then_some(Err(error))
}
