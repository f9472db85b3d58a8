//! Downloads the missing blocks of a copy from global storage.

use cairn_client_protocol::wire::WireError;
use cairn_store::archive::key::{Part, Stem};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Mismatch, table_len};
use cairn_store::disk::Allocation;
use futures::StreamExt;

use super::{Comparing, Incoming, PullError, Wanted};
use crate::env::{Objects, PART_BYTES, Pace};
use crate::global::call;
use crate::transfer::partial_copy::PartialCopy;

/// Number of ranges of an object that are requested concurrently.
const CONCURRENT_READS: usize = 2;

impl Incoming<'_> {
    /// Returns the number of bytes downloaded, and the result.
    pub async fn recall(&self, objects: &dyn Objects, stem: &Stem) -> (u64, Result<(), PullError>) {
        let (env, Wanted { size, digest, .. }) = (&self.transfers.env, self.wanted);
        let download = async {
            let (key, table) = (stem.key(Part::Bytes).to_string(), stem.key(Part::Table).to_string());
            let sizes = (call(env, objects.size(&key)).await?, call(env, objects.size(&table)).await?);
            if sizes != (size, table_len(size)) {
                return Err(PullError::Mismatch(Mismatch::Table));
            }
            let table = call(env, objects.read(&table, 0..table_len(size))).await?;
            self.create(BlockTable::checked(size, &table, digest)?, Allocation::Guessed).await?;
            for part in &self.parts {
                self.download(objects, &key, part).await?;
            }
            Ok(())
        };
        self.attempt(&self.parts, download).await
    }

    /// Requests the ranges of one part concurrently, and writes them in order.
    async fn download(
        &self,
        objects: &dyn Objects,
        key: &str,
        part: &PartialCopy<Comparing>,
    ) -> Result<(), PullError> {
        let (env, metrics, rest) = (&self.transfers.env, &self.transfers.metrics, part.rest());
        let ranges = rest.clone().step_by(PART_BYTES).map(|start| start..rest.end.min(start + PART_BYTES as u64));
        let read = |range| call(env, objects.read(key, range));
        let mut reads = futures::stream::iter(ranges).map(read).buffered(CONCURRENT_READS);
        let mut pace = Pace::new(self.wanted.limits, env.clock.now());
        // Each request has its own time-out. Report progress until then.
        while let Some(bytes) = self.meter.while_ticking(env, reads.next()).await {
            let (bytes, part) = (bytes?, part.clone());
            let received = bytes.len() as u64;
            metrics.received.inc_by(received);
            let written = env.blocking(move || bytes.chunks(BLOCK_BYTES).try_for_each(|block| part.append(block)));
            written.await.and_then(|written| written).map_err(WireError::Io)?;
            metrics.recalled.inc_by(received);
            let _ = pace.moved(received, env.clock.now());
            let early = pace.early(env.clock.now());
            if !early.is_zero() {
                self.meter.while_ticking(env, env.clock.sleep(early)).await;
            }
        }
        Ok(())
    }
}
