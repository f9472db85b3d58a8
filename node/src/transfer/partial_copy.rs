//! A copy that is being written. Each block is checked before it is appended.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_client_protocol::wire::WireError;
use cairn_client_protocol::wire::ranges::{Ask, Span};
use cairn_store::disk::Holes;
use tokio::sync::watch;

use super::Transfers;
use super::base::Base;
use super::packed::{SpanBlock, Unpacker};
use crate::env::{PayloadLimits, SegmentWriter, Sink, Stream};
use crate::support::metrics::Metrics;

/// Inspects each block before it is written.
pub(super) trait BlockCheck: Send + 'static {
    /// Checks the block at offset `at`. An error aborts the transfer.
    fn check(&mut self, at: u64, block: &[u8]) -> io::Result<()>;
}

/// A copy that is being written from start to end, or one part of it. Clones share it.
pub(super) struct PartialCopy<C>(Arc<SharedFile<C>>);

struct SharedFile<C> {
    /// Locked while a block is written.
    inner: Mutex<OpenFile<C>>,
    /// The offset up to which the bytes have been written.
    written: watch::Sender<u64>,
    end: u64,
    metrics: Metrics,
}

struct OpenFile<C> {
    writer: Option<SegmentWriter>,
    check: C,
    /// The original disk error. The transfer itself only gets a generic one.
    fault: Option<io::Error>,
    /// Number of bytes that were taken from a base.
    reused: u64,
}

impl<C> Clone for PartialCopy<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: BlockCheck> PartialCopy<C> {
    /// Returns the partial copy of these bytes of a copy. It has no file yet.
    pub(super) fn new(transfers: &Transfers, bytes: Range<u64>, check: C) -> Self {
        let inner = Mutex::new(OpenFile { writer: None, check, fault: None, reused: 0 });
        let (written, metrics) = (watch::Sender::new(bytes.start), transfers.metrics.clone());
        Self(Arc::new(SharedFile { inner, written, end: bytes.end, metrics }))
    }

    /// Sets the file to write to.
    pub(super) fn attach(&self, writer: SegmentWriter) {
        self.lock().writer = Some(writer);
    }

    /// Returns the bytes that are still missing.
    pub(super) fn rest(&self) -> Range<u64> {
        *self.0.written.borrow()..self.0.end
    }

    /// Subscribes to the offset up to which the bytes have been written.
    pub(super) fn written(&self) -> watch::Receiver<u64> {
        self.0.written.subscribe()
    }

    /// Returns the number of bytes that were taken from a base.
    pub(super) fn reused(&self) -> u64 {
        self.lock().reused
    }

    /// Receives all missing bytes as one payload, as nodes of 0.1.0 send them.
    pub(super) async fn receive_rest(
        &self,
        transfers: &Transfers,
        stream: Box<dyn Stream>,
        limits: PayloadLimits,
    ) -> io::Result<Box<dyn Stream>> {
        let rest = self.rest();
        let sink =
            self.sink(Span { bytes: rest.clone(), data: Vec::new(), reused: Vec::new() }, &Holes::default(), None);
        stream.receive_payload(&transfers.env, rest.end - rest.start, sink, limits).await
    }

    /// Writes the next span, and requests its data from `stream`. The blocks before an error stay written.
    pub(super) async fn receive_span(
        &self,
        transfers: &Transfers,
        mut stream: Box<dyn Stream>,
        (span, holes, base): (Span, &Holes, Option<Arc<Base>>),
        limits: PayloadLimits,
    ) -> Result<Box<dyn Stream>, WireError> {
        let length = span.data_bytes();
        let ask = if length > 0 { Ask::Bytes(span.data.clone()) } else { Ask::Progress(span.bytes.start) };
        transfers.send_reply(&mut stream, &ask).await?;
        let mut sink = self.sink(span, holes, base);
        if length > 0 {
            return Ok(stream.receive_payload(&transfers.env, length, sink, limits).await?);
        }
        transfers.env.blocking(move || sink.block(&mut [])).await??;
        Ok(stream)
    }

    fn sink(&self, span: Span, holes: &Holes, base: Option<Arc<Base>>) -> Box<dyn Sink> {
        Box::new(PartialCopySink { partial: self.clone(), unpacker: Unpacker::new(holes.clone(), span), base })
    }

    /// Checks and appends a block that has arrived. This call blocks.
    pub(super) fn append(&self, block: &[u8]) -> io::Result<()> {
        self.append_from(block, None)
    }

    fn append_from(&self, block: &[u8], base: Option<&Base>) -> io::Result<()> {
        let (inner, length) = (&mut *self.lock(), block.len() as u64);
        let writer = inner.writer.as_mut().ok_or_else(|| io::Error::other("the copy is closed"))?;
        inner.check.check(self.rest().start, block)?;
        if let Err(error) = writer.append_from(block, base.map(|base| base.file.as_ref())) {
            return Err(io::Error::new(inner.fault.insert(error).kind(), "the disk failed"));
        }
        if base.is_some() {
            inner.reused += length;
            self.0.metrics.reused.inc_by(length);
        }
        self.0.written.send_modify(|written| *written += length);
        Ok(())
    }

    /// Calls `access` with the partial copy's check.
    pub(super) fn with<T>(&self, access: impl FnOnce(&mut C) -> T) -> T {
        access(&mut self.lock().check)
    }

    /// Takes the disk error that aborted a transfer, if there was one.
    pub(super) fn take_fault(&self) -> Option<io::Error> {
        self.lock().fault.take()
    }

    /// Returns whether a disk error has aborted a transfer.
    pub(super) fn has_fault(&self) -> bool {
        self.lock().fault.is_some()
    }

    /// Makes the bytes durable and closes the partial copy for writing.
    pub(super) async fn sync(&self, transfers: &Transfers) -> io::Result<()> {
        let writer = self.lock().writer.take().ok_or_else(|| io::Error::other("the copy has already been synced"))?;
        transfers.env.blocking(move || writer.sync()).await?
    }

    fn lock(&self) -> MutexGuard<'_, OpenFile<C>> {
        self.0.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct PartialCopySink<C> {
    partial: PartialCopy<C>,
    unpacker: Unpacker,
    base: Option<Arc<Base>>,
}

impl<C: BlockCheck> Sink for PartialCopySink<C> {
    fn block(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let Self { partial, unpacker, base } = self;
        partial.0.metrics.received.inc_by(bytes.len() as u64);
        unpacker.push(bytes, |block| match block {
            SpanBlock::Arrived(bytes) => partial.append(bytes),
            SpanBlock::Reused(index, room) => {
                let base = base.as_deref().ok_or_else(|| io::Error::other("the span has no base"))?;
                base.read(index, room);
                partial.append_from(room, Some(base))
            }
        })
    }
}
