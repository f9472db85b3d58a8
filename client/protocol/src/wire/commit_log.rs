//! The frames of a [commit log](cairn_store::commit_log). They belong to level 5.
//!
//! ```text
//! agent ──Introduction, OpenLog──► writer ──KeepLog──► each other keeper
//!       ──Append, patch file─────►        ──Append, patch file──►          one at a time
//! ```
//!
//! Each request gets a [`LogReply`]. A log has its own connections, and is sealed when one of them ends.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::time::Duration;

use bincode::Options;
use cairn_store::commit_log::{LogBase, RECORD_BYTES_MAX};
use cairn_store::id::{CommitLogId, SegmentId};
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{Frame, WireError, encode_as, options};
use crate::api::Error;

/// Time without a record after which the writer closes a log.
pub const LOG_IDLE: Duration = Duration::from_secs(10);

/// An agent's request for a log whose records follow the newest version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenLog {
    /// The segment's name.
    pub name: Name,
    /// The agent's epoch.
    pub epoch: Epoch,
    /// The version that the agent has just saved.
    pub head: Version,
    /// The number of keepers besides the agent's node.
    pub others: RangeInclusive<u8>,
}

/// The writer's request to create an empty log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepLog {
    /// The log.
    pub log: CommitLogId,
    /// Its segment.
    pub segment: SegmentId,
    /// The version that the records follow.
    pub base: LogBase,
}

/// The next record. Its [patch file](cairn_store::disk::read_patch_file) follows the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The length of the patch file, in bytes.
    pub length: u64,
    /// Its CRC32C.
    pub checksum: u32,
}

/// The confirmation that a request is durable, with a recent version of the log. An error ends the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReply(pub Result<Version, Error>);

frames!(OpenLog = 41, KeepLog = 42, Append = 43, LogReply = 44);

/// An [`Append`] and its patch file, as they are sent.
#[derive(Debug)]
pub struct LogRecord {
    message: Vec<u8>,
    /// The offset of the patch file.
    start: usize,
}

impl LogRecord {
    /// Encodes the record with this patch file.
    pub fn new(patch_file: &[u8]) -> Result<Self, WireError> {
        let mut record =
            Self::begin(Append { length: patch_file.len() as u64, checksum: crc32c::crc32c(patch_file) })?;
        record.message.extend_from_slice(patch_file);
        Ok(record)
    }

    fn begin(append: Append) -> Result<Self, WireError> {
        let Append { length, .. } = append;
        let too_long =
            || WireError::Body(format!("a record of {length} bytes exceeds the limit of {RECORD_BYTES_MAX}"));
        let length = usize::try_from(length).ok().filter(|_| length <= RECORD_BYTES_MAX).ok_or_else(too_long)?;
        let body = options().serialize(&append).map_err(|error| WireError::Body(error.to_string()))?;
        let mut message = encode_as(Append::NUMBER, &body)?;
        message.reserve_exact(length);
        Ok(Self { start: message.len(), message })
    }

    /// Receives and verifies the patch file that follows `append`.
    pub async fn receive(stream: &mut (impl AsyncRead + Unpin), append: Append) -> Result<Self, WireError> {
        let mut record = Self::begin(append)?;
        let mut rest = stream.take(append.length);
        while rest.limit() > 0 {
            if rest.read_buf(&mut record.message).await? == 0 {
                return Err(WireError::Io(ErrorKind::UnexpectedEof.into()));
            }
        }
        if crc32c::crc32c(record.patch_file()) == append.checksum { Ok(record) } else { Err(WireError::Checksum) }
    }

    /// Sends the record, and waits for the reply.
    pub async fn exchange(&self, stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> Result<LogReply, WireError> {
        stream.write_all(&self.message).await?;
        stream.flush().await?;
        super::receive(stream).await
    }

    /// Returns the patch file.
    pub fn patch_file(&self) -> &[u8] {
        self.message.get(self.start..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn oversized_torn_or_changed_record_is_refused() {
        let receive = async |length, mut bytes: &[u8]| {
            LogRecord::receive(&mut bytes, Append { length, checksum: crc32c::crc32c(b"abc") }).await
        };
        assert_eq!(receive(3, b"abcd").await.unwrap().message, LogRecord::new(b"abc").unwrap().message);
        assert_matches!(receive(3, b"abd").await, Err(WireError::Checksum));
        assert_matches!(receive(4, b"abc").await, Err(WireError::Io(_)));
        assert_matches!(receive(RECORD_BYTES_MAX + 1, b"abc").await, Err(WireError::Body(_)));
    }
}
