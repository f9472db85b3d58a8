//! The holder's side of a push: stores the bytes, then the block table, and only then issues the receipt (R10).

use std::io;
use std::time::Duration;

use cairn_client_protocol::wire::patches::Predecessor;
use cairn_client_protocol::wire::ranges::{RangePush, Shortcuts};
use cairn_client_protocol::wire::{Push, PushAnswer, PushDone, Refusal, RefusalCode, Sealed, WireError};
use cairn_store::crash_point;
use cairn_store::digest::{BlockTable, TableBuilder, table_len};
use cairn_store::disk::{Allocation, Toc};
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::segment::{Receipt, SIZE_MAX};
use cairn_store::time::LogTime;
use tokio::io::AsyncReadExt;

use super::base::Base;
use super::partial_copy::{BlockCheck, PartialCopy};
use super::range_receiver::RangeReceiver;
use super::relay::{Growing, Offered};
use super::{Transfers, too_busy};
use crate::env::Stream;
use crate::storage::{Room, refusal};
use crate::support::repeats::routine;

/// Lowest hashing rate expected of a sender, in bytes per second.
pub(super) const HASH_RATE_MIN: u64 = 64 << 20;

/// Receives a copy that the owner sends whole, as nodes of 0.1.0 do.
pub async fn receive_whole(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    push: Push,
) -> Result<Box<dyn Stream>, WireError> {
    Receiving::new(transfers, push, Allocation::Guessed, None, false).run(stream).await
}

/// Receives a copy, and requests only the bytes that this node lacks.
pub async fn receive_ranges(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    RangePush { push, holes, shortcuts, is_followed }: RangePush,
    predecessor: Option<Predecessor>,
) -> Result<Box<dyn Stream>, WireError> {
    let allocation = Allocation::Known(holes.checked(push.size)?);
    Receiving { predecessor, ..Receiving::new(transfers, push, allocation, Some(shortcuts), is_followed) }
        .run(stream)
        .await
}

/// One push.
struct Receiving<'a> {
    transfers: &'a Transfers,
    push: Push,
    allocation: Allocation,
    /// `None` if the owner sends the whole payload without a request.
    shortcuts: Option<Shortcuts>,
    /// `None` stands for the previous version.
    predecessor: Option<Predecessor>,
    is_followed: bool,
    partial: PartialCopy<Hashing>,
}

impl<'a> Receiving<'a> {
    fn new(
        transfers: &'a Transfers,
        push: Push,
        allocation: Allocation,
        shortcuts: Option<Shortcuts>,
        is_followed: bool,
    ) -> Self {
        let partial = PartialCopy::new(transfers, 0..push.size, Hashing::new(push.size));
        Self { transfers, push, allocation, shortcuts, predecessor: None, is_followed, partial }
    }

    /// Receives the copy. An error closes the connection and discards the partial copy.
    async fn run(&self, mut stream: Box<dyn Stream>) -> Result<Box<dyn Stream>, WireError> {
        let (transfers, Push { name, request, copy, .. }) = (self.transfers, &self.push);
        let begun = async { Ok((transfers.acquire_serve_permit().await.ok_or_else(too_busy)?, self.begin().await?)) };
        let _held = match begun.await {
            Ok(held) => held,
            Err(refused) => {
                return transfers.send_reply(&mut stream, &PushAnswer(Err(refused))).await.map(|()| stream);
            }
        };
        crash_point!("receive.begin");
        let (mut stream, toc) = match self.take_bytes(stream).await {
            Ok(arrived) => arrived,
            Err(error) => {
                // A disk error, unlike a connection error, may have to stop the node.
                if let Some(fault) = self.partial.take_fault() {
                    tracing::warn!(%copy, error = %fault, "failed to write a copy");
                    transfers.storage.refuse_io(&fault);
                }
                tracing::warn!(%name, %request, %copy, %error, "failed to receive a copy");
                transfers.storage.discard(*copy).await;
                return Err(error);
            }
        };
        crash_point!("receive.arrived");
        let done = self.publish(toc).await;
        crash_point!("receive.published");
        if done.is_err() {
            transfers.storage.discard(*copy).await;
        }
        reply(transfers, &mut stream, &self.push, done).await?;
        Ok(stream)
    }

    /// Validates the push, creates the file, and offers it to a follower.
    async fn begin(&self) -> Result<(Room, Option<Offered<'a>>), Refusal> {
        let (transfers, Push { copy, size, .. }) = (self.transfers, self.push.clone());
        check(transfers, &self.push)?;
        let created = transfers.storage.create(copy, size, self.allocation.clone()).await;
        let (mut writer, room) = created.map_err(|e| transfers.storage.refuse_io(&e))?;
        let mut offered = None;
        // Without an offer, the follower turns to the owner.
        if self.is_followed
            && let Ok(file) = transfers.env.on_disk(move |disk| disk.open_plain(copy)).await
        {
            writer.allow_readers();
            offered = Some(
                transfers.relays.offer(copy, Growing { file: file.into(), size, written: self.partial.written() }),
            );
        }
        self.partial.attach(writer);
        Ok((room, offered))
    }

