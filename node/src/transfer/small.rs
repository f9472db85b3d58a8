//! Copies of at most one block. They travel in one message on a kept connection, stay in memory, and go through the
//! journal.

use std::fs::File;
use std::io::{self, Read};

use bytes::Bytes;
use cairn_client_protocol::wire::ranges::{HoleList, SmallPush};
use cairn_client_protocol::wire::{self, Frame, Push, PushDone, WireError};
use cairn_store::crash_point;
use cairn_store::digest::BlockTable;
use cairn_store::disk::{Holes, SMALL_BYTES_MAX, SmallCopy};
use cairn_store::id::NodeId;
use cairn_store::segment::Receipt;
use tokio::io::AsyncReadExt;
use tokio::sync::OwnedSemaphorePermit;

use super::push::{PushError, accept_receipt};
use super::{Transfers, digest, receive, too_busy};
use crate::env::{ReadAt, Stream};
use crate::support::jobs::Meter;

/// The content of a small file.
#[derive(Clone)]
pub struct Small {
    /// The bytes.
    pub bytes: Bytes,
    /// The holes.
    pub holes: Holes,
    /// The block table.
    pub table: BlockTable,
}

impl Small {
    /// Hashes bytes without holes.
    pub fn of(bytes: Bytes) -> Self {
        Self { table: BlockTable::of(&bytes), bytes, holes: Holes::default() }
    }

    /// Reads a source of at most [`SMALL_BYTES_MAX`]. This call blocks.
    ///
    /// # Errors
    /// The source cannot be read, or has changed since it was opened.
    pub fn read(source: &dyn ReadAt) -> io::Result<Self> {
        let mut bytes = vec![0; length_of(source.size())?];
        digest::read_block(source, &mut bytes, 0)?;
        let holes = source.holes();
        if !source.unchanged()? {
            return Err(digest::changed());
        }
        Ok(Self { table: BlockTable::of(&bytes), bytes: bytes.into(), holes })
    }
}

impl ReadAt for Small {
    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut rest = usize::try_from(offset).ok().and_then(|offset| self.bytes.get(offset..)).unwrap_or_default();
        Read::read_exact(&mut rest, buffer)
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&File> {
        None
    }
}

/// Returns the length of a buffer for a small copy. Fails if the copy is not small.
pub(super) fn length_of(size: u64) -> io::Result<usize> {
    usize::try_from(size).ok().filter(|_| size <= SMALL_BYTES_MAX).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{size} bytes exceed the limit of {SMALL_BYTES_MAX} for a small copy"),
        )
    })
}

/// Sends a small version to `target` and waits for its receipt.
pub async fn push(
    transfers: &Transfers,
    target: NodeId,
    push: &Push,
    small: &Small,
    meter: &Meter,
) -> Result<Receipt, PushError> {
    let time = transfers.cluster.view.borrow().state.time;
    let header =
        SmallPush { push: push.clone(), holes: HoleList::of(&small.holes), digest: small.table.digest(), time };
    let (stream, done) = send_message(transfers, target, &header, &small.bytes, meter).await?;
    meter.add(push.size);
    transfers.metrics.sent.inc_by(push.size);
    accept_receipt(transfers, target, push.copy, stream, done)
}

/// Receives a small copy.
pub(super) async fn receive(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    SmallPush { push, holes, digest, time }: SmallPush,
) -> Result<Box<dyn Stream>, WireError> {
    let holes = holes.checked(push.size)?;
    let (bytes, permit) = receive_bytes(transfers, &mut stream, push.size).await?;
    transfers.metrics.received.inc_by(push.size);
    let store = async {
        permit.as_ref().ok_or_else(too_busy)?;
        receive::check(transfers, &push)?;
        let table = BlockTable::of(&bytes);
        if table.digest() != digest {
            transfers.metrics.checksum_failures.inc();
            return Err(receive::corrupted());
        }
        crash_point!("receive.arrived");
        let copy = SmallCopy { toc: receive::toc_of(transfers, &push, table, time), holes, bytes: bytes.into() };
        transfers.storage.store_small(copy).await.map_err(|error| transfers.storage.refuse_io(&error))
    };
    receive::reply(transfers, &mut stream, &push, store.await).await?;
    Ok(stream)
}

/// Sends a frame and the bytes that follow it, and waits for the reply.
pub(super) async fn send_message(
    transfers: &Transfers,
    target: NodeId,
    header: &impl Frame,
    bytes: &[u8],
    meter: &Meter,
) -> Result<(Box<dyn Stream>, PushDone), PushError> {
    let _permit =
        meter.while_queued(&transfers.env, transfers.pushing.acquire()).await.map_err(|_| PushError::Silent)?;
    let mut message = Vec::new();
    wire::send(&mut message, header).await?;
    message.extend_from_slice(bytes);
    let exchanged = transfers.exchange::<_, PushError>(target, &message, transfers.receipt_timeout());
    meter.while_ticking(&transfers.env, exchanged).await?.ok_or(PushError::Silent)
}

/// Reads the `size` bytes after a frame. The permits bound the memory. Without one, the bytes are read only to reach the
/// next request.
pub(super) async fn receive_bytes(
    transfers: &Transfers,
    stream: &mut Box<dyn Stream>,
    size: u64,
) -> io::Result<(Vec<u8>, Option<OwnedSemaphorePermit>)> {
    let length = length_of(size)?;
    let permit = transfers.acquire_serve_permit().await;
    let mut bytes = Vec::with_capacity(if permit.is_some() { length } else { 0 });
    let read = async {
        let mut payload = stream.take(size);
        match permit {
            Some(_) => while payload.limit() > 0 && payload.read_buf(&mut bytes).await? > 0 {},
            None => drop(tokio::io::copy(&mut payload, &mut tokio::io::sink()).await?),
        }
        if payload.limit() == 0 { Ok(()) } else { Err(io::Error::from(io::ErrorKind::UnexpectedEof)) }
    };
    transfers.env.timeout(transfers.time_limit_for(size), read).await.ok_or(io::ErrorKind::TimedOut)??;
    Ok((bytes, permit))
}
