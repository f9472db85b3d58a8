//! Fetches the changes in a copy since a version that the client has. The caller must verify the patched result.

use std::io::{self, Write};
use std::ops::Range;
use std::time::Duration;

use cairn_client_files::parts;
use cairn_client_files::tree::image::{Index, PAGE};
use cairn_client_protocol::wire::patches::{Changes, EDITS_SENT_MAX, PatchPull};
use cairn_client_protocol::wire::ranges::Ask;
use cairn_client_protocol::wire::{self, PullAnswer, WireError};
use cairn_store::digest::{BlockTable, table_len};
use cairn_store::patch::Patch;
use cairn_store::plan::patch::changed_blocks;
use rangemap::RangeSet;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::{FetchError, Wanted, check};
use crate::connection::dial::{Connect, Stream, dial};

/// A pull of changes that is in progress.
pub(crate) struct ChangeFetch {
    stream: Box<dyn Stream>,
    idle: Duration,
}

impl ChangeFetch {
    /// Requests the patch from the version with the table `have` to a copy at `address`. `idle` is the time-out of each
    /// step.
    pub(crate) async fn open(
        connect: &dyn Connect,
        address: &str,
        wanted: Wanted,
        have: &BlockTable,
        idle: Duration,
    ) -> Result<(Self, Patch), FetchError> {
        let (mut stream, Wanted { request, copy, size, digest }) = (dial(connect, address, idle).await?, wanted);
        let described = async {
            wire::send(&mut stream, &PatchPull { request, copy, since: have.digest() }).await?;
            let PullAnswer(answer) = wire::receive(&mut stream).await?;
            check(&answer?, &wanted)?;
            let holes = match wire::receive(&mut stream).await? {
                Changes::Known(patch) if patch.size() == size => return Ok(patch),
                Changes::Known(patch) => return Err(FetchError::Other(patch.size(), digest)),
                Changes::Unknown(holes) => holes.checked(size)?,
            };
            let mut table = vec![0; usize::try_from(table_len(size)).unwrap_or(0)];
            stream.read_exact(&mut table).await.map_err(WireError::Io)?;
            Ok(changed_blocks(have, &BlockTable::checked(size, &table, digest)?, holes.ranges(), EDITS_SENT_MAX))
        };
        let patch = timeout(idle, described).await.unwrap_or(Err(FetchError::Idle(idle)))?;
        Ok((Self { stream, idle }, patch))
    }

    /// Passes the bytes of `ranges` to `take`, in parts and with their offsets. The ranges must ascend, and follow those
    /// of earlier calls.
    pub(crate) async fn read<E: From<FetchError>>(
        &mut self,
        ranges: impl IntoIterator<Item = Range<u64>>,
        mut take: impl FnMut(&[u8], u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut buffer, idle) = (Vec::new(), self.idle);
        for ranges in Vec::from_iter(ranges).chunks(EDITS_SENT_MAX) {
            self.ask(&Ask::Bytes(ranges.to_vec())).await?;
            for bytes in ranges.iter().cloned().flat_map(parts) {
                buffer.resize((bytes.end - bytes.start) as usize, 0);
                let read = timeout(idle, self.stream.read_exact(&mut buffer)).await;
                read.map_err(|_| FetchError::Idle(idle))?.map_err(|error| FetchError::Wire(error.into()))?;
                take(&buffer, bytes.start)?;
            }
        }
        Ok(())
    }

    /// Returns the index of an image of `size` bytes, which differs in the `changed` bytes from one that starts with
    /// `old`. This must be the first read.
    pub(crate) async fn index(
        &mut self,
        old: &[u8],
        mut changed: RangeSet<u64>,
        size: u64,
    ) -> Result<Index, FetchError> {
        let invalid = |error: io::Error| WireError::Body(format!("the image is invalid: {error}"));
        let (mut bytes, mut part) = (old.to_vec(), 0..PAGE.min(size));
        changed.insert(old.len() as u64..u64::MAX);
        bytes.resize(old.len().max(PAGE as usize), 0);
        // The first page has the length of the index.
        while !part.is_empty() {
            let ranges = changed.overlapping(&part).map(|bytes| bytes.start.max(part.start)..bytes.end.min(part.end));
            let write = |new: &[u8], offset: u64| {
                bytes.get_mut(offset as usize..).unwrap_or_default().write_all(new).map_err(WireError::Io)?;
                Ok::<_, FetchError>(())
            };
            self.read(ranges, write).await?;
            bytes.resize(Index::length(&bytes, size).map_err(invalid)?, 0);
            part = part.end..bytes.len() as u64;
        }
        Ok(Index::parse(bytes, size).map_err(invalid)?)
    }

    /// Ends the transfer.
    pub(crate) async fn end(mut self) {
        // All bytes are here, even if the node does not get this.
        let _ = self.ask(&Ask::End).await;
    }

    async fn ask(&mut self, ask: &Ask) -> Result<(), FetchError> {
        Ok(timeout(self.idle, wire::send(&mut self.stream, ask)).await.map_err(|_| FetchError::Idle(self.idle))??)
    }
}
