//! Payloads without their holes, sent and received span by span ([`cairn_client::wire::sparse`]). A file without holes
//! is a single span of plain bytes, so the same functions serve peers of 0.1.0.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::wire::sparse::{SpanDone, spans};
use cairn_client::wire::{self, WireError};
use cairn_store::disk::{Holes, SPARSE_BYTES_MIN};
use cairn_store::level::Level;

use super::Transfers;
use super::draft::{Check, Draft};
use super::packed::{Packed, Unpacker};
use crate::env::{Env, PayloadLimits, Progress, ReadAt, Stream};

/// The level from which members send each other the holes of a file.
const SPARSE_LEVEL: Level = Level(3);
/// Most bytes that the sockets are assumed to hold when the sender has finished a span.
const BUFFERED_BYTES_MAX: u64 = 8 << 20;

impl Transfers {
    /// Returns whether all members understand sparse transfers (R18).
    pub(super) fn members_know_holes(&self) -> bool {
        self.cluster.links.level() >= SPARSE_LEVEL
    }
}

/// Returns the holes of `source`.
pub(super) async fn holes_of(env: &Env, source: &Arc<dyn ReadAt>) -> io::Result<Holes> {
    if source.size() < SPARSE_BYTES_MIN {
        return Ok(Holes::default());
    }
    let source = source.clone();
    env.blocking(move || source.holes()).await
}

/// A payload to send.
pub(super) struct Outgoing {
    pub(super) source: Arc<dyn ReadAt>,
    /// The holes that the receiver knows.
    pub(super) holes: Holes,
    /// Offset of the first block to send.
    pub(super) offset: u64,
}

impl Outgoing {
    /// Sends the payload and returns the connection. `skipped` receives the bytes of holes in each finished span.
    pub(super) async fn send(
        self,
        env: &Env,
        mut stream: Box<dyn Stream>,
        limits: PayloadLimits,
        progress: Progress,
        skipped: impl Fn(u64),
    ) -> io::Result<Box<dyn Stream>> {
        let Self { source, holes, offset } = self;
        if holes.is_empty() {
            return stream.send_payload(env, source, offset, limits, progress).await;
        }
        for span in spans(&holes, offset..source.size()) {
            let packed = Arc::new(Packed::new(source.clone(), &holes, span.clone()));
            let data_bytes = packed.size();
            stream = stream.send_payload(env, packed, 0, limits, progress.clone()).await?;
            if span.end < source.size() {
                // The receiver may still be reading the end of the span.
                let draining = Duration::from_secs(data_bytes.min(BUFFERED_BYTES_MAX) / limits.rate_min.max(1));
                let done = env.timeout(limits.idle.saturating_add(draining), wire::receive(&mut stream)).await;
                let SpanDone(end) = done.ok_or(io::ErrorKind::TimedOut)?.map_err(into_io)?;
                if end != span.end {
                    let text = format!("the receiver confirmed {end} bytes instead of {}", span.end);
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
            }
            skipped(span.end - span.start - data_bytes);
        }
        Ok(stream)
    }
}

/// Receives `part`, which extends from a block boundary to the end of the file, and returns the connection.
pub(super) async fn receive<C: Check>(
    env: &Env,
    mut stream: Box<dyn Stream>,
    draft: &Draft<C>,
    holes: &Holes,
    part: Range<u64>,
    limits: PayloadLimits,
) -> io::Result<Box<dyn Stream>> {
    if holes.is_empty() {
        return stream.receive_payload(env, part.end - part.start, draft.sink(), limits).await;
    }
    for span in spans(holes, part.clone()) {
        let mut sink = draft.unpacking_sink(Unpacker::new(holes.clone(), span.clone()));
        match holes.data_bytes(span.clone()) {
            0 => env.blocking(move || sink.block(&mut [])).await??,
            length => stream = stream.receive_payload(env, length, sink, limits).await?,
        }
        if span.end < part.end {
            let done = SpanDone(span.end);
            let sent = env.timeout(limits.idle, wire::send(&mut stream, &done)).await;
            sent.ok_or(io::ErrorKind::TimedOut)?.map_err(into_io)?;
        }
    }
    Ok(stream)
}

fn into_io(error: WireError) -> io::Error {
    match error {
        WireError::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    }
}
