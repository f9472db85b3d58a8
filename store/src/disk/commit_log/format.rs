//! The format of a record in a commit log.

use std::io;
use std::io::Write;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::commit_log::LogBase;
use crate::disk::AlignedBuffer;
use crate::id::{ClusterId, CommitLogId, SegmentId};
use crate::patch::PAGE_BYTES;
use crate::record;

/// The kind of a record's header.
pub const LOG_RECORD_KIND: record::Kind = record::Kind { tag: *b"CLOG", version: 1 };

/// The description of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHeader {
    /// The log.
    pub log: CommitLogId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its segment.
    pub segment: SegmentId,
    /// The number of the record.
    pub position: u64,
    /// The keeper's base at the time of the append.
    pub base: LogBase,
}

impl LogHeader {
    /// Returns the pages of the record with this patch file.
    pub fn encode(&self, patch_file: &[u8]) -> io::Result<AlignedBuffer> {
        let fields = (self, patch_file.len(), crc32c::crc32c(patch_file));
        let header = record::encode(LOG_RECORD_KIND, &fields).map_err(io::Error::other)?;
        let mut pages = AlignedBuffer::new((header.len() + patch_file.len()).next_multiple_of(PAGE_BYTES));
        let mut rest = &mut *pages;
        rest.write_all(&header)?;
        rest.write_all(patch_file)?;
        Ok(pages)
    }
}

/// Decodes the header at the start of a page. Also returns the place and the checksum of its patch file.
pub(super) fn decode_header(log: CommitLogId, bytes: &[u8]) -> Option<(LogHeader, Range<usize>, u32)> {
    let page = bytes.get(..PAGE_BYTES).filter(|page| page.starts_with(&LOG_RECORD_KIND.tag))?;
    let ((header, length, checksum), rest) = record::decode::<(LogHeader, usize, u32)>(LOG_RECORD_KIND, page).ok()?;
    let start = PAGE_BYTES - rest.len();
    (header.log == log).then_some((header, start..start.checked_add(length)?, checksum))
}

/// Returns the intact records of `log` in a part, each with its patch file. The search continues after damage, so that
/// a rotten record does not pass for the end of the log.
pub fn log_records(log: CommitLogId, mut part: &[u8]) -> Vec<(LogHeader, &[u8])> {
    let mut records = Vec::new();
    while !part.is_empty() {
        let mut length = PAGE_BYTES;
        if let Some((header, place, checksum)) = decode_header(log, part)
            && let Some(patch_file) = part.get(place.clone()).filter(|bytes| crc32c::crc32c(bytes) == checksum)
        {
            records.push((header, patch_file));
            length = place.end.next_multiple_of(PAGE_BYTES);
        }
        part = part.get(length..).unwrap_or_default();
    }
    records
}
