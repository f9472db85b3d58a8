//! The loader's side of a pull. Each source continues at the block where the previous one stopped.
//!
//! A large copy consists of several *parts*, so that several holders can send concurrently.
//!
//! - `download`: takes the blocks from an object in global storage instead; `restore`: from a history.

mod download;
mod restore;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client_protocol::wire::ranges::{Ask, HoleList, RangePull, SmallPull, Span};
use cairn_client_protocol::wire::{Frame, Pull, PullAnswer, Refusal, RefusalCode, WireError};
use cairn_store::crash_point;
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, Mismatch, table_len};
use cairn_store::disk::{Allocation, Holes, SmallCopy, Toc};
use cairn_store::id::{CopyId, RequestId, SegmentId};
use cairn_store::plan::source::Holder;
use cairn_store::segment::{Receipt, Version};
use tokio::io::AsyncReadExt;
use tokio::sync::OnceCell;

use super::Transfers;
use super::base::Base;
use super::partial_copy::{BlockCheck, PartialCopy};
use super::small::Small;
use crate::cluster::links::LinkError;
use crate::env::{ObjectError, Pace, PayloadLimits, Stream};
use crate::global::GlobalError;
use crate::history::RecallError;
use crate::storage::Room;
use crate::support::jobs::Meter;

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
    Global(#[from] GlobalError),
    /// The read from a history failed.
    #[error("{0}")]
    History(#[from] RecallError),
}

impl PullError {
    /// Returns whether the error suggests that the source's copy is corrupt or missing.
    pub fn suggests_bad_copy(&self) -> bool {
        match self {
            Self::Mismatch(_) => true,
            Self::Refused(refusal) => matches!(refusal.code, RefusalCode::Gone | RefusalCode::Corrupt),
            Self::Global(GlobalError::Store(ObjectError::Missing)) => true,
            _ => false,
        }
    }
}

/// The version to load.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// The client request that the copy is loaded for.
    pub request: RequestId,
    /// The segment.
    pub segment: SegmentId,
    /// The version.
    pub version: Version,
    /// Its size, in bytes.
    pub size: u64,
    /// The digest that the cluster agreed on.
    pub digest: Digest,
    /// Limits for each transfer.
    pub limits: PayloadLimits,
}

/// A copy that is being loaded. It contains only verified blocks.
pub struct Incoming<'a> {
    transfers: &'a Transfers,
    wanted: Wanted,
    /// The id of the file that the parts write.
    copy: CopyId,
    /// The progress of the copy.
    pub meter: Arc<Meter>,
    parts: Vec<PartialCopy<Comparing>>,
    /// Set when the first source has replied and the file exists. Its space depends on its holes.
    created: OnceCell<(Arc<BlockTable>, Room)>,
    base: Option<Arc<Base>>,
    is_base_damaged: AtomicBool,
    is_paused: Arc<AtomicBool>,
    /// A small copy that a holder has sent. It has no file until it is published.
    small: OnceCell<Small>,
    /// The synced copy that a history has delivered while no source had sent a block table.
    restored: OnceCell<(CopyId, BlockTable, Room)>,
}

impl<'a> Incoming<'a> {
    /// Starts a copy that consists of `parts`, or of one part if there are none. With `reuse`, it takes unchanged
    /// blocks from an earlier version on this node.
    pub async fn new(
        transfers: &'a Transfers,
        wanted: Wanted,
        parts: &[Range<u64>],
        reuse: bool,
        meter: Arc<Meter>,
    ) -> Self {
        let (Wanted { segment, version, size, .. }, is_paused) = (wanted, Arc::<AtomicBool>::default());
        let partial = |bytes| {
            PartialCopy::new(
                transfers,
                bytes,
                Comparing { table: None, mismatch: None, is_paused: is_paused.clone(), meter: meter.clone() },
            )
        };
        let parts =
            if parts.is_empty() { vec![partial(0..size)] } else { parts.iter().cloned().map(partial).collect() };
        let reuse = reuse && transfers.members_know_ranges();
        let base = if reuse { Base::find(&transfers.env, segment, version, size).await } else { None };
        let (copy, created, is_base_damaged) = (transfers.copy_id(size), OnceCell::new(), AtomicBool::new(false));
        Self {
            transfers,
            wanted,
            copy,
            meter,
            parts,
            created,
            base,
            is_base_damaged,
            is_paused,
            small: OnceCell::new(),
            restored: OnceCell::new(),
        }
    }

    /// Returns the id of the complete copy.
    pub fn copy(&self) -> CopyId {
        self.restored.get().map_or(self.copy, |(copy, ..)| *copy)
    }

    /// Returns the number of bytes that were taken from an earlier version.
    pub fn reused(&self) -> u64 {
        self.parts.iter().map(PartialCopy::reused).sum()
    }

