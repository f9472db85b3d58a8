//! Sequential writing of a new file, around its holes. Large files use direct IO: bytes go to the disk as they arrive,
//! instead of all at the final fsync.
//!
//! Measured on a virtual disk with ext4: 1 GiB through the page cache and fdatasync took 4.7 s, with `O_DIRECT` and
//! 1 MiB writes 0.9 s. File systems without `O_DIRECT` (tmpfs before Linux 6.5) get ordinary writes, and so do those
//! that accept the flag but refuse a write (OpenZFS with pages above 4 KiB).

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{Advice, FallocateFlags, OFlags, copy_file_range, fadvise, fallocate};

use super::aligned::{ALIGN_BYTES, AlignedBuffer};
use super::fs_type::FsType;
use super::holes::{Allocation, Run};
use crate::proc::descriptor_path;

/// Minimum size for direct IO, in bytes. Smaller files use the page cache: their fsync is cheap and they are soon
/// read again.
pub const DIRECT_BYTES_MIN: u64 = 4 << 20;

/// Size of one direct write, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// The file systems on which `copy_file_range` shares space. On others it copies through the page cache, which is
/// slower than a direct write.
const SHARING_FILE_SYSTEMS: [FsType; 3] = [FsType::Xfs, FsType::Btrfs, FsType::Bcachefs];

/// Bytes that this process has written with direct IO. Tests have no other way to see that it was used.
static WRITTEN_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the number of bytes that this process has written with direct IO.
pub fn direct_bytes() -> u64 {
    WRITTEN_BYTES.load(Ordering::Relaxed)
}

/// A new file that is written once, sequentially.
#[derive(Debug)]
pub struct SequentialFile {
    file: File,
    direct: Option<Direct>,
    allocation: Allocation,
    /// Number of bytes appended so far, including holes and buffered bytes.
    length: u64,
    /// Length of the hole in which the appended bytes end. 0 if they end in data.
    hole: u64,
    /// Whether each write through the page cache starts its write-back.
    writes_behind: bool,
}

#[derive(Debug)]
struct Direct {
    file: File,
    /// Collects bytes that do not arrive as whole, aligned writes.
    buffer: AlignedBuffer,
    filled: usize,
}

impl SequentialFile {
    /// Wraps an empty file to which `data_bytes` will be written. With 0, all writes go through the page cache.
    pub fn new(file: File, data_bytes: u64) -> Self {
        let direct = if data_bytes >= DIRECT_BYTES_MIN { Direct::open(&file) } else { None };
        Self { file, direct, allocation: Allocation::full(), length: 0, hole: 0, writes_behind: false }
    }

    /// Leaves holes where `allocation` permits them. `size` is the final size of the file, in bytes.
    pub fn with_holes(self, size: u64, allocation: Allocation) -> io::Result<Self> {
        if !allocation.holes().is_empty() {
            // XFS allocates ahead of a file that grows, and would keep that space inside the holes.
            self.file.set_len(size)?;
        }
        Ok(Self { allocation, ..self })
    }

    /// Writes through the page cache, where a concurrent reader finds the bytes. They still go to the disk as they
    /// arrive.
    pub(super) fn write_behind(&mut self) {
        self.writes_behind = self.direct.take().is_some();
    }

    /// Returns another writer of the same file that starts at `offset`.
    pub(super) fn fork(&self, offset: u64) -> io::Result<Self> {
        let direct = self.direct.as_ref().map(|direct| direct.file.try_clone().map(Direct::over)).transpose()?;
        let (file, allocation) = (self.file.try_clone()?, self.allocation.clone());
        Ok(Self { file, direct, allocation, length: offset, hole: 0, writes_behind: self.writes_behind })
    }

    /// Appends `bytes`, which `base` has at the same offset. Shares their space if the file system can.
    pub(super) fn append_from(&mut self, bytes: &[u8], base: &File) -> io::Result<()> {
        let is_data = self.allocation.first_run(self.length, bytes) == Run { length: bytes.len(), is_hole: false };
        if is_data && FsType::of(base).is_ok_and(|kind| SHARING_FILE_SYSTEMS.contains(&kind)) {
            self.write_pending()?;
            self.end_hole();
            let (mut from, mut to) = (self.length, self.length);
            // After a failure, the ordinary write covers the same range and reports a fault of the disk.
            if copy_file_range(base, Some(&mut from), &self.file, Some(&mut to), bytes.len()) == Ok(bytes.len()) {
                self.length = to;
                return Ok(());
            }
        }
        self.append(bytes)
    }

