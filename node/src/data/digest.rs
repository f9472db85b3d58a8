//! Computes the block table and digest of a source in one pass.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_store::digest::{BLOCK_BYTES, BlockTable, TableBuilder, block_count, block_len};

use super::push::StopOnDrop;
use crate::env::{Env, ReadAt};
use crate::jobs::Meter;

/// Reads `source` once and returns its block table. Each block ticks `meter`. Dropping the future stops the read at
/// the next block.
///
/// # Errors
/// Fails if the source cannot be read, with `InvalidData` if it changed during the read.
pub async fn table_of(env: &Env, source: Arc<dyn ReadAt>, meter: Arc<Meter>) -> io::Result<BlockTable> {
    let stopped = StopOnDrop::default();
    let stop = stopped.0.clone();
    env.blocking(move || read(source.as_ref(), &meter, &stop)).await?
}

fn read(source: &dyn ReadAt, meter: &Meter, stop: &AtomicBool) -> io::Result<BlockTable> {
    let changed = || io::Error::new(io::ErrorKind::InvalidData, "the file changed while it was read");
    let size = source.size();
    let mut builder = TableBuilder::new(size);
    let mut buffer = vec![0; BLOCK_BYTES.min(usize::try_from(size).unwrap_or(BLOCK_BYTES))];
    for index in 0..block_count(size) {
        if stop.load(Ordering::Relaxed) {
            return Err(io::Error::other("hashing was cancelled"));
        }
        let block = buffer.get_mut(..block_len(size, index)).unwrap_or_default();
        source.read_exact_at(block, index * BLOCK_BYTES as u64).map_err(|e| match e.kind() {
            io::ErrorKind::UnexpectedEof => changed(),
            _ => e,
        })?;
        builder.push(block);
        meter.tick(1);
    }
    if !source.unchanged()? {
        return Err(changed());
    }
    builder.finish().ok_or_else(changed)
}
