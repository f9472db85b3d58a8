//! Fetching a copy over a node's data plane. Each block is verified before it is returned.
//!
//! - `changes`: fetches only the changes since another version.
//! - `earlier`: a local file whose unchanged blocks need not be fetched.

mod changes;
mod earlier;

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::wire::ranges::{Ask, HoleList, PROBE, RangePull, RangesSupported, Span};
use cairn_client_protocol::wire::{self, Frame, Offer, Pull, PullAnswer, Refusal, RefusalCode, WireError};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, Mismatch, block_count, block_len, table_len};
use cairn_store::disk::{Holes, SPARSE_BYTES_MIN};
use cairn_store::id::{CopyId, RequestId};
use cairn_store::segment::SIZE_MAX;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::connection::dial::{Connect, DialError, Stream, dial};
pub(crate) use changes::ChangeFetch;
pub(crate) use earlier::Earlier;

/// The reason why a fetch failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The node could not be reached.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The connection broke, or the node sent an invalid message.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The node refused to send the copy.
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    /// The received data does not match the digest.
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    /// The node offered a copy with a different size or digest.
    #[error("the node offers {0} bytes with digest {1}, which is not the requested copy")]
    Other(u64, Digest),
    /// No data arrived within the idle time-out.
    #[error("no data received for {}", humantime::format_duration(*.0))]
    Idle(Duration),
}

impl FetchError {
    /// Returns whether the copy is corrupt or missing. Retrying it is pointless, but another load may find a good
    /// one.
    pub fn bad_copy(&self) -> bool {
        match self {
            Self::Mismatch(_) | Self::Other(..) => true,
            Self::Refused(refusal) => matches!(refusal.code, RefusalCode::Corrupt | RefusalCode::Gone),
            _ => false,
        }
    }

    /// Returns whether the node no longer has the copy.
    pub fn is_gone(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == RefusalCode::Gone)
    }

    /// Returns whether the node has refused the client's key, or its lack of one.
    pub(crate) fn is_denied(&self) -> bool {
        match self {
            Self::Dial(error) => error.code() == Code::Denied,
            Self::Refused(refusal) => refusal.code == RefusalCode::Stranger,
            _ => false,
        }
    }

    /// Returns whether the error is transient, so that resuming at the same block may succeed.
    pub fn passing(&self) -> bool {
        match self {
            Self::Dial(error) => error.passing(),
            Self::Wire(error) => matches!(error, WireError::Io(_) | WireError::Checksum),
            Self::Refused(refusal) => refusal.code == RefusalCode::Busy,
            Self::Idle(_) => true,
            Self::Mismatch(_) | Self::Other(..) => false,
        }
    }
}

/// The copy to fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The id of the request that needs the copy.
    pub request: RequestId,
    /// The copy's id.
    pub copy: CopyId,
    /// The expected size, in bytes.
    pub size: u64,
    /// The digest that the cluster agreed on.
    pub digest: Digest,
}

/// A copy that is being fetched.
pub struct Fetch {
    stream: Box<dyn Stream>,
    table: Arc<BlockTable>,
    /// The holes that the node leaves out. `None` if it runs 0.1.0.
    holes: Option<Holes>,
    /// The blocks whose data the node is sending.
    span: Span,
    earlier: Option<Earlier>,
    next: u64,
    idle: Duration,
}

impl Fetch {
    /// Requests a copy from the data plane at `address`, starting at `from_block`. `idle` is the time-out of each
    /// step.
    pub async fn open(
        connect: &dyn Connect,
        address: &str,
        wanted: Wanted,
        from_block: u64,
        idle: Duration,
    ) -> Result<Self, FetchError> {
        let mut stream = dial(connect, address, idle).await?;
        let may_have_holes = wanted.size >= SPARSE_BYTES_MIN;
        let knows_ranges =
            may_have_holes && timeout(idle, probe(&mut stream)).await.map_err(|_| FetchError::Idle(idle))??;
        if may_have_holes && !knows_ranges {
            stream = dial(connect, address, idle).await?;
        }
        let opened = async {
            let Wanted { request, copy, .. } = wanted;
            if knows_ranges {
                wire::send(&mut stream, &RangePull { request, copy }).await?;
            } else {
                wire::send(&mut stream, &Pull { request, copy, from_block }).await?;
            }
            let PullAnswer(answer) = wire::receive(&mut stream).await?;
            let offer = answer?;
            check(&offer, &wanted)?;
            // The allocation is bounded: `check` limits the size, which determines the table's length.
            let mut table = vec![0; usize::try_from(offer.table).unwrap_or(usize::MAX)];
            stream.read_exact(&mut table).await.map_err(WireError::Io)?;
            let table = BlockTable::checked(wanted.size, &table, wanted.digest)?;
            let holes = if knows_ranges {
                Some(wire::receive::<HoleList>(&mut stream).await?.checked(wanted.size)?)
            } else {
                (!may_have_holes).then(Holes::default)
            };
            Ok::<_, FetchError>((table, holes))
        };
        let (table, holes) = timeout(idle, opened).await.unwrap_or(Err(FetchError::Idle(idle)))?;
        // After a plain pull, the node sends all remaining bytes without a further request.
        let span = Span { bytes: 0..if knows_ranges { 0 } else { u64::MAX }, data: Vec::new(), reused: Vec::new() };
        Ok(Self { stream, table: Arc::new(table), holes, span, earlier: None, next: from_block, idle })
    }

