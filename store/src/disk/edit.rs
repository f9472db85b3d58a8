//! Changes a read-only file in place.

use std::fs::{File, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

use super::{Editor, plain};
use crate::patch::PAGE_BYTES;

/// The bit of a mode that lets the owner write.
const OWNER_WRITE: u32 = 0o200;

/// Opens a file for writing, and leaves its mode as it is.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let read_only = plain::try_open(path, OFlags::RDONLY)?;
    let before = read_only.metadata()?.permissions();
    read_only.set_permissions(Permissions::from_mode(before.mode() | OWNER_WRITE))?;
    let writable = plain::try_open(path, OFlags::WRONLY);
    read_only.set_permissions(before)?;
    writable
}

impl Editor for File {
    fn resize(&mut self, size: u64) -> io::Result<()> {
        self.set_len(size)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn clear(&mut self, bytes: Range<u64>) -> io::Result<()> {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match retry_on_intr(|| fallocate(&*self, punch, bytes.start, bytes.end - bytes.start)) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(self, bytes),
            punched => Ok(punched?),
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_all()
    }
}

fn write_zeros(file: &File, bytes: Range<u64>) -> io::Result<()> {
    let page = [0; PAGE_BYTES];
    for start in bytes.clone().step_by(PAGE_BYTES) {
        let rest = usize::try_from(bytes.end - start).unwrap_or(usize::MAX);
        file.write_all_at(page.get(..rest).unwrap_or(&page), start)?;
    }
    Ok(())
}
