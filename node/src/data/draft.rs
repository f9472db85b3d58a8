//! A copy that is being written. Each block is checked before it is appended.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_store::id::CopyId;
use prometheus_client::metrics::counter::Counter;

use super::Transfers;
use crate::env::{SegmentWriter, Sink};
use crate::storage::Room;

/// Inspects each block before it is written.
pub(super) trait Check: Send + 'static {
    /// Checks one block. An error aborts the transfer.
    fn check(&mut self, block: &[u8]) -> io::Result<()>;
}

/// A copy that is being written.
pub(super) struct Draft<C> {
    /// Id of the future copy.
    pub(super) copy: CopyId,
    inner: Arc<Mutex<Inner<C>>>,
    _room: Room,
}

struct Inner<C> {
    writer: Option<SegmentWriter>,
    check: C,
    /// The original disk error. The transfer itself only gets a generic one.
    fault: Option<io::Error>,
    received: Counter,
}

impl<C: Check> Draft<C> {
    /// Creates a draft of `size` bytes. Fails with `StorageFull` if there is not enough space.
    pub(super) async fn begin(transfers: &Transfers, copy: CopyId, size: u64, check: C) -> io::Result<Self> {
        let (writer, room) = transfers.storage.create(copy, size).await?;
        let inner = Inner { writer: Some(writer), check, fault: None, received: transfers.metrics.received.clone() };
        Ok(Self { copy, inner: Arc::new(Mutex::new(inner)), _room: room })
    }

    /// Returns a sink that checks and appends blocks.
    pub(super) fn sink(&self) -> Box<dyn Sink> {
        Box::new(DraftSink(self.inner.clone()))
    }

    /// Calls `access` with the draft's check.
    pub(super) fn with<T>(&self, access: impl FnOnce(&mut C) -> T) -> T {
        access(&mut lock(&self.inner).check)
    }

    /// Takes the disk error that aborted a transfer, if there was one.
    pub(super) fn take_fault(&self) -> Option<io::Error> {
        lock(&self.inner).fault.take()
    }

    /// Makes the bytes durable and closes the draft for writing.
    pub(super) async fn sync(&self, transfers: &Transfers) -> io::Result<()> {
        let writer =
            lock(&self.inner).writer.take().ok_or_else(|| io::Error::other("the copy has already been synced"))?;
        transfers.env.blocking(move || writer.sync()).await?
    }
}

struct DraftSink<C>(Arc<Mutex<Inner<C>>>);

impl<C: Check> Sink for DraftSink<C> {
    fn block(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut inner = lock(&self.0);
        let Inner { writer: Some(writer), check, fault, received } = &mut *inner else {
            return Err(io::Error::other("the copy is closed"));
        };
        received.inc_by(bytes.len() as u64);
        check.check(bytes)?;
        writer.append(bytes).map_err(|error| {
            let generic = io::Error::new(error.kind(), "the disk failed");
            *fault = Some(error);
            generic
        })
    }
}

fn lock<C>(inner: &Mutex<Inner<C>>) -> MutexGuard<'_, Inner<C>> {
    inner.lock().unwrap_or_else(PoisonError::into_inner)
}