    /// Returns whether the file is written with direct IO.
    #[cfg(test)]
    pub(super) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// Appends `bytes`.
    pub fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let Run { length, is_hole } = self.allocation.first_run(self.length, bytes);
            let (run, later) = bytes.split_at(length);
            if is_hole {
                self.write_pending()?;
                self.length += length as u64;
                self.hole += length as u64;
            } else {
                self.end_hole();
                self.append_data(run)?;
            }
            bytes = later;
        }
        Ok(())
    }

    /// Writes the buffered bytes and returns the file. Nothing is durable until the caller fsyncs it.
    pub fn finish(mut self) -> io::Result<File> {
        self.write_pending()?;
        if self.hole > 0 {
            // A fork may have written further.
            if self.file.metadata()?.len() < self.length {
                self.file.set_len(self.length)?;
            }
            self.end_hole();
        }
        Ok(self.file)
    }

    fn append_data(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let Some(direct) = &mut self.direct else {
                self.file.write_all_at(bytes, self.length)?;
                if self.writes_behind {
                    // This advice starts the write-back. It evicts only the pages that are already clean.
                    let _ = fadvise(&self.file, self.length, NonZeroU64::new(bytes.len() as u64), Advice::DontNeed);
                }
                self.length += bytes.len() as u64;
                break;
            };
            let (now, later) = bytes.split_at(bytes.len().min(WRITE_BYTES - direct.filled));
            if now.len() == WRITE_BYTES && now.as_ptr().addr().is_multiple_of(ALIGN_BYTES) {
                if !direct.write(now, self.length, &self.file)? {
                    self.direct = None;
                }
                self.length += now.len() as u64;
                bytes = later;
                continue;
            }
            direct.push(now);
            self.length += now.len() as u64;
            bytes = later;
            if direct.filled == WRITE_BYTES {
                self.write_pending()?;
            }
        }
        Ok(())
    }

    /// Empties the buffer. A partial one may have an unaligned length, so it goes through the page cache.
    fn write_pending(&mut self) -> io::Result<()> {
        let Some(direct) = &mut self.direct else { return Ok(()) };
        let at = self.length - direct.filled as u64;
        if direct.filled < WRITE_BYTES {
            self.file.write_all_at(direct.pending(), at)?;
            direct.filled = 0;
            return Ok(());
        }
        if direct.write(direct.pending(), at, &self.file)? {
            direct.filled = 0;
        } else {
            self.direct = None;
        }
        Ok(())
    }

    /// Releases the space that was preallocated for a guessed hole.
    fn end_hole(&mut self) {
        let hole = std::mem::take(&mut self.hole);
        if hole > 0 && self.allocation == Allocation::Guessed {
            // If this fails, the range keeps its space and still reads as zeros.
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = fallocate(&self.file, flags, self.length - hole, hole);
        }
    }
}

impl Write for SequentialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_pending()
    }
}

impl Direct {
    /// Opens a second descriptor with `O_DIRECT`. Returns `None` if the file system does not support that.
    fn open(file: &File) -> Option<Self> {
        let flags = i32::try_from(OFlags::DIRECT.bits()).ok()?;
        let file = OpenOptions::new().write(true).custom_flags(flags).open(descriptor_path(file)).ok()?;
        Some(Self::over(file))
    }

    fn over(file: File) -> Self {
        Self { file, buffer: AlignedBuffer::new(WRITE_BYTES), filled: 0 }
    }

    /// Writes aligned bytes. If the file system refuses that, writes them to `cached` and returns `false`.
    fn write(&self, bytes: &[u8], at: u64, cached: &File) -> io::Result<bool> {
        match self.file.write_all_at(bytes, at) {
            Ok(()) => {
                WRITTEN_BYTES.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                Ok(true)
            }
            // EINVAL refuses the alignment or direct IO itself, and is no fault of the disk.
            Err(error) if error.kind() == ErrorKind::InvalidInput => cached.write_all_at(bytes, at).map(|()| false),
            Err(error) => Err(error),
        }
    }

    fn pending(&self) -> &[u8] {
        self.buffer.get(..self.filled).unwrap_or_default()
    }

