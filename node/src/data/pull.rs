//! The loader's side of a pull. Each source continues at the block where the previous one stopped.

use std::io;
use std::sync::Arc;

use cairn_client::wire::sparse::{HoleList, SparsePull};
use cairn_client::wire::{self, Pull, PullAnswer, Refusal, RefusalCode, WireError};
use cairn_store::archive::key::{Part, Stem};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, Mismatch, table_len};
use cairn_store::disk::Allocation;
use cairn_store::id::{CopyId, RequestId};
use cairn_store::plan::source::Holder;
use futures::StreamExt;
use tokio::io::AsyncReadExt;

use super::draft::{Check, Draft};
use super::{Transfers, sparse};
use crate::cluster::links::LinkError;
use crate::env::{ObjectError, Objects, PART_BYTES, Pace, PayloadLimits};
use crate::jobs::Meter;
use crate::tier::{TierError, call};

/// Number of parts of an object that are requested concurrently.
const CONCURRENT_PARTS: usize = 2;

/// Reason why a source did not deliver a version.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The connection to the source failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The connection broke, or the source sent an invalid message.
    #[error("the transfer failed: {0}")]
    Wire(#[from] WireError),
    /// The source refused the request.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// The source did not reply in time.
    #[error("the source did not reply in time")]
    Silent,
    /// The data does not match the version.
    #[error("{0}")]
    Mismatch(#[from] Mismatch),
    /// The local disk failed.
    #[error("local storage failed: {0}")]
    Disk(io::Error),
    /// The read from global storage failed.
    #[error("{0}")]
    Tier(#[from] TierError),
}

impl PullError {
    /// Returns whether the error suggests that the source's copy is corrupt or missing.
    pub fn suggests_bad_copy(&self) -> bool {
        match self {
            Self::Mismatch(_) => true,
            Self::Refused(refusal) => matches!(refusal.code, RefusalCode::Gone | RefusalCode::Corrupt),
            Self::Tier(TierError::Store(ObjectError::Missing)) => true,
            _ => false,
        }
    }
}

/// A copy that is being loaded. It contains only verified blocks.
pub struct Incoming {
    /// The client request that this copy is loaded for.
    request: RequestId,
    size: u64,
    digest: Digest,
    draft: Draft<Comparing>,
}

impl Incoming {
    /// Starts a copy of a version with the given size and digest. Its file is created when the first source has
    /// replied, because the space that it needs depends on its holes.
    pub fn new(transfers: &Transfers, request: RequestId, size: u64, digest: Digest, meter: Arc<Meter>) -> Self {
        let check = Comparing { table: None, verified: 0, mismatch: None, meter };
        Self { request, size, digest, draft: Draft::new(transfers, transfers.env.copy_id(), size, check) }
    }

    /// Returns the id of the future copy.
    pub fn copy(&self) -> CopyId {
        self.draft.copy
    }

    /// Pulls the remaining blocks from one source. Verified blocks are kept even if the pull fails.
    ///
    /// Returns the number of bytes that the source delivered, and the result.
    pub async fn pull(
        &self,
        transfers: &Transfers,
        source: &Holder,
        limits: PayloadLimits,
    ) -> (u64, Result<(), PullError>) {
        let before = self.bytes();
        let result = self.pull_inner(transfers, source, limits).await;
        (self.bytes() - before, self.attempt_result(transfers, result))
    }

    async fn pull_inner(
        &self,
        transfers: &Transfers,
        source: &Holder,
        limits: PayloadLimits,
    ) -> Result<(), PullError> {
        let idle = limits.idle;
        let from_block = self.draft.with(|check| check.verified);
        let pull = Pull { request: self.request, copy: source.copy, from_block };
        let is_sparse = transfers.members_know_holes();
        let answered = if is_sparse {
            transfers.request::<_, PullError>(source.node, &SparsePull(pull), idle).await?
        } else {
            transfers.request::<_, PullError>(source.node, &pull, idle).await?
        };
        let (mut stream, PullAnswer(answer)) = answered.ok_or(PullError::Silent)?;
        let offer = answer.map_err(PullError::Refused)?;
        if (offer.size, offer.digest, offer.table) != (self.size, self.digest, table_len(self.size)) {
            return Err(PullError::Mismatch(Mismatch::Table));
        }
        let mut table = vec![0; usize::try_from(offer.table).unwrap_or(0)];
        let read = transfers.env.timeout(idle, stream.read_exact(&mut table)).await;
        read.ok_or(PullError::Silent)?.map_err(WireError::Io)?;
        // Verify against the digest that the cluster agreed on, not the one that the source offered.
        let table = BlockTable::checked(self.size, &table, self.digest)?;
        self.draft.with(|check| check.table = Some(Arc::new(table)));
        let allocation = if is_sparse {
            let list = transfers.env.timeout(idle, wire::receive::<HoleList>(&mut stream)).await;
            Allocation::Known(list.ok_or(PullError::Silent)??.checked(self.size)?)
        } else {
            Allocation::Guessed
        };
        let holes = allocation.holes();
        self.draft.create(transfers, allocation).await.map_err(PullError::Disk)?;
        let rest = self.bytes()..self.size;
        let received = sparse::receive(&transfers.env, stream, &self.draft, &holes, rest, limits).await;
        transfers.keep(source.node, received.map_err(WireError::Io)?);
        Ok(())
    }

    /// Downloads the remaining blocks from global storage. Parts are requested concurrently and written in order.
    ///
    /// Returns the number of bytes downloaded, and the result.
    pub async fn recall(
        &self,
        transfers: &Transfers,
        objects: &dyn Objects,
        stem: &Stem,
        limits: PayloadLimits,
    ) -> (u64, Result<(), PullError>) {
        let before = self.bytes();
        let result = self.recall_inner(transfers, objects, stem, limits).await;
        (self.bytes() - before, self.attempt_result(transfers, result))
    }

    /// Returns the result of an attempt. A local disk error or a mismatch takes precedence over the transfer's own
    /// error.
    fn attempt_result(&self, transfers: &Transfers, transferred: Result<(), PullError>) -> Result<(), PullError> {
        let result = match (self.draft.with(|check| check.mismatch.take()), self.draft.take_fault()) {
            (_, Some(fault)) => Err(PullError::Disk(fault)),
            (Some(mismatch), None) => Err(PullError::Mismatch(mismatch)),
            (None, None) => transferred,
        };
        if matches!(result, Err(PullError::Mismatch(_))) {
            transfers.metrics.checksum_failures.inc();
        }
        result
    }

    async fn recall_inner(
        &self,
        transfers: &Transfers,
        objects: &dyn Objects,
        stem: &Stem,
        limits: PayloadLimits,
    ) -> Result<(), PullError> {
        let key = stem.key(Part::Bytes).to_string();
        let size = call(&transfers.env, objects.size(&key)).await?;
        let table = stem.key(Part::Table).to_string();
        let table_size = call(&transfers.env, objects.size(&table)).await?;
        if (size, table_size) != (self.size, table_len(self.size)) {
            return Err(PullError::Mismatch(Mismatch::Table));
        }
        let table = call(&transfers.env, objects.read(&table, 0..table_size)).await?;
        let table = BlockTable::checked(self.size, &table, self.digest)?;
        self.draft.with(|check| check.table = Some(Arc::new(table)));
        self.draft.create(transfers, Allocation::Guessed).await.map_err(PullError::Disk)?;
        let (first, part) = (self.bytes(), PART_BYTES as u64);
        let ranges = (0..).map_while(|nth: u64| {
            let start = first.saturating_add(nth.saturating_mul(part));
            (start < self.size).then(|| start..start.saturating_add(part).min(self.size))
        });
        let read = |range| call(&transfers.env, objects.read(&key, range));
        let mut parts = futures::stream::iter(ranges).map(read).buffered(CONCURRENT_PARTS);
        let mut pace = Pace::new(limits, transfers.env.clock.now());
        let meter = self.meter();
        // Each request has its own time-out. Report progress until then.
        while let Some(bytes) = meter.while_ticking(&transfers.env, parts.next()).await {
            let bytes = bytes?;
            let received = bytes.len() as u64;
            let mut sink = self.draft.sink();
            let written = transfers
                .env
                .blocking(move || Vec::from(bytes).chunks_mut(BLOCK_BYTES).try_for_each(|block| sink.block(block)));
            written.await.and_then(|written| written).map_err(WireError::Io)?;
            transfers.metrics.recalled.inc_by(received);
            let _ = pace.moved(received, transfers.env.clock.now());
            let early = pace.early(transfers.env.clock.now());
            if !early.is_zero() {
                meter.while_ticking(&transfers.env, transfers.env.clock.sleep(early)).await;
            }
        }
        Ok(())
    }

    /// Returns the meter that tracks the progress of this copy.
    pub fn meter(&self) -> Arc<Meter> {
        self.draft.with(|check| check.meter.clone())
    }

    /// Makes the bytes durable and returns their block table.
    pub async fn sync(&self, transfers: &Transfers) -> io::Result<Arc<BlockTable>> {
        self.draft.sync(transfers).await?;
        self.draft.with(|check| check.table.clone()).ok_or_else(|| io::Error::other("the copy has no block table"))
    }

    /// Deletes the unfinished copy.
    pub async fn discard(self, transfers: &Transfers) {
        let copy = self.copy();
        drop(self);
        transfers.storage.discard(copy).await;
    }

    fn bytes(&self) -> u64 {
        self.draft.with(|check| check.verified).saturating_mul(BLOCK_BYTES as u64).min(self.size)
    }
}

/// Verifies incoming blocks against the version's block table.
struct Comparing {
    table: Option<Arc<BlockTable>>,
    /// Number of leading blocks that have been verified.
    verified: u64,
    mismatch: Option<Mismatch>,
    meter: Arc<Meter>,
}

impl Check for Comparing {
    fn check(&mut self, block: &[u8]) -> io::Result<()> {
        let table = self.table.as_ref().ok_or_else(|| io::Error::other("the copy has no block table"))?;
        if let Err(mismatch) = table.verify(self.verified, block) {
            self.mismatch = Some(mismatch);
            return Err(io::Error::new(io::ErrorKind::InvalidData, mismatch));
        }
        self.verified += 1;
        self.meter.add(block.len() as u64);
        Ok(())
    }
}