    /// While the copy is paused, every pull fails at its next block.
    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Pulls the missing blocks of one part, or of all parts, from a source. Verified blocks are kept even if the pull
    /// fails.
    ///
    /// Returns the number of bytes that the source delivered, and the result.
    pub async fn pull(&self, source: &Holder, part: Option<usize>) -> (u64, Result<(), PullError>) {
        let parts = part.and_then(|part| self.parts.get(part..=part)).unwrap_or(&self.parts);
        let pulled = async {
            if !self.transfers.members_know_ranges() {
                return self.pull_whole(source).await;
            }
            // A failed download from global storage may have created the file.
            if self.transfers.is_small(self.wanted.size) && !self.created.initialized() {
                return self.pull_small(source).await;
            }
            let base = self.base.as_ref().filter(|_| !self.is_base_damaged.load(Ordering::Relaxed));
            let pulled = self.pull_ranges(source, parts, base).await;
            match base {
                Some(base) if self.has_failed(base, parts) => {
                    self.is_base_damaged.store(true, Ordering::Relaxed);
                    self.transfers.storage.suspect(base.copy);
                    self.pull_ranges(source, parts, None).await
                }
                _ => pulled,
            }
        };
        self.attempt(parts, pulled).await
    }

    /// Returns whether a block from `base` has failed verification, and clears that failure.
    fn has_failed(&self, base: &Base, parts: &[PartialCopy<Comparing>]) -> bool {
        let Some((table, _)) = self.created.get() else { return false };
        let is_reused =
            |bad: &mut Mismatch| matches!(*bad, Mismatch::Block(index) if base.has(index, table.checksums()));
        parts.iter().any(|part| part.with(|check| check.mismatch.take_if(is_reused)).is_some())
    }

    /// Awaits a transfer into `parts`, and counts the bytes that it delivers. A local disk error or a mismatch takes
    /// precedence over the transfer's own error.
    async fn attempt(
        &self,
        parts: &[PartialCopy<Comparing>],
        transfer: impl Future<Output = Result<(), PullError>>,
    ) -> (u64, Result<(), PullError>) {
        let in_memory = || self.small.get().map_or(0, |small| small.table.size());
        let position = || parts.iter().map(|part| part.rest().start - part.reused()).sum::<u64>() + in_memory();
        let before = position();
        let transferred = transfer.await;
        let mismatch = parts.iter().find_map(|part| part.with(|check| check.mismatch.take()));
        let result = match (mismatch, parts.iter().find_map(PartialCopy::take_fault)) {
            (_, Some(fault)) => Err(PullError::Disk(fault)),
            (Some(mismatch), None) => Err(PullError::Mismatch(mismatch)),
            (None, None) => transferred,
        };
        if matches!(result, Err(PullError::Mismatch(_))) {
            self.transfers.metrics.checksum_failures.inc();
        }
        (position() - before, result)
    }

    /// Pulls all remaining blocks, as nodes of 0.1.0 send them. Such a copy has a single part.
    async fn pull_whole(&self, source: &Holder) -> Result<(), PullError> {
        for part in &self.parts {
            let from_block = part.rest().start.div_ceil(BLOCK_BYTES as u64);
            let (stream, table) =
                self.begin(source, &Pull { request: self.wanted.request, copy: source.copy, from_block }).await?;
            self.create(table, Allocation::Guessed).await?;
            part.receive_rest(self.transfers, stream, self.wanted.limits).await.map_err(WireError::Io)?;
        }
        Ok(())
    }

    async fn pull_small(&self, source: &Holder) -> Result<(), PullError> {
        let (Transfers { env, metrics, .. }, Wanted { request, size, limits, .. }) = (self.transfers, self.wanted);
        let mut pace = Pace::new(limits, env.clock.now());
        let (mut stream, table) = self.begin(source, &SmallPull(RangePull { request, copy: source.copy })).await?;
        let holes = self.receive_holes(&mut stream).await?;
        let bytes = self.receive_bytes(&mut stream, size).await?;
        self.transfers.keep(source.node, stream);
        metrics.received.inc_by(size);
        table.verify(0, &bytes)?;
        self.meter.add(size);
        self.small.get_or_init(|| async { Small { bytes: bytes.into(), holes, table } }).await;
        // The bytes are here, so only the maximum rate matters.
        let _ = pace.moved(size, env.clock.now());
        let early = pace.early(env.clock.now());
        if !early.is_zero() {
            self.meter.while_ticking(env, env.clock.sleep(early)).await;
        }
        Ok(())
    }

