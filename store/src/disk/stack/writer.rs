//! Appending a patch to a stack.
//!
//! The writer works block by block. It reads the parent's bytes around each edit and verifies them, because a flipped
//! bit would otherwise become part of a valid version. It then applies the edits, computes the block's new checksum
//! and appends the changed pages.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use super::content::{PREHISTORY_PATCHES, PatchedCopy, unreadable};
use super::layout::BLOCK_PAGES;
use super::record::{PageRun, PatchRecord, Record, pages_in};
use super::registry::WritePermit;
use super::scratch::Scratch;
use super::{Position, damaged};
use crate::crash_point;
use crate::digest::{
    BLOCK_BYTES, Checksum, Digest, Mismatch, UNIT_BYTES, UNITS, Units, block_count, block_len, hash_block,
};
use crate::disk::holes::is_zero;
use crate::disk::layout::{Disk, at};
use crate::disk::{Appender, ReadAt};
use crate::patch::{Edit, PAGE_BYTES, Patch};
use crate::plan::patch::needs_compaction;

/// A batch of requests for old bytes ends after the block in which it reaches this number of units (16 MiB).
const PREFETCH_UNITS: usize = 1024;

/// A patch that is being appended. Dropping it leaves only unused space.
pub struct PatchWriter {
    permit: WritePermit,
    parent: PatchedCopy,
    patch: Patch,
    file: PatchFile,
    /// The stored checksums of the base's units.
    base_units: Option<Box<dyn ReadAt>>,
    /// The next block that the patch changes.
    next: Option<u64>,
    /// The first block whose old bytes have not been requested from the disk.
    prefetched_until: u64,
    /// Data that has arrived for the next block.
    data: Vec<u8>,
    runs: Vec<PageRun>,
    checksums: Vec<(u32, Checksum)>,
}

/// A patched version that can be read, but is not yet durable and has no `.toc`.
pub struct Unpublished {
    pub(super) permit: WritePermit,
    pub(super) file: PatchFile,
    pub(super) content: PatchedCopy,
}

/// The end of a file of patches.
pub(super) struct PatchFile {
    path: PathBuf,
    file: Box<dyn Appender>,
    /// The file's length with the `buffered` bytes, which is a whole number of pages.
    pub(super) length: u64,
    buffered: Vec<u8>,
}

impl Disk {
    /// Starts to append `patch` to the stack of `parent`.
    pub(super) fn writer(&self, permit: WritePermit, parent: PatchedCopy, patch: Patch) -> io::Result<PatchWriter> {
        let path = self.patches(permit.stack);
        let file = self.files.extend(&path).map_err(at(&path))?;
        let found = self.files.size(&path).map_err(at(&path))?;
        // An interrupted append may have left a part of a page.
        let length = found.next_multiple_of(PAGE_BYTES as u64);
        let buffered = vec![0; usize::try_from(length - found).unwrap_or(0)];
        let file = PatchFile { path, file, length, buffered };
        let base_units = self.open_units(permit.stack, parent.base.size());
        Ok(PatchWriter { base_units, ..Unpublished { permit, file, content: parent }.patch(patch) })
    }
}

impl PatchWriter {
    /// Returns the patch.
    pub fn patch(&self) -> &Patch {
        &self.patch
    }

    /// Adds the next bytes of the patch's data.
    ///
    /// # Errors
    /// `InvalidData` if the parent is damaged, `InvalidInput` if the data is too long, or a failed write.
    pub fn append(&mut self, mut data: &[u8]) -> io::Result<()> {
        while let Some(index) = self.next {
            if index >= self.prefetched_until {
                self.prefetched_until = self.prefetch_from(index);
            }
            let edits = self.patch.within(self.bytes_of(index)).filter(|edit| !edit.is_hole);
            let needed = usize::try_from(edits.map(|edit| edit.length()).sum::<u64>()).unwrap_or(usize::MAX);
            let taken = (needed - self.data.len()).min(data.len());
            self.data.extend_from_slice(data.split_off(..taken).unwrap_or_default());
            if self.data.len() < needed {
                return Ok(());
            }
            let rewritten = self.rewrite(index);
            // The pages of a patch that is abandoned take space too.
            self.permit.is_due = is_due(&self.permit, &self.file, &self.parent);
            rewritten?;
            self.data.clear();
            self.next = self.changed_from(index + 1);
        }
        if data.is_empty() {
            Ok(())
        } else {
            Err(io::Error::new(ErrorKind::InvalidInput, "the patch's data is too long"))
        }
    }

