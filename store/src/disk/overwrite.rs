//! Durable writes in place, with one system call each. They bypass the page cache if the file system allows that.

use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;

use rustix::fs::{OFlags, fcntl_setfl};

use super::{AlignedBuffer, Overwriter};

pub(super) struct SyncedFile {
    file: File,
    is_direct: bool,
}

impl SyncedFile {
    /// The flags with which the file must be open. Rustix's `DSYNC` may stand for `O_SYNC`, which also waits for the times.
    pub(super) const FLAGS: OFlags = OFlags::WRONLY.union(OFlags::from_bits_retain(libc::O_DSYNC.cast_unsigned()));

    pub(super) fn new(file: File) -> Self {
        Self { is_direct: fcntl_setfl(&file, OFlags::DIRECT).is_ok(), file }
    }
}

impl Overwriter for SyncedFile {
    fn write_durably(&mut self, pages: &AlignedBuffer, offset: u64) -> io::Result<()> {
        match self.file.write_all_at(pages, offset) {
            // The device has larger blocks. Nothing was written.
            Err(error) if error.kind() == ErrorKind::InvalidInput && std::mem::take(&mut self.is_direct) => {
                fcntl_setfl(&self.file, OFlags::empty())?;
                self.file.write_all_at(pages, offset)
            }
            written => written,
        }
    }
}
