//! The records in a stack's file of patches. Each starts at a page boundary and is padded to the next, so an append
//! never rewrites a sector of an earlier record.

use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::damaged;
use crate::digest::{BlockTable, Checksum, Digest};
use crate::disk::ReadAt;
use crate::patch::PAGE_BYTES;
use crate::record;

/// The kind of the records in a file of patches.
pub const STACK_KIND: record::Kind = record::Kind { tag: *b"CSTK", version: 1 };

/// Returns the offset of a page, in bytes.
pub(super) fn offset_of(page: u32) -> u64 {
    u64::from(page) * PAGE_BYTES as u64
}

/// Returns the number of pages that `bytes` bytes take.
pub(super) fn pages_in(bytes: u64) -> io::Result<u32> {
    u32::try_from(bytes.div_ceil(PAGE_BYTES as u64)).map_err(|_| damaged(format!("{bytes} bytes are too many")))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Record {
    /// The first record, which describes the base.
    Base(BlockTable),
    Patch(PatchRecord),
}

/// The difference between a version and its parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PatchRecord {
    /// The page at which the parent's record starts.
    pub(super) parent: u32,
    /// The parent's digest.
    pub(super) applies_to: Digest,
    /// The version's size, in bytes.
    pub(super) size: u64,
    /// The changed pages, in ascending order. They include all by which the version has grown. Those that are no holes
    /// precede the record, in the same order.
    pub(super) runs: Vec<PageRun>,
    /// The changed entries of the block table, by index.
    pub(super) checksums: Vec<(u32, Checksum)>,
}

/// Consecutive pages of a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PageRun {
    pub(super) pages: Range<u32>,
    pub(super) is_hole: bool,
}

impl Record {
    /// Returns the record's bytes, with their padding.
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut bytes = record::encode(STACK_KIND, self).map_err(io::Error::other)?;
        bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES), 0);
        Ok(bytes)
    }

    /// Reads the record that starts at `page`. Fails with `InvalidData` or `UnexpectedEof` if it is damaged.
    pub(super) fn read(patches: &dyn ReadAt, page: u32) -> io::Result<Self> {
        let invalid = |error| damaged(format!("the record at page {page} of its patches is damaged: {error}"));
        let mut bytes = vec![0; PAGE_BYTES];
        patches.read_exact_at(&mut bytes, offset_of(page))?;
        let header = bytes.first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
        let length = record::HEADER_BYTES + record::body_len(STACK_KIND, header).map_err(invalid)?;
        if length > PAGE_BYTES {
            bytes.resize(length, 0);
            patches.read_exact_at(&mut bytes, offset_of(page))?;
        }
        Ok(record::decode(STACK_KIND, &bytes).map_err(invalid)?.0)
    }
}

impl PatchRecord {
    /// Reads the record at `page`, which is not the first. Its parent precedes it, so every walk to the base ends.
    pub(super) fn read(patches: &dyn ReadAt, page: u32) -> io::Result<Self> {
        match Record::read(patches, page)? {
            Record::Patch(record) if record.parent < page => Ok(record),
            _ => Err(damaged(format!("the record at page {page} of its patches has no earlier parent"))),
        }
    }
}
