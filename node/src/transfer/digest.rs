//! Computes the block table and digest of a source in one pass, while its pushes are running.

use std::io;
use std::sync::Arc;

use cairn_client_protocol::wire::ranges::CHECKSUMS_MAX;
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Checksum, TableBuilder, block_count, block_len};
use tokio::sync::watch;

use crate::env::{Env, ReadAt};
use crate::support::jobs::Meter;

/// The progress of the pass.
enum Pass {
    /// The checksums of the blocks that have been read.
    Running(Vec<Checksum>),
    /// The table, or the reason why the source is unusable.
    Ended(Result<Arc<BlockTable>, String>),
}

/// The block table of a source, which may still be incomplete. Dropping the last clone stops the pass.
#[derive(Clone)]
pub struct PendingTable(watch::Receiver<Pass>);

impl PendingTable {
    /// Starts to read `source`. Each block ticks `meter`.
    pub fn compute(env: &Env, source: Arc<dyn ReadAt>, meter: Arc<Meter>) -> Self {
        let (sender, pass) = watch::channel(Pass::Running(Vec::new()));
        env.spawn.blocking(Box::new(move || {
            let table = read(source.as_ref(), &meter, &sender);
            sender.send_replace(Pass::Ended(table.map(Arc::new).map_err(|error| error.to_string())));
        }));
        Self(pass)
    }

    /// Returns a table that is already complete.
    pub fn known(table: BlockTable) -> Self {
        Self(watch::channel(Pass::Ended(Ok(Arc::new(table)))).1)
    }

    /// Returns the result if the pass has ended.
    pub fn now(&self) -> Option<Result<Arc<BlockTable>, String>> {
        match &*self.0.borrow() {
            Pass::Running(_) => None,
            Pass::Ended(table) => Some(table.clone()),
        }
    }

    /// Waits for the table.
    ///
    /// # Errors
    /// The source cannot be read, or has changed. `None` if the node is stopping.
    pub async fn whole(&self) -> Option<Result<Arc<BlockTable>, String>> {
        self.0.clone().wait_for(|pass| matches!(pass, Pass::Ended(_))).await.ok()?;
        self.now()
    }

    /// Waits for the checksum of block `from`, and returns it with the later ones that are known. Returns nothing if
    /// there will be no such checksum.
    pub async fn checksums(&self, from: u64) -> Vec<Checksum> {
        let (from, mut pass) = (usize::try_from(from).unwrap_or(usize::MAX), self.0.clone());
        let reached = pass.wait_for(|pass| !matches!(pass, Pass::Running(known) if known.len() <= from)).await;
        let known = match reached.as_deref() {
            Ok(Pass::Running(known)) => known,
            Ok(Pass::Ended(Ok(table))) => table.checksums(),
            Ok(Pass::Ended(Err(_))) | Err(_) => &[],
        };
        known.iter().skip(from).take(CHECKSUMS_MAX).copied().collect()
    }
}

fn read(source: &dyn ReadAt, meter: &Meter, pass: &watch::Sender<Pass>) -> io::Result<BlockTable> {
    let size = source.size();
    let mut builder = TableBuilder::new(size);
    let mut buffer = vec![0; BLOCK_BYTES.min(usize::try_from(size).unwrap_or(BLOCK_BYTES))];
    for index in 0..block_count(size) {
        if pass.is_closed() {
            return Err(io::Error::other("hashing was cancelled"));
        }
        let block = buffer.get_mut(..block_len(size, index)).unwrap_or_default();
        read_block(source, block, index)?;
        builder.push(block);
        pass.send_modify(|pass| {
            if let Pass::Running(known) = pass {
                known.extend(builder.checksums().last());
            }
        });
        meter.tick(1);
    }
    if !source.unchanged()? {
        return Err(changed());
    }
    builder.finish().ok_or_else(changed)
}

pub(super) fn read_block(source: &dyn ReadAt, block: &mut [u8], index: u64) -> io::Result<()> {
    source.read_exact_at(block, index * BLOCK_BYTES as u64).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => changed(),
        _ => error,
    })
}

pub(super) fn changed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the file changed while it was read")
}
