//! Finds a directory that is too large to save, soon after its packing has begun.

use std::ops::ControlFlow;
use std::path::Path;

use rustix::fs::{FileType, statvfs};

use super::extent::SPACE_BYTES;
use super::selection::Selection;
use super::walk::{followed, walk_selected};

/// Measuring a directory costs a walk, so it waits until the packed bytes exceed the limit divided by this number.
const UNMEASURED_DIVISOR: u64 = 1024;

/// The check of one directory against a limit in bytes.
pub(crate) struct SizeCheck<'a> {
    root: &'a Path,
    selection: &'a Selection,
    limit: u64,
    is_measured: bool,
}

impl<'a> SizeCheck<'a> {
    pub(crate) fn new(root: &'a Path, selection: &'a Selection, limit: u64) -> Self {
        Self { root, selection, limit, is_measured: false }
    }

    /// Returns the directory's size if it proves too large, now that `packed` bytes have been read. Measures it at most
    /// once.
    pub(crate) fn oversize(&mut self, packed: u64) -> Option<u64> {
        if packed <= self.limit / UNMEASURED_DIVISOR || std::mem::replace(&mut self.is_measured, true) {
            return None;
        }
        size_above(self.root, self.selection, self.limit)
    }
}

/// Returns the bytes of data in the selected files if they certainly exceed `limit`. Holes do not count.
fn size_above(root: &Path, selection: &Selection, limit: u64) -> Option<u64> {
    // Most file systems hold less than the limit, which saves the walk.
    let space = statvfs(root).ok()?;
    if space.f_blocks.saturating_sub(space.f_bfree).saturating_mul(space.f_frsize) <= limit {
        return None;
    }
    let mut bytes = 0_u64;
    // Packing reports the entries that cannot be read.
    let _ = walk_selected(&followed(root), selection, &mut |found| {
        if found.kind() == FileType::RegularFile {
            let stat = &found.stat;
            let data = count(stat.st_size).min(count(stat.st_blocks).saturating_mul(SPACE_BYTES));
            bytes = bytes.saturating_add(data / count(stat.st_nlink).max(1));
        }
        ControlFlow::Continue(())
    });
    (bytes > limit).then_some(bytes)
}

/// Converts a field of `stat`, whose type differs between architectures.
fn count(field: impl TryInto<u64>) -> u64 {
    field.try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn directory_is_measured_once_after_a_part_of_the_limit_is_packed() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("data"), [1; 3000]).unwrap();
        let selection = Selection::default();
        let mut check = SizeCheck::new(dir.path(), &selection, 2 * UNMEASURED_DIVISOR);
        assert_eq!([2, 3, 4].map(|packed| check.oversize(packed)), [None, Some(3000), None]);
    }

    #[test]
    fn holes_and_further_names_of_a_file_do_not_count() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("data"), [1; 500]).unwrap();
        fs::hard_link(dir.path().join("data"), dir.path().join("link")).unwrap();
        File::create(dir.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
        assert_eq!([499, 500].map(|limit| size_above(dir.path(), &Selection::default(), limit)), [Some(500), None]);
    }
}
