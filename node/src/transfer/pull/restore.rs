//! Takes the missing blocks of a copy from a history.
//!
//! A history has no block table, and yields its blocks from the first. If another source has sent the table, each block
//! is checked against it. Otherwise only the digest at the end proves the blocks, so they go into a file of their own.

use cairn_client_protocol::wire::WireError;
use cairn_store::digest::{BlockTable, Mismatch, TableBuilder};
use cairn_store::disk::Allocation;
use cairn_store::id::CopyId;

use super::{Incoming, PullError};
use crate::env::Pace;
use crate::history::Recall;
use crate::storage::Room;

impl Incoming<'_> {
    /// Returns the number of bytes that the copy has gained, and the result.
    pub(crate) async fn restore(&self, recall: Recall<'_>) -> (u64, Result<(), PullError>) {
        let pace = Pace::new(self.wanted.limits, self.transfers.env.clock.now());
        let blocks = Blocks { incoming: self, recall, pace, offset: 0 };
        if self.created.initialized() {
            return self.attempt(&self.parts, self.complete_parts(blocks)).await;
        }
        let copy = self.transfers.env.copy_id();
        match self.write_whole(copy, blocks).await {
            Ok((table, room)) => {
                self.restored.get_or_init(|| async { (copy, table, room) }).await;
                (self.wanted.size, Ok(()))
            }
            Err(error) => {
                self.transfers.storage.discard(copy).await;
                (0, Err(error))
            }
        }
    }

    async fn complete_parts(&self, mut blocks: Blocks<'_>) -> Result<(), PullError> {
        while let Some((offset, block)) = blocks.next().await? {
            if let Some(part) = self.parts.iter().find(|part| part.rest().contains(&offset)).cloned() {
                self.transfers.env.blocking(move || part.append(&block)).await.flatten().map_err(WireError::Io)?;
            }
        }
        Ok(())
    }

    async fn write_whole(&self, copy: CopyId, mut blocks: Blocks<'_>) -> Result<(BlockTable, Room), PullError> {
        let (env, size) = (&self.transfers.env, self.wanted.size);
        let created = self.transfers.storage.create(copy, size, Allocation::Guessed).await;
        let (mut file, room) = created.map_err(PullError::Disk)?;
        let mut table = TableBuilder::new(size);
        while let Some((_, block)) = blocks.next().await? {
            // An earlier attempt has counted its blocks.
            self.meter.add(blocks.offset.saturating_sub(self.meter.done()));
            let append = move || {
                table.push(&block);
                file.append(&block).map(|()| (file, table))
            };
            (file, table) = env.blocking(append).await.flatten().map_err(PullError::Disk)?;
        }
        let table = table.finish().filter(|table| table.digest() == self.wanted.digest).ok_or(Mismatch::Table)?;
        self.meter.while_ticking(env, env.blocking(move || file.sync())).await.flatten().map_err(PullError::Disk)?;
        Ok((table, room))
    }
}

/// The blocks of a version, at the rate that the transfer allows.
struct Blocks<'a> {
    incoming: &'a Incoming<'a>,
    recall: Recall<'a>,
    pace: Pace,
    /// The offset of the next block.
    offset: u64,
}

impl Blocks<'_> {
    /// Returns the next block with its offset.
    async fn next(&mut self) -> Result<Option<(u64, Vec<u8>)>, PullError> {
        let Incoming { transfers, meter, .. } = self.incoming;
        let env = &transfers.env;
        let Some(block) = meter.while_ticking(env, Box::pin(self.recall.next_block())).await? else {
            return Ok(None);
        };
        let length = block.len() as u64;
        meter.tick(1);
        transfers.metrics.received.inc_by(length);
        transfers.metrics.recalled.inc_by(length);
        // Each request has its own time-out, so only the maximum rate matters.
        let _ = self.pace.moved(length, env.clock.now());
        let early = self.pace.early(env.clock.now());
        if !early.is_zero() {
            meter.while_ticking(env, env.clock.sleep(early)).await;
        }
        self.offset += length;
        Ok(Some((self.offset - length, block)))
    }
}
