//! A local copy of an earlier version, from which a new copy takes the blocks that have not changed.

use std::io;
use std::sync::Arc;

use cairn_store::digest::{BLOCK_BYTES, BlockTable, Checksum};
use cairn_store::disk::OpenCopy;
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::segment::Version;

use crate::env::{Disk, Env, ReadAt};

/// The copy. It is held open, so it stays readable even if it is deleted meanwhile (R13).
pub(super) struct Base {
    pub(super) copy: CopyId,
    pub(super) file: Arc<dyn ReadAt>,
    table: BlockTable,
}

impl Base {
    /// Opens the best base for a version of `size` bytes, if this node has one that is readable.
    pub(super) async fn find(env: &Env, segment: SegmentId, version: Version, size: u64) -> Option<Arc<Self>> {
        if size <= BLOCK_BYTES as u64 {
            return None;
        }
        let catalogue = env.catalogue.clone();
        let open = move |disk: &Disk| {
            let copy = catalogue.newest(segment, version)?.ok_or(io::ErrorKind::NotFound)?.copy;
            let OpenCopy { toc, content, .. } = disk.open_copy(copy)?;
            Ok(Arc::new(Self { copy, table: toc.table, file: content }))
        };
        env.on_disk(open).await.ok()
    }

    /// Returns whether the base has a block of the version with these `checksums`.
    pub(super) fn has(&self, index: u64, checksums: &[Checksum]) -> bool {
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        checksums.get(index).is_some_and(|wanted| self.table.checksums().get(index) == Some(wanted))
    }

    /// Reads a block, which the caller must verify. An unreadable block fails that like a corrupt one.
    pub(super) fn read(&self, index: u64, block: &mut [u8]) {
        if let Err(error) = self.file.read_exact_at(block, index * BLOCK_BYTES as u64) {
            tracing::warn!(copy = %self.copy, index, %error, "cannot read a block of an earlier version");
        }
    }
}
