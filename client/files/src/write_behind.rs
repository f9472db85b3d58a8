//! Sends large writes to the disk as they are made, and leaves them in the page cache for the program.
//!
//! A final sync would otherwise queue gigabytes at once. The node's Raft log waits behind them, and leases expire meanwhile.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use cairn_store::disk::{await_write_back, start_write_back};

/// Size of the shortest write that is sent at once, in bytes. The kernel joins shorter ones better.
const WRITE_BYTES_MIN: usize = 128 << 10;
/// Maximum number of writes on their way to the disk. Each takes a descriptor.
const PENDING_MAX: usize = 16;

/// The writes that are on their way to the disk. They still need a sync.
#[derive(Default)]
pub(crate) struct WriteBehind(VecDeque<(File, Range<u64>)>);

impl WriteBehind {
    /// Writes `bytes`, and waits while the disk is far behind. May return the error of an earlier write.
    pub(crate) fn write(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)?;
        if bytes.len() < WRITE_BYTES_MIN {
            return Ok(());
        }
        let written = offset..offset + bytes.len() as u64;
        start_write_back(file, &written)?;
        self.0.extend(file.try_clone().map(|file| (file, written)));
        let surplus = self.0.len().saturating_sub(PENDING_MAX);
        self.0.drain(..surplus).try_for_each(|(file, bytes)| await_write_back(&file, &bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_large_writes_keep_a_bounded_number_of_descriptors() {
        let (file, mut writes) = (tempfile::NamedTempFile::new().unwrap(), WriteBehind::default());
        let bytes: Vec<u8> = (0..=2 * PENDING_MAX).flat_map(|nth| vec![nth as u8; WRITE_BYTES_MIN]).collect();
        for (offset, part) in (0..).step_by(WRITE_BYTES_MIN).zip(bytes.chunks(WRITE_BYTES_MIN)) {
            writes.write(file.as_file(), part, offset).unwrap();
        }
        assert_eq!(writes.0.len(), PENDING_MAX);
        assert!(std::fs::read(&file).unwrap() == bytes);
    }
}
