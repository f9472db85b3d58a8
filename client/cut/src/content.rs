//! One regular file in the mirror.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use cairn_client_files::tree::Attributes;
use cairn_client_files::tree::extent::{self, Extent};
use cairn_client_files::tree::image::PAGE;
use rangemap::RangeSet;

use super::handles::Use;
use super::pages::{Copying, Pages};
use super::reader::{Reader, Unread};
use super::stamp::FileStamp;
use super::store::{CHUNK_BYTES, Store};
use super::times::Times;
use crate::fold::LogPosition;

/// Number of bytes that a pause copies of one file in about a hundredth of a second.
const FEW_BYTES: u64 = 8 << 20;

/// The mirrored content of an inode.
#[derive(Debug)]
pub(super) struct Content {
    /// The file's stamp just before it was read. `None` while a read is incomplete.
    pub(super) stamp: Option<FileStamp>,
    /// The stamp with which the file had these pages at the end of the last run, until it is first read.
    pub(super) stored_stamp: Option<FileStamp>,
    /// Whether any later write changes the stamp.
    pub(super) is_settled: bool,
    /// Whether the file was once found to have changed without a new stamp. It is then always read.
    pub(super) hides_changes: bool,
    pub(super) used: Use,
    pub(super) is_database: bool,
    /// Whether the file is a journal or a log that each version may have to read, so that no page stays absent.
    pub(super) is_kept: bool,
    pub(super) attributes: Arc<Attributes>,
    pub(super) extents: Vec<Extent>,
    pub(super) pages: Pages,
    /// The hash of `pages`.
    pub(super) hash: u128,
    pub(super) read_at: Instant,
    /// The time at which no part was left out.
    pub(super) read_whole_at: Instant,
    /// The position of a database's log, or of the log itself, before the last complete read.
    pub(super) log: Option<Box<LogPosition>>,
    /// The number of bytes that the last read has found changed.
    changed: u64,
    /// The number of the last scan that found the file.
    pub(super) scan: u64,
}

impl Content {
    pub(super) fn new(attributes: Arc<Attributes>) -> Self {
        Self {
            stamp: None,
            stored_stamp: None,
            is_settled: false,
            hides_changes: false,
            used: Use::CLOSED,
            is_database: false,
            is_kept: false,
            attributes,
            extents: Vec::new(),
            pages: Pages::default(),
            hash: 0,
            read_at: Instant::now(),
            read_whole_at: Instant::now(),
            log: None,
            changed: 0,
            scan: 0,
        }
    }

    /// Returns whether the mirror certainly has the content of a file with this stamp.
    pub(super) fn is_current(&self, stamp: FileStamp) -> bool {
        self.stamp == Some(stamp) && self.is_settled && !self.hides_changes
    }

    /// Returns whether the file can change at any time without a new stamp.
    pub(super) fn may_hide_changes(&self) -> bool {
        self.used.may_be_mapped || self.used.times.hide_changes(self.is_database)
    }

    /// Makes the next scan read the whole file, unless no process could have had it mapped at the last read.
    pub(super) fn distrust(&mut self) {
        if self.used.times != Times::Exact {
            self.is_settled = false;
            self.log = None;
        }
    }

    /// Returns whether the file has changed, and probably in few pages.
    pub(super) fn has_few_changes(&self, now: FileStamp) -> bool {
        self.changed <= FEW_BYTES && self.stamp.is_some_and(|was| was != now && now.size <= was.size + FEW_BYTES)
    }

    pub(super) fn set_kept(&mut self, is_kept: bool) {
        self.is_kept = is_kept;
        if is_kept && self.pages.absent_bytes() > 0 {
            self.forget_stamp();
        }
    }

    /// Makes the next scan read the whole file.
    pub(super) fn forget_stamp(&mut self) {
        (self.stamp, self.stored_stamp, self.log) = (None, None, None);
    }

    /// Reads the file, whose stamp was taken just now, and returns the number of bytes in the pages that differ.
    /// `written` has all bytes that were overwritten since the last read, if they are known.
    pub(super) fn read(
        &mut self,
        (store, copying): (&mut Store, Copying),
        file: &File,
        (stamp, mut written): (FileStamp, Option<RangeSet<u64>>),
        reader: &mut Reader,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<u64, Unread> {
        self.stamp = None;
        // Nothing can have changed a file that has no writer without a new stamp.
        if self.stored_stamp.take() == Some(stamp) && self.used == Use::CLOSED && copying != Copying::All {
            written = Some(RangeSet::new());
        }
        let extents = extent::of(file, stamp.size);
        if let Some(written) = &mut written {
            // The end of the file, or a hole, may have moved.
            let (old, new): (RangeSet<u64>, RangeSet<u64>) =
                (data_in(&self.extents).collect(), data_in(&extents).collect());
            written.extend(
                old.iter().flat_map(|bytes| new.gaps(bytes)).chain(new.iter().flat_map(|bytes| old.gaps(bytes))),
            );
        }
        self.pages.arrange(store, &chunks_of(&extents).map_err(Unread::Source)?);
        self.extents = extents;
        let chunks = self.pages.chunks().iter_mut();
        let spans = chunks.filter_map(|chunk| chunk.span(stamp.size, written.as_ref()).map(|span| (chunk, span)));
        self.changed = reader.read(store, (file, stamp.size), spans.collect(), copying, must_stop)?;
        self.hash = self.pages.hash();
        self.stamp = Some(stamp);
        self.read_at = Instant::now();
        if written.is_none() {
            self.read_whole_at = self.read_at;
        }
        Ok(self.changed)
    }

    /// Makes the pages within `bytes` absent, unless the file is kept.
    pub(super) fn release(&mut self, store: &mut Store, bytes: Range<u64>) {
        let end = if self.stamp.is_some_and(|stamp| bytes.end >= stamp.size) { u64::MAX } else { bytes.end };
        if !self.is_kept {
            self.pages.release(store, bytes.start..end);
        }
    }

    /// Returns the size of the file, in bytes.
    pub(super) fn size(&self) -> u64 {
        self.stamp.map_or(0, |stamp| stamp.size)
    }

    /// Returns the number of bytes outside holes.
    pub(super) fn data_bytes(&self) -> u64 {
        bytes_of(&self.extents)
    }
}

/// Returns the bytes of a file that are not holes.
pub(super) fn data_in(extents: &[Extent]) -> impl Iterator<Item = Range<u64>> {
    extents.iter().filter(|extent| extent.length > 0).map(|extent| extent.offset..extent.offset + extent.length)
}

/// Returns the numbers of the pages that are not holes.
pub(super) fn pages_in(extents: &[Extent]) -> RangeSet<u64> {
    data_in(extents).map(|bytes| bytes.start / PAGE..bytes.end.div_ceil(PAGE)).collect()
}

fn bytes_of(extents: &[Extent]) -> u64 {
    extents.iter().map(|extent| extent.length).sum()
}

/// Returns the numbers of the chunks that contain data, in order.
fn chunks_of(extents: &[Extent]) -> io::Result<Vec<u32>> {
    let number = |offset: u64| u32::try_from(offset / CHUNK_BYTES as u64).map_err(|_| io::ErrorKind::FileTooLarge);
    let mut chunks = Vec::new();
    for Extent { offset, length } in extents.iter().filter(|extent| extent.length > 0) {
        chunks.extend(number(*offset)?..=number(offset + length - 1)?);
    }
    chunks.dedup();
    Ok(chunks)
}
