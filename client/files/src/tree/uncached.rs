//! Reads from the disk instead of the page cache, whose copy would hide damage.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use cairn_store::disk::open_regular;
use rustix::fs::{Advice, FileType, fadvise};

use super::walk::walk;

/// Size of the page cache's largest unit, in bytes. The kernel evicts only the units that a range covers completely.
const FOLIO_BYTES_MAX: u64 = 2 << 20;

/// Fills `buffer` from the disk. The bytes are cached afterwards.
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let start = offset - offset % FOLIO_BYTES_MAX;
    let end = (offset + buffer.len() as u64).next_multiple_of(FOLIO_BYTES_MAX);
    evict(file, start, NonZeroU64::new(end - start));
    file.read_exact_at(buffer, offset)
}

/// Evicts a file, or all files in a directory. Those that cannot be opened fail their next read anyway.
pub fn evict_all(path: &Path) {
    if let Ok(file) = open_regular(path) {
        return evict(&file, 0, None);
    }
    let _ = walk(path, &mut |found| {
        if let Some(Ok(file)) = (found.kind() == FileType::RegularFile).then(|| found.open()) {
            evict(&file, 0, None);
        }
        ControlFlow::Continue(())
    });
}

fn evict(file: &File, offset: u64, length: Option<NonZeroU64>) {
    // A file system without a cache, or one that lives in memory, may refuse.
    let _ = fadvise(file, offset, length, Advice::DontNeed);
}
