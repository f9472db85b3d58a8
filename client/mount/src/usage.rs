//! The space that a directory takes.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use cairn_client_files::tree::{Selection, walk_selected};
use rustix::fs::FileType;

/// The unit of `st_blocks`.
pub(super) const SECTOR_BYTES: u64 = 512;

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
            usage.bytes += count(found.stat.st_blocks) * SECTOR_BYTES / names;
            usage.entries += 1;
            ControlFlow::Continue(())
        })?;
        Ok(usage)
    }
}

/// Converts a field of `stat`, whose type differs between architectures.
fn count(field: impl TryInto<u64>) -> u64 {
    field.try_into().unwrap_or(0)
}
