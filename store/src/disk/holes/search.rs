//! The search for holes. No other code relies on `SEEK_HOLE` or `SEEK_DATA`.
//!
//! OpenZFS needs care. A search in a recently written file waits for a sync of the whole pool, and compression makes most
//! files look sparse. Before 2.1.14 and 2.2.2, such a search can also report data as a hole (openzfs/zfs#15526).

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::disk::FsType;

/// The unit in which `stat` counts blocks, in bytes. It is independent of the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;
/// The file with the release of OpenZFS.
const ZFS_RELEASE: &str = "/sys/module/zfs/version";
/// On OpenZFS, only a file of at least this size is searched, and only if that is this many times its disk space.
const ZFS_BYTES_MIN: u64 = 64 << 20;
const ZFS_RATIO_MIN: u64 = 8;
/// Size of the buffer with which a hole is verified, in bytes.
const VERIFY_BYTES: usize = 1 << 20;

/// Returns whether a file of `size` bytes takes so little disk space that [`search_holes`] is worth its cost.
pub fn looks_sparse(file: &File, size: u64) -> bool {
    let space = file.metadata().map_or(size, |stat| stat.blocks().saturating_mul(STAT_BLOCK_BYTES));
    space < size && (size >= ZFS_BYTES_MIN && space <= size / ZFS_RATIO_MIN || !is_on_zfs(file))
}

/// Returns the holes in the first `size` bytes of a file, in order, and moves its offset. After an error, the rest of the
/// file counts as data.
pub fn search_holes(file: &File, size: u64) -> impl Iterator<Item = Range<u64>> {
    let is_reliable = !is_on_zfs(file) || fs::read_to_string(ZFS_RELEASE).is_ok_and(|release| is_fixed(&release));
    let holes = std::iter::successors(next_hole(file, 0, size), move |last| next_hole(file, last.end, size));
    holes.filter(move |hole| is_reliable || has_only_zeros(file, hole))
}

fn next_hole(file: &File, from: u64, size: u64) -> Option<Range<u64>> {
    let start = seek(file, SeekFrom::Hole(from)).ok().filter(|start| (from..size).contains(start))?;
    let end = match seek(file, SeekFrom::Data(start)) {
        // No data follows.
        Err(Errno::NXIO) => size,
        data => data.ok()?.min(size),
    };
    (start < end).then_some(start..end)
}

fn is_on_zfs(file: &File) -> bool {
    matches!(FsType::of(file), Ok(FsType::Zfs))
}

/// Returns whether this release of OpenZFS reports only true holes. Development versions have the patch number 99.
fn is_fixed(release: &str) -> bool {
    let numbers = release.split(|letter: char| !letter.is_ascii_digit()).map_while(|number| number.parse().ok());
    matches!(
        numbers.take(3).collect::<Vec<u32>>()[..],
        [2, 1, 14..99] | [2, 2, 2..99] | [2, (3..), _] | [(3..), _, _]
    )
}

fn has_only_zeros(file: &File, bytes: &Range<u64>) -> bool {
    let mut buffer = Vec::new();
    bytes.clone().step_by(VERIFY_BYTES).all(|offset| {
        buffer.resize((bytes.end - offset).min(VERIFY_BYTES as u64) as usize, 0);
        file.read_exact_at(&mut buffer, offset).is_ok() && buffer.iter().fold(0, |bits, byte| bits | byte) == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fixed_releases_of_zfs_are_trusted() {
        assert_eq!(["2.1.14-1\n", "2.2.2-0ubuntu9", "2.3.0-rc1", "3.0.0"].map(is_fixed), [true; 4]);
        assert_eq!(["0.8.3-1", "2.1.13-1", "2.1.99-1", "2.2.1", ""].map(is_fixed), [false; 5]);
    }

    #[test]
    fn reported_hole_with_data_is_refuted() {
        let (file, at) = (tempfile::tempfile().unwrap(), VERIFY_BYTES as u64 + 5);
        file.write_all_at(&[1], at).unwrap();
        assert_eq!([0..at, 0..at + 1].map(|hole| has_only_zeros(&file, &hole)), [true, false]);
    }
}
