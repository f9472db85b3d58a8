//! Measures a directory without reading its files.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use rustix::fs::{FileType, statvfs};

use super::extent::SPACE_BYTES;
use super::selection::Selection;
use super::walk::{followed, walk_selected};

/// The totals of the entries below a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Allocated bytes, as `du` counts them.
    pub bytes: u64,
    /// Number of entries.
    pub entries: u64,
}

impl Usage {
    /// Walks the directory, which may change meanwhile. Blocks.
    pub fn of(root: &Path) -> io::Result<Self> {
        let mut usage = Self::default();
        walk_selected(root, &Selection::default(), &mut |found| {
            let names = if found.kind() == FileType::Directory { 1 } else { count(found.stat.st_nlink).max(1) };
            usage.bytes += count(found.stat.st_blocks) * SPACE_BYTES / names;
            usage.entries += 1;
            ControlFlow::Continue(())
        })?;
        Ok(usage)
    }
}

/// Returns the bytes of data in the selected files if they certainly exceed `limit`. Holes do not count.
pub fn size_above(root: &Path, selection: &Selection, limit: u64) -> Option<u64> {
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
    fn holes_and_further_names_of_a_file_do_not_count() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("data"), [1; 500]).unwrap();
        fs::hard_link(dir.path().join("data"), dir.path().join("link")).unwrap();
        File::create(dir.path().join("hole")).unwrap().set_len(1 << 30).unwrap();
        assert_eq!([499, 500].map(|limit| size_above(dir.path(), &Selection::default(), limit)), [Some(500), None]);
    }
}