    async fn pull_ranges(
        &self,
        source: &Holder,
        parts: &[PartialCopy<Comparing>],
        base: Option<&Arc<Base>>,
    ) -> Result<(), PullError> {
        let (transfers, Wanted { request, limits, .. }) = (self.transfers, self.wanted);
        let (mut stream, table) = self.begin(source, &RangePull { request, copy: source.copy }).await?;
        let holes = self.receive_holes(&mut stream).await?;
        let table = self.create(table, Allocation::Known(holes.clone())).await?;
        let has = |index| base.is_some_and(|base| base.has(index, table.checksums()));
        for part in parts {
            while !part.rest().is_empty() {
                let span = Span::first(&holes, part.rest(), has);
                stream = part.receive_span(transfers, stream, (span, &holes, base.cloned()), limits).await?;
            }
        }
        if transfers.send_reply(&mut stream, &Ask::End).await.is_ok() {
            transfers.keep(source.node, stream);
        }
        Ok(())
    }

    /// Requests the copy, and returns the connection and the verified block table.
    async fn begin(&self, source: &Holder, request: &impl Frame) -> Result<(Box<dyn Stream>, BlockTable), PullError> {
        let Wanted { size, digest, limits, .. } = self.wanted;
        let answered = self.transfers.request::<_, PullError>(source.node, request, limits.idle).await?;
        let (mut stream, PullAnswer(answer)) = answered.ok_or(PullError::Silent)?;
        let offer = answer.map_err(PullError::Refused)?;
        if (offer.size, offer.digest, offer.table) != (size, digest, table_len(size)) {
            return Err(PullError::Mismatch(Mismatch::Table));
        }
        let table = self.receive_bytes(&mut stream, offer.table).await?;
        // Verify against the digest that the cluster agreed on, not the one that the source offered.
        Ok((stream, BlockTable::checked(size, &table, digest)?))
    }

    async fn receive_bytes(&self, stream: &mut Box<dyn Stream>, length: u64) -> Result<Vec<u8>, PullError> {
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        let read =
            self.transfers.env.timeout(self.transfers.time_limit_for(length), stream.read_exact(&mut bytes)).await;
        read.ok_or(PullError::Silent)?.map_err(WireError::Io)?;
        Ok(bytes)
    }

    async fn receive_holes(&self, stream: &mut Box<dyn Stream>) -> Result<Holes, WireError> {
        self.transfers.receive_frame::<HoleList>(stream, self.wanted.limits.idle).await?.checked(self.wanted.size)
    }

    /// Creates the file unless it exists, and returns the block table.
    async fn create(&self, table: BlockTable, allocation: Allocation) -> Result<&BlockTable, PullError> {
        let create = || async {
            let table = Arc::new(table);
            let (mut writer, room) = self.transfers.storage.create(self.copy, self.wanted.size, allocation).await?;
            let later = self.parts.iter().skip(1).rev().map(|part| writer.split_off(part.rest().start));
            let later = later.collect::<io::Result<Vec<_>>>()?;
            for (part, writer) in self.parts.iter().rev().zip(later.into_iter().chain([writer])) {
                part.with(|check| check.table = Some(table.clone()));
                part.attach(writer);
            }
            Ok((table, room))
        };
        Ok(&self.created.get_or_try_init(create).await.map_err(PullError::Disk)?.0)
    }

    /// Makes the complete copy durable, and returns its receipt. `describe` makes its `.toc` from its block table.
    pub async fn publish(&self, describe: impl FnOnce(BlockTable) -> Toc) -> io::Result<Receipt> {
        if let Some(Small { bytes, holes, table }) = self.small.get().cloned() {
            return self.transfers.storage.store_small(SmallCopy { toc: describe(table), holes, bytes }).await;
        }
        if let Some((_, table, _)) = self.restored.get() {
            return self.transfers.storage.publish(describe(table.clone())).await;
        }
        let (table, _) = self.created.get().ok_or_else(|| io::Error::other("the copy has no block table"))?;
        for part in &self.parts {
            part.sync(self.transfers).await?;
        }
        crash_point!("load.synced");
        self.transfers.storage.publish(describe(BlockTable::clone(table))).await
    }

    /// Deletes the unfinished copy.
    pub async fn discard(self) {
        let (transfers, copy) = (self.transfers, self.copy());
        drop(self);
        transfers.storage.discard(copy).await;
    }
}

/// Verifies incoming blocks against the version's block table.
struct Comparing {
    table: Option<Arc<BlockTable>>,
    mismatch: Option<Mismatch>,
    is_paused: Arc<AtomicBool>,
    meter: Arc<Meter>,
}

impl BlockCheck for Comparing {
    fn check(&mut self, at: u64, block: &[u8]) -> io::Result<()> {
        if self.is_paused.load(Ordering::Relaxed) {
            return Err(io::Error::other("another holder is much faster"));
        }
        let table = self.table.as_ref().ok_or_else(|| io::Error::other("the copy has no block table"))?;
        if let Err(mismatch) = table.verify(at / BLOCK_BYTES as u64, block) {
            self.mismatch = Some(mismatch);
            return Err(io::Error::new(io::ErrorKind::InvalidData, mismatch));
        }
        self.meter.add(block.len() as u64);
        Ok(())
    }
}