    /// Receives the bytes. Returns the copy's `.toc`, or `None` if they are not the owner's.
    async fn take_bytes(&self, mut stream: Box<dyn Stream>) -> Result<(Box<dyn Stream>, Option<Toc>), WireError> {
        let Self { transfers, push, partial, .. } = self;
        transfers.send_reply(&mut stream, &PushAnswer(Ok(()))).await?;
        let base = match self.shortcuts {
            Some(Shortcuts { reuse: true, .. }) => {
                let (segment, version) =
                    self.predecessor.map_or((push.segment, push.version), |it| (it.segment, it.version));
                Base::find(&transfers.env, segment, version, push.size).await
            }
            _ => None,
        };
        let mut stream = match self.shortcuts {
            Some(Shortcuts { upstream, .. }) => {
                let holes = &self.allocation.holes();
                RangeReceiver { transfers, partial, holes, base: base.clone() }.run(stream, upstream).await?
            }
            None => partial.receive_rest(transfers, stream, transfers.limits.payload()).await?,
        };
        let (sealed, checksums) = self.take_seal(&mut stream).await?;
        // The receiver computes its own block table. The sender's is used only for comparison.
        let table = partial.with(Hashing::finish);
        let table = table.filter(|own| own.digest() == sealed.digest && own.as_bytes() == checksums);
        if table.is_none() {
            transfers.metrics.checksum_failures.inc();
            base.iter().for_each(|base| transfers.storage.suspect(base.copy));
        }
        Ok((stream, table.map(|table| toc_of(transfers, push, table, sealed.time))))
    }

    /// Receives the frame after the payload, and the owner's block table.
    async fn take_seal(&self, stream: &mut Box<dyn Stream>) -> Result<(Sealed, Vec<u8>), WireError> {
        let (idle, size) = (self.transfers.limits.idle, self.push.size);
        // The sender may hash more slowly than it sends.
        let limit = idle.saturating_add(Duration::from_secs(size / HASH_RATE_MIN));
        let sealed: Sealed = self.transfers.receive_frame(stream, limit).await?;
        if sealed.table != table_len(size) {
            return Err(WireError::Body("the length of the block table does not match the size of the copy".into()));
        }
        let mut checksums = vec![0; usize::try_from(sealed.table).unwrap_or(0)];
        let read = self.transfers.env.timeout(idle, stream.read_exact(&mut checksums)).await;
        read.ok_or(io::Error::from(io::ErrorKind::TimedOut))??;
        Ok((sealed, checksums))
    }

    /// Syncs the bytes, publishes the block table and returns the receipt, in that order.
    async fn publish(&self, toc: Option<Toc>) -> Result<Receipt, Refusal> {
        let (toc, storage) = (toc.ok_or_else(corrupted)?, &self.transfers.storage);
        self.partial.sync(self.transfers).await.map_err(|e| storage.refuse_io(&e))?;
        crash_point!("receive.synced");
        storage.publish(toc).await.map_err(|e| storage.refuse_io(&e))
    }
}

/// Refuses a push that this node must not accept.
pub(super) fn check(transfers: &Transfers, push: &Push) -> Result<(), Refusal> {
    if push.size > SIZE_MAX {
        let message = format!("the version has {} bytes, more than the limit of {SIZE_MAX}", push.size);
        return Err(refusal(RefusalCode::Other, message));
    }
    let known = transfers.cluster.view.borrow().state.segments.get(&push.segment).map(|s| s.epoch);
    // Check the epoch for saves only: a repair or a load of an old version is legitimate (R16).
    if push.save && known.is_some_and(|known| known > push.epoch) {
        return Err(refusal(RefusalCode::StaleEpoch, "the owner has changed"));
    }
    Ok(())
}

pub(super) fn corrupted() -> Refusal {
    refusal(RefusalCode::Corrupt, "the data was corrupted in transit")
}

/// Returns the `.toc` of a pushed copy. `time` is the owner's log time.
pub(super) fn toc_of(transfers: &Transfers, push: &Push, table: BlockTable, time: LogTime) -> Toc {
    Toc {
        cluster: transfers.cluster.id(),
        node: transfers.cluster.me(),
        copy: push.copy,
        segment: push.segment,
        name: push.name.clone(),
        version: push.version,
        epoch: push.epoch,
        digest: table.digest(),
        table,
        // This node's log may be far behind. A receipt based only on its own log time could expire as it catches up.
        until: transfers.cluster.commit_window().max(time.after(COMMIT_WINDOW)),
    }
}

/// Logs the result of a push, and sends it to the owner.
pub(super) async fn reply(
    transfers: &Transfers,
    stream: &mut Box<dyn Stream>,
    Push { name, request, copy, size, .. }: &Push,
    done: Result<Receipt, Refusal>,
) -> Result<(), WireError> {
    match &done {
        Ok(_) => {
            routine!(transfers.cluster, name, "received a copy and made it durable", %name, %request, %copy, size)
        }
        Err(refused) => tracing::warn!(%name, %request, %copy, %refused, "received a copy but refused it"),
    }
    transfers.send_reply(stream, &PushDone(done)).await?;
    crash_point!("receive.told");
    Ok(())
}

/// Builds the block table of the incoming blocks.
pub(super) struct Hashing(Option<TableBuilder>);

impl Hashing {
    pub(super) fn new(size: u64) -> Self {
        Self(Some(TableBuilder::new(size)))
    }

    /// Returns the table, once. `None` if blocks are missing.
    pub(super) fn finish(&mut self) -> Option<BlockTable> {
        self.0.take()?.finish()
    }
}

impl BlockCheck for Hashing {
    fn check(&mut self, _: u64, block: &[u8]) -> io::Result<()> {
        if let Some(table) = &mut self.0 {
            table.push(block);
        }
        Ok(())
    }
}
