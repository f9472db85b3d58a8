//! Changes a real file in place.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

use super::Editor;
use crate::patch::PAGE_BYTES;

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