    /// Appends the record. Fails like [`PatchWriter::append`], and with `InvalidInput` if the data is too short.
    pub fn finish(mut self) -> io::Result<Unpublished> {
        self.append(&[])?;
        if self.next.is_some() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "the patch's data is too short"));
        }
        let Self { mut permit, parent, patch, mut file, runs, checksums, .. } = self;
        let applies_to = parent.table().digest();
        let record = PatchRecord { parent: parent.layout.record, applies_to, size: patch.size(), runs, checksums };
        let mut layout = parent.layout.child(pages_in(file.length)?, &record)?;
        if layout.depth > 2 * PREHISTORY_PATCHES {
            layout.prehistory = None;
        }
        let content = PatchedCopy { layout: Arc::new(layout), ..parent };
        let record = Record::Patch(record).encode()?;
        file.buffer(&record);
        permit.is_due = is_due(&permit, &file, &content);
        file.flush()?;
        crash_point!("patch.written");
        Ok(Unpublished { permit, file, content })
    }

    /// Returns the bytes of a block of the new version.
    fn bytes_of(&self, index: u64) -> Range<u64> {
        let start = index * BLOCK_BYTES as u64;
        start..start + block_len(self.patch.size(), index) as u64
    }

    /// Returns the first block from `from` on that gets a new checksum.
    fn changed_from(&self, from: u64) -> Option<u64> {
        let (old, new, block) = (self.parent.size(), self.patch.size(), BLOCK_BYTES as u64);
        let edited = self.patch.within(from * block..new).next().map(|edit| edit.bytes.start / block);
        // The only block of a version is hashed differently from the first of several.
        let first_resized = if block_count(old.min(new)) == 1 { 0 } else { old.min(new) / block };
        let resized = Some(first_resized.max(from)).filter(|index| old != new && *index < block_count(new));
        edited.into_iter().chain(resized).min()
    }

    /// Requests a batch of kept units, starting at the block `first`. Scattered units would otherwise be read from the
    /// disk one after another. Returns the block after the batch, or `u64::MAX` if no changed block is left.
    fn prefetch_from(&self, first: u64) -> u64 {
        let mut count = 0;
        for index in std::iter::successors(Some(first), |index| self.changed_from(index + 1)) {
            if count >= PREFETCH_UNITS {
                return index;
            }
            let changed = self.changed_units(index, &self.changed_pages(&self.bytes_of(index)));
            let kept = self.kept_units(index, &changed);
            kept.iter().for_each(|unit| self.parent.prefetch(bytes_of_unit(index, *unit, self.parent.size())));
            count += kept.len().max(1);
        }
        u64::MAX
    }

    /// Applies the edits of one block, records its checksum and appends its changed pages.
    fn rewrite(&mut self, index: u64) -> io::Result<()> {
        let bytes = self.bytes_of(index);
        let pages = self.changed_pages(&bytes);
        let mut scratch = Scratch::take();
        let block = scratch.bytes();
        let has_units = |size| block_len(size, index) > UNIT_BYTES;
        let checksum = match has_units(self.parent.size()) && has_units(self.patch.size()) {
            true => self.rewrite_units(index, &pages, block),
            false => self.rewrite_whole(index, block),
        };
        let checksum = checksum.map_err(unreadable).inspect_err(|error| {
            if error.kind() == ErrorKind::InvalidData {
                self.permit.report_damage(index);
            }
        })?;
        let index = u32::try_from(index).map_err(io::Error::other)?;
        self.checksums.push((index, checksum));
        for ((page, bytes), change) in (index * BLOCK_PAGES..).zip(block.chunks(PAGE_BYTES)).zip(pages) {
            let is_hole = match change {
                PageChange::None => continue,
                PageChange::Zeroed => is_zero(bytes),
                PageChange::Written => false,
            };
            match self.runs.last_mut() {
                Some(last) if last.pages.end == page && last.is_hole == is_hole => last.pages.end += 1,
                _ => self.runs.push(PageRun { pages: page..page + 1, is_hole }),
            }
            if !is_hole {
                self.file.push(bytes)?;
            }
        }
        Ok(())
    }

    /// Returns the change of each page in the block with these bytes.
    fn changed_pages(&self, block: &Range<u64>) -> Vec<PageChange> {
        let page = |offset: u64| usize::try_from((offset - block.start) / PAGE_BYTES as u64).unwrap_or(usize::MAX);
        let grown = Some(Edit::hole(self.parent.size().max(block.start)..block.end));
        let mut pages = vec![PageChange::None; BLOCK_PAGES as usize];
        for Edit { bytes, is_hole } in
            self.patch.within(block.clone()).chain(grown.filter(|edit| !edit.bytes.is_empty()))
        {
            for change in pages.get_mut(page(bytes.start)..=page(bytes.end - 1)).unwrap_or_default() {
                *change = (*change).max(if is_hole { PageChange::Zeroed } else { PageChange::Written });
            }
        }
        pages
    }

    /// Returns whether the edits replace all of `bytes`, so that the parent's are not needed.
    fn replaces(&self, bytes: Range<u64>) -> bool {
        self.patch.within(bytes.clone()).map(|edit| edit.length()).sum::<u64>() == bytes.end - bytes.start
    }

    /// Returns the units of a block that get a new checksum.
    fn changed_units(&self, index: u64, pages: &[PageChange]) -> Vec<usize> {
        let (before, after) = (block_len(self.parent.size(), index), block_len(self.patch.size(), index));
        let shortened = (1..before).contains(&after).then(|| (after - 1) / UNIT_BYTES);
        let is_changed = |(unit, pages): &(usize, &[PageChange])| {
            shortened == Some(*unit) || pages.iter().any(|change| *change != PageChange::None)
        };
        pages.chunks(pages.len() / UNITS).enumerate().filter(is_changed).map(|(unit, _)| unit).collect()
    }

    /// Returns those of the `changed` units in which some of the parent's bytes stay.
    fn kept_units(&self, index: u64, changed: &[usize]) -> Vec<usize> {
        let is_kept = |unit: &usize| {
            let shared = bytes_of_unit(index, *unit, self.parent.size().min(self.patch.size()));
            !shared.is_empty() && !self.replaces(shared)
        };
        changed.iter().copied().filter(is_kept).collect()
    }

    /// Rewrites a block that has at most one unit before or after the patch.
    fn rewrite_whole(&self, index: u64, block: &mut [u8]) -> io::Result<Checksum> {
        let (bytes, size) = (self.bytes_of(index), self.patch.size());
        let old = if self.replaces(bytes.clone()) { 0 } else { block_len(self.parent.size(), index) };
        if let Some(old) = block.get_mut(..old).filter(|old| !old.is_empty()) {
            self.parent.read_exact_at(old, bytes.start)?;
            self.parent.table().verify(index, old).map_err(damaged)?;
        }
        let block = self.apply_edits(index, block)?;
        Ok(hash_block(index, block, block_count(size) == 1))
    }

    /// Rewrites any other block. If the checksums of its units are known, reads only the kept ones, and hashes only
    /// the changed ones.
    fn rewrite_units(&mut self, index: u64, pages: &[PageChange], block: &mut [u8]) -> io::Result<Checksum> {
        let (before, after) = (block_len(self.parent.size(), index), block_len(self.patch.size(), index));
        let changed = self.changed_units(index, pages);
        let kept = self.kept_units(index, &changed);
        let old = match self.replaces(self.bytes_of(index)) {
            true => None,
            false => Some(self.read_units(index, &kept, block.get_mut(..before).unwrap_or_default())?),
        };
        let block = self.apply_edits(index, block)?;
        let units = match old {
            Some(mut units) => {
                units.resize(after);
                let new = block.chunks(UNIT_BYTES).enumerate().filter(|(unit, _)| changed.contains(unit));
                new.for_each(|(unit, bytes)| units.update(unit, bytes));
                units
            }
            None => Box::new(Units::of(index, block)),
        };
        let checksum = units.checksum_in(self.patch.size());
        self.permit.units.insert(index, units);
        Ok(checksum)
    }

    /// Reads and verifies at least the `wanted` units of a block of the parent. Returns the checksums of all its units.
    fn read_units(&mut self, index: u64, wanted: &[usize], block: &mut [u8]) -> io::Result<Box<Units>> {
        let start = index * BLOCK_BYTES as u64;
        let expected = usize::try_from(index).ok().and_then(|index| self.parent.table().checksums().get(index));
        let is_current = |units: &Units| Some(&units.checksum_in(self.parent.size())) == expected;
        let stored =
            || self.parent.units_from(self.base_units.as_deref()?, index).ok().filter(is_current).map(Box::new);
        let Some(units) = self.permit.units.remove(&index).filter(|units| is_current(units)).or_else(stored) else {
            self.parent.read_exact_at(block, start)?;
            return Some(Units::of(index, block))
                .filter(is_current)
                .map(Box::new)
                .ok_or_else(|| damaged(Mismatch::Block(index)));
        };
        for (unit, bytes) in block.chunks_mut(UNIT_BYTES).enumerate().filter(|(unit, _)| wanted.contains(unit)) {
            self.parent.read_exact_at(bytes, start + (unit * UNIT_BYTES) as u64)?;
            if !units.matches(unit, bytes) {
                return Err(damaged(Mismatch::Block(index)));
            }
        }
        Ok(units)
    }

    /// Turns a buffer with the parent's block into the new block, and returns that. The rest of its last page is zeroed.
    fn apply_edits<'a>(&self, index: u64, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let (before, after) = (block_len(self.parent.size(), index), block_len(self.patch.size(), index));
        buffer.get_mut(before.min(after)..after.next_multiple_of(PAGE_BYTES)).unwrap_or_default().fill(0);
        let block = buffer.get_mut(..after).unwrap_or_default();
        self.patch
            .apply(self.bytes_of(index).start, block, &mut self.data.as_slice())
            .ok_or(ErrorKind::InvalidInput)?;
        Ok(block)
    }
}

