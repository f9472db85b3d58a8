//! A copy that is being written. Each block is checked before it is appended.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use cairn_store::disk::Allocation;
use cairn_store::id::CopyId;
use prometheus_client::metrics::counter::Counter;

use super::Transfers;
use super::packed::Unpacker;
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
    size: u64,
    inner: Arc<Mutex<Inner<C>>>,
    /// Set once the file exists.
    room: OnceLock<Room>,
}

struct Inner<C> {
    writer: Option<SegmentWriter>,
    check: C,
    /// The original disk error. The transfer itself only gets a generic one.
    fault: Option<io::Error>,
    received: Counter,
}

impl<C: Check> Draft<C> {
    /// Returns a draft of `size` bytes that has no file yet.
    pub(super) fn new(transfers: &Transfers, copy: CopyId, size: u64, check: C) -> Self {
        let inner = Inner { writer: None, check, fault: None, received: transfers.metrics.received.clone() };
        Self { copy, size, inner: Arc::new(Mutex::new(inner)), room: OnceLock::new() }
    }

    /// Creates the file unless it exists. Fails with `StorageFull` if there is not enough space.
    pub(super) async fn create(&self, transfers: &Transfers, allocation: Allocation) -> io::Result<()> {
        if self.room.get().is_none() {
            let (writer, room) = transfers.storage.create(self.copy, self.size, allocation).await?;
            lock(&self.inner).writer = Some(writer);
            self.room.get_or_init(|| room);
        }
        Ok(())
    }

    /// Returns a sink that checks and appends blocks.
    pub(super) fn sink(&self) -> Box<dyn Sink> {
        Box::new(DraftSink { inner: self.inner.clone(), unpacker: None })
    }

    /// Works like [`Draft::sink`], for the data of a span with holes.
    pub(super) fn unpacking_sink(&self, unpacker: Unpacker) -> Box<dyn Sink> {
        Box::new(DraftSink { inner: self.inner.clone(), unpacker: Some(unpacker) })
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

struct DraftSink<C> {
    inner: Arc<Mutex<Inner<C>>>,
    unpacker: Option<Unpacker>,
}

impl<C: Check> Sink for DraftSink<C> {
    fn block(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        lock(&self.inner).received.inc_by(bytes.len() as u64);
        let append = |block: &[u8]| lock(&self.inner).append(block);
        match &mut self.unpacker {
            Some(unpacker) => unpacker.push(bytes, append),
            None => append(bytes),
        }
    }
}

impl<C: Check> Inner<C> {
    fn append(&mut self, block: &[u8]) -> io::Result<()> {
        let writer = self.writer.as_mut().ok_or_else(|| io::Error::other("the copy is closed"))?;
        self.check.check(block)?;
        writer.append(block).map_err(|error| {
            let generic = io::Error::new(error.kind(), "the disk failed");
            self.fault = Some(error);
            generic
        })
    }
}

fn lock<C>(inner: &Mutex<Inner<C>>) -> MutexGuard<'_, Inner<C>> {
    inner.lock().unwrap_or_else(PoisonError::into_inner)
}
