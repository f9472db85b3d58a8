//! A local file that may hold an earlier version. It has no block table, so its blocks are hashed to find the
//! unchanged ones.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client_protocol::wire::ranges::Span;
use cairn_store::digest::{BLOCK_BYTES, BlockTable, block_len};
use cairn_store::disk::Holes;
use rustix::fs::{Mode, OFlags};
use tokio::task::spawn_blocking;

/// Maximum number of bytes that are compared for one span. The node waits meanwhile.
const COMPARED_BYTES_MAX: u64 = 64 << 20;

/// The open file. Clones share it.
#[derive(Clone)]
pub(crate) struct Earlier {
    file: Arc<File>,
    /// Set when a block has changed since it was compared. The file is then no longer used.
    is_changing: Arc<AtomicBool>,
}

impl Earlier {
    /// Opens `path` if it is a regular file with at least one whole block.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        // Opening a FIFO must not block.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
        let is_useful = file.metadata().is_ok_and(|about| about.is_file() && about.len() >= BLOCK_BYTES as u64);
        is_useful.then(|| Self { file: Arc::new(file), is_changing: Arc::default() })
    }

    /// Returns the first span of `rest`, without the blocks that this file has.
    pub(super) async fn first_span(
        &self,
        table: Arc<BlockTable>,
        holes: Holes,
        rest: Range<u64>,
    ) -> io::Result<Span> {
        let (earlier, compared) = (self.clone(), rest.start..rest.end.min(rest.start + COMPARED_BYTES_MAX));
        let has = move |index| !earlier.is_changing.load(Ordering::Relaxed) && earlier.read(&table, index).is_some();
        Ok(spawn_blocking(move || Span::first(&holes, compared, has)).await?)
    }

    /// Returns a block that a span reuses. Fails if it has changed since.
    pub(super) async fn block(&self, table: Arc<BlockTable>, index: u64) -> io::Result<Vec<u8>> {
        let earlier = self.clone();
        spawn_blocking(move || earlier.read(&table, index)).await?.ok_or_else(|| {
            self.is_changing.store(true, Ordering::Relaxed);
            io::Error::other("the output file was changed during the load")
        })
    }

    /// Returns a block if it matches `table`.
    fn read(&self, table: &BlockTable, index: u64) -> Option<Vec<u8>> {
        let mut block = vec![0; block_len(table.size(), index)];
        self.file.read_exact_at(&mut block, index * BLOCK_BYTES as u64).ok()?;
        table.verify(index, &block).is_ok().then_some(block)
    }
}