/// Returns the bytes of a block's unit in a version of `size` bytes. The range is empty if the version ends earlier.
fn bytes_of_unit(index: u64, unit: usize, size: u64) -> Range<u64> {
    let start = index * BLOCK_BYTES as u64 + (unit * UNIT_BYTES) as u64;
    start..size.min(start + UNIT_BYTES as u64)
}

/// Returns whether the stack with this file of patches and this newest version needs a new base.
fn is_due(permit: &WritePermit, file: &PatchFile, newest: &PatchedCopy) -> bool {
    needs_compaction(file.length, newest.layout.depth, newest.base.size(), newest.size())
        && file.length + newest.base.size() > permit.grace()
}

/// The effect of a patch on one page. A later variant outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PageChange {
    None,
    /// At least a part of the page is in a hole.
    Zeroed,
    Written,
}

impl PatchFile {
    /// Appends whole pages.
    fn push(&mut self, pages: &[u8]) -> io::Result<()> {
        self.buffer(pages);
        if self.buffered.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    fn buffer(&mut self, pages: &[u8]) {
        self.buffered.extend_from_slice(pages);
        self.length += pages.len() as u64;
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.append(&[self.buffered.drain(..).as_slice()]).map_err(at(&self.path))?;
        crash_point!("patch.append");
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync().map_err(at(&self.path))?;
        crash_point!("patch.synced");
        Ok(())
    }
}

impl Unpublished {
    /// Starts the next version as a patch of this one.
    pub fn patch(self, patch: Patch) -> PatchWriter {
        let Self { permit, file, content: parent } = self;
        let (data, runs, checksums) = Default::default();
        let mut writer = PatchWriter {
            permit,
            parent,
            patch,
            file,
            base_units: None,
            next: None,
            prefetched_until: 0,
            data,
            runs,
            checksums,
        };
        writer.next = writer.changed_from(0);
        writer
    }

    /// Returns the version's content.
    pub fn content(&self) -> &PatchedCopy {
        &self.content
    }

    /// Makes the pages and the record durable.
    pub fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }

    pub(super) fn check_digest(&self, digest: Digest) -> io::Result<()> {
        let is_same = self.content.table().digest() == digest;
        is_same.then_some(()).ok_or_else(|| damaged("the patched version does not match its digest"))
    }

    pub(super) fn position(&self) -> Position {
        Position { stack: self.permit.stack, record: self.content.layout.record }
    }
}
