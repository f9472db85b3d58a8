//! Fetching a copy over a node's data plane. Each block is verified before it is returned.

use std::time::Duration;

use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, Mismatch, block_count, block_len, table_len};
use cairn_store::id::{CopyId, RequestId};
use cairn_store::segment::SIZE_MAX;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::api::Code;
use crate::dial::{Connect, DialError, Stream, dial};
use crate::wire::{self, Offer, Pull, PullAnswer, Refusal, RefusalCode, WireError};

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
    table: BlockTable,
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
        let opened = async {
            wire::send(&mut stream, &Pull { request: wanted.request, copy: wanted.copy, from_block }).await?;
            let PullAnswer(answer) = wire::receive(&mut stream).await?;
            let offer = answer?;
            check(&offer, &wanted)?;
            // The allocation is bounded: `check` limits the size, which determines the table's length.
            let mut table = vec![0; usize::try_from(offer.table).unwrap_or(usize::MAX)];
            stream.read_exact(&mut table).await.map_err(WireError::Io)?;
            Ok::<_, FetchError>(BlockTable::checked(wanted.size, &table, wanted.digest)?)
        };
        let table = timeout(idle, opened).await.unwrap_or(Err(FetchError::Idle(idle)))?;
        Ok(Self { stream, table, next: from_block, idle })
    }

    /// Returns the next verified block, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, FetchError> {
        if self.next >= block_count(self.table.size()) {
            return Ok(None);
        }
        let mut block = vec![0; block_len(self.table.size(), self.next)];
        let read = timeout(self.idle, self.stream.read_exact(&mut block)).await;
        read.map_err(|_| FetchError::Idle(self.idle))?.map_err(WireError::Io)?;
        self.table.verify(self.next, &block)?;
        self.next += 1;
        Ok(Some(block))
    }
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
