//! A small copy: in memory, as an entry of the journal, and while its files are deferred.
//!
//! An entry is a record with the `.toc` and the holes, followed by the bytes, which the digest protects.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Holes, ReadAt, Toc};
use crate::digest::{BLOCK_BYTES, BlockTable};
use crate::id::CopyId;
use crate::record;

/// The kind of the record that starts an entry.
pub const JOURNAL_KIND: record::Kind = record::Kind { tag: *b"CJNL", version: 1 };
/// Maximum size of a copy in the journal, in bytes.
pub const SMALL_BYTES_MAX: u64 = BLOCK_BYTES as u64;
/// Maximum size of that record, in bytes. It fits the longest list of holes.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// A copy of at most [`SMALL_BYTES_MAX`] in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallCopy<B = Vec<u8>> {
    /// Its description.
    pub toc: Toc,
    /// The holes of the saved file.
    pub holes: Holes,
    /// Its bytes, including the zeros in the holes.
    pub bytes: B,
}

impl SmallCopy {
    /// Reads the next entry of a part. Returns `None` at its end, which may be torn.
    ///
    /// # Errors
    /// The part cannot be read.
    pub fn read(part: &mut impl Read) -> io::Result<Option<Self>> {
        let mut read = |length: usize| {
            let mut bytes = Vec::with_capacity(length);
            part.take(length as u64).read_to_end(&mut bytes).map(|found| (found == length).then_some(bytes))
        };
        let Some(header) = read(record::HEADER_BYTES)? else { return Ok(None) };
        let length = header.first_chunk().and_then(|header| record::body_len(JOURNAL_KIND, header).ok());
        let Some(length) = length.filter(|length| *length <= RECORD_BYTES_MAX) else { return Ok(None) };
        let Some(body) = read(length)? else { return Ok(None) };
        let Ok(((toc, holes), _)) = record::decode::<(Toc, Vec<Range<u64>>)>(JOURNAL_KIND, &[header, body].concat())
        else {
            return Ok(None);
        };
        let size = toc.table.size();
        let (Ok(holes), Ok(length @ ..=BLOCK_BYTES)) = (Holes::checked(size, holes), usize::try_from(size)) else {
            return Ok(None);
        };
        Ok(read(length)?.map(|bytes| Self { toc, holes, bytes }))
    }

    /// Returns whether the bytes are those that the `.toc` describes.
    pub fn is_intact(&self) -> bool {
        BlockTable::of(&self.bytes) == self.toc.table && self.toc.table.digest() == self.toc.digest
    }
}

impl<B: AsRef<[u8]>> SmallCopy<B> {
    /// Returns the record that precedes the bytes in a part.
    pub fn record(&self) -> io::Result<Vec<u8>> {
        record::encode(JOURNAL_KIND, &(&self.toc, self.holes.ranges())).map_err(io::Error::other)
    }
}

impl ReadAt for SmallCopy {
    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut rest = usize::try_from(offset).ok().and_then(|offset| self.bytes.get(offset..)).unwrap_or_default();
        rest.read_exact(buffer)
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&File> {
        None
    }

    fn holes(&self) -> Holes {
        self.holes.clone()
    }
}

/// The place of a copy's bytes in the journal.
#[derive(Clone, Debug)]
pub struct Place {
    pub(super) part: PathBuf,
    pub(super) offset: u64,
}

/// The deferred copies. The lock is held while the files of one are written.
#[derive(Debug, Default)]
pub(super) struct Deferred(Mutex<BTreeMap<CopyId, SmallCopy<Place>>>);

impl Deferred {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<CopyId, SmallCopy<Place>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn toc(&self, copy: CopyId) -> Option<Toc> {
        self.lock().get(&copy).map(|deferred| deferred.toc.clone())
    }

    /// Forgets a copy, and returns whether it was deferred.
    pub(super) fn remove(&self, copy: CopyId) -> bool {
        self.lock().remove(&copy).is_some()
    }
}

/// The copies whose files have been written, but which are durable only in the journal.
#[derive(Debug, Default)]
pub(super) struct Unsynced(Mutex<BTreeSet<CopyId>>);

impl Unsynced {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeSet<CopyId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns an id in the same directory as the other small copies of these few seconds. One fsync of that directory then
/// covers them all.
pub fn small_copy_id(CopyId(id): CopyId) -> CopyId {
    let mut bytes = id.into_bytes();
    // The id starts with the time in milliseconds, and its last byte chooses the directory.
    let period = id.as_u64_pair().0 >> (16 + 12);
    bytes[15] = period.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()[0];
    CopyId(uuid::Uuid::from_bytes(bytes))
}