    /// Takes unchanged blocks from `earlier`.
    pub(crate) fn reusing(self, earlier: Option<Earlier>) -> Self {
        Self { earlier, ..self }
    }

    /// Returns the block table of the copy.
    pub(crate) fn table(&self) -> &Arc<BlockTable> {
        &self.table
    }

    /// Returns the holes of the copy. `None` if the node does not report them.
    pub(crate) fn holes(&self) -> Option<&Holes> {
        self.holes.as_ref()
    }

    /// Returns the next verified block, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, FetchError> {
        if self.next >= block_count(self.table.size()) {
            return Ok(None);
        }
        let rest = self.next.saturating_mul(BLOCK_BYTES as u64)..self.table.size();
        if rest.start >= self.span.bytes.end {
            self.request_span(rest).await?;
        }
        let block = match &self.earlier {
            Some(earlier) if self.span.reused.contains(&self.next) => {
                earlier.block(self.table.clone(), self.next).await.map_err(WireError::Io)?
            }
            _ => {
                let mut block = vec![0; block_len(self.table.size(), self.next)];
                let read = timeout(self.idle, self.read_data(&mut block)).await;
                read.map_err(|_| FetchError::Idle(self.idle))??;
                self.table.verify(self.next, &block)?;
                block
            }
        };
        self.next += 1;
        if self.next == block_count(self.table.size()) && self.span.bytes.end == self.table.size() {
            // All bytes are here, even if the node does not get this.
            let _ = timeout(self.idle, wire::send(&mut self.stream, &Ask::End)).await;
        }
        Ok(Some(block))
    }

    async fn request_span(&mut self, rest: std::ops::Range<u64>) -> Result<(), FetchError> {
        let holes = self.holes.clone().unwrap_or_default();
        self.span = match &self.earlier {
            Some(earlier) => earlier.first_span(self.table.clone(), holes, rest).await.map_err(WireError::Io)?,
            None => Span::first(&holes, rest, |_| false),
        };
        let ask = match self.span.data.as_slice() {
            [] => Ask::Progress(self.span.bytes.start),
            data => Ask::Bytes(data.to_vec()),
        };
        Ok(timeout(self.idle, wire::send(&mut self.stream, &ask))
            .await
            .map_err(|_| FetchError::Idle(self.idle))??)
    }

    /// Reads the data of the next block, and leaves its holes as they are.
    async fn read_data(&mut self, mut block: &mut [u8]) -> Result<(), WireError> {
        let mut at = self.next.saturating_mul(BLOCK_BYTES as u64);
        let holes = self.holes.clone().unwrap_or_default();
        while !block.is_empty() {
            let run = holes.run_at(at, block.len());
            let (now, later) = block.split_at_mut(run.length);
            if !run.is_hole {
                self.stream.read_exact(now).await?;
            }
            block = later;
            at += run.length as u64;
        }
        Ok(())
    }
}

/// Returns whether the node understands transfers in ranges.
async fn probe(stream: &mut Box<dyn Stream>) -> Result<bool, WireError> {
    wire::send(stream, &PROBE).await?;
    let (kind, _) = wire::receive_bytes(stream).await?;
    Ok(kind == RangesSupported::NUMBER)
}

fn check(offer: &Offer, wanted: &Wanted) -> Result<(), FetchError> {
    let table = table_len(wanted.size);
    let same = offer.size == wanted.size && offer.digest == wanted.digest && offer.table == table;
    if same && wanted.size <= SIZE_MAX { Ok(()) } else { Err(FetchError::Other(offer.size, offer.digest)) }
}

/// A range of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// Offset of the first byte.
    pub offset: u64,
    /// Number of bytes.
    pub length: u64,
}

impl Range {
    /// Returns the range that covers all of `size` bytes.
    pub fn all(size: u64) -> Self {
        Self { offset: 0, length: size }
    }

    /// Returns the offset just past the last byte.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.length)
    }

    /// Returns the index of the block that contains the first byte.
    pub fn first_block(&self) -> u64 {
        self.offset / BLOCK_BYTES as u64
    }

    /// Returns the part of `bytes` that is in the range. `start` is the offset of `bytes`.
    pub fn cut<'a>(&self, start: u64, bytes: &'a [u8]) -> &'a [u8] {
        let inside = |at: u64| usize::try_from(at.saturating_sub(start)).unwrap_or(usize::MAX).min(bytes.len());
        bytes.get(inside(self.offset)..inside(self.end())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_returns_the_bytes_inside_the_range() {
        let range = Range { offset: 3, length: 4 };
        assert_eq!(range.cut(0, b"0123456789"), b"3456");
        assert_eq!(range.cut(5, b"56789"), b"56");
        assert_eq!(range.cut(0, b"01"), b"");
        assert_eq!(range.cut(7, b"789"), b"");
        assert_eq!(Range { offset: 2, length: 0 }.cut(0, b"0123"), b"");
        assert_eq!(Range { offset: 1, length: u64::MAX }.cut(0, b"0123"), b"123");
    }
}