    /// Buffers `bytes`, which must fit.
    fn push(&mut self, bytes: &[u8]) {
        if let Some(room) = self.buffer.get_mut(self.filled..self.filled + bytes.len()) {
            room.copy_from_slice(bytes);
        }
        self.filled += bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::super::holes::Holes;
    use super::*;

    const MIB: usize = 1 << 20;

    fn holes(size: usize, list: &[(usize, usize)]) -> Holes {
        Holes::checked(size as u64, list.iter().map(|(start, end)| *start as u64..*end as u64).collect()).unwrap()
    }

    #[test]
    fn zeros_become_holes_only_where_the_allocation_permits() {
        let size = 9 * MIB;
        let mut bytes = vec![0; size];
        bytes[MIB..5 * MIB + MIB / 2].fill(7);
        let cases: [(_, &[_]); 4] = [
            (Allocation::Guessed, &[(0, MIB), (5 * MIB + MIB / 2, size)]),
            (Allocation::Known(holes(size, &[(0, MIB), (7 * MIB, size)])), &[(0, MIB), (7 * MIB, size)]),
            // The list is wrong about the second block.
            (Allocation::Known(holes(size, &[(0, 2 * MIB)])), &[(0, MIB)]),
            (Allocation::full(), &[]),
        ];
        for ((allocation, expected), data_bytes) in cases.iter().flat_map(|case| [(case, 0), (case, size as u64)]) {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("file");
            let file = SequentialFile::new(File::create_new(&path).unwrap(), data_bytes);
            let mut file = file.with_holes(size as u64, allocation.clone()).unwrap();
            bytes.chunks(MIB).for_each(|block| file.append(block).unwrap());
            let file = file.finish().unwrap();
            file.sync_all().unwrap();
            assert!(std::fs::read(&path).unwrap() == bytes, "{allocation:?}");
            assert_eq!(Holes::of(&file, size as u64), holes(size, expected), "{allocation:?}");
        }
    }

    #[test]
    fn forks_write_their_parts_in_any_order() {
        let folder = tempfile::tempdir().unwrap();
        let (path, size) = (folder.path().join("file"), 9 * MIB + 5);
        let mut bytes = AlignedBuffer::new(size);
        bytes[..3 * MIB].fill(7);
        bytes[4 * MIB..].fill(8);
        let first = SequentialFile::new(File::create_new(&path).unwrap(), size as u64);
        let first = first.with_holes(size as u64, Allocation::Guessed).unwrap();
        let second = first.fork(4 * MIB as u64).unwrap();
        // The first part ends in a hole.
        for (mut file, part) in [(second, &bytes[4 * MIB..]), (first, &bytes[..4 * MIB])] {
            file.append(part).unwrap();
            file.finish().unwrap();
        }
        assert!(std::fs::read(&path).unwrap() == *bytes);
    }

    #[test]
    fn refused_direct_write_is_repeated_through_the_page_cache() {
        let folder = tempfile::tempdir().unwrap();
        let (path, size) = (folder.path().join("file"), 5 * MIB);
        let mut bytes = vec![7; size];
        bytes[0] = 0;
        // After a hole of one byte, every direct write is unaligned.
        let file = SequentialFile::new(File::create_new(&path).unwrap(), size as u64);
        let mut file = file.with_holes(size as u64, Allocation::Known(holes(size, &[(0, 1)]))).unwrap();
        let is_accepted = file.direct.as_ref().is_some_and(|direct| direct.file.write_at(&[7], 1).is_ok());
        file.append(&bytes).unwrap();
        assert_eq!(file.is_direct(), is_accepted);
        file.finish().unwrap();
        assert!(std::fs::read(&path).unwrap() == bytes);
    }

    #[test]
    fn appends_of_any_length_are_read_back() {
        let folder = tempfile::tempdir().unwrap();
        for (size, piece) in [(0, 1), (5, 5), (4 << 20, 1 << 20), ((4 << 20) + 1, 70_001), ((9 << 20) - 1, 3 << 20)] {
            let bytes: Vec<u8> = (0..size).map(|i: usize| (i / 3 + i % 253) as u8).collect();
            let path = folder.path().join(format!("{size}-{piece}"));
            let mut file = SequentialFile::new(File::create_new(&path).unwrap(), size as u64);
            bytes.chunks(piece).for_each(|piece| file.append(piece).unwrap());
            file.finish().unwrap().sync_all().unwrap();
            assert!(std::fs::read(&path).unwrap() == bytes, "{size} bytes in pieces of {piece}");
        }
    }
}
