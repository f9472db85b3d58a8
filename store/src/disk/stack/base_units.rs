//! The stored checksums of a large base's units. With them, the first patch of a block reads only the units that it changes.
//!
//! `<stack>.units` has the chaining values of each block in turn, which take 0.2 % of the base. It is only a cache: a reader
//! uses the values of a block if they add up to its entry in the table, and otherwise reads the block. The file is written
//! in the background, once a writer has missed it.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use super::content::PatchedCopy;
use super::layout::Source;
use crate::digest::{BLOCK_BYTES, Checksum, UNIT_BYTES, UNITS, Units, block_count, block_len};
use crate::disk::ReadAt;
use crate::disk::layout::{Disk, at};
use crate::disk::system::NewFile;
use crate::id::StackId;

/// Size of the smallest base whose checksums are stored, in bytes. A smaller one is read in a few milliseconds.
const BASE_BYTES_MIN: u64 = 16 << 20;
/// Number of blocks that are hashed in one step.
const BLOCKS_PER_STEP: u64 = 16;

/// The file of a stack that is being written. If it is dropped, its draft stays until the stack is removed.
pub struct UnitsWriter {
    stack: StackId,
    base: Box<dyn ReadAt>,
    draft: (PathBuf, Box<dyn NewFile>),
    /// The next block to hash.
    next: u64,
}

impl Disk {
    /// Opens the checksums of a stack whose base has `size` bytes, or requests them if they are missing.
    pub(super) fn open_units(&self, stack: StackId, size: u64) -> Option<Box<dyn ReadAt>> {
        let opened = (size >= BASE_BYTES_MIN).then(|| self.open_regular(&self.units(stack)))?;
        if opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            self.registry.request_units(stack);
        }
        opened.ok()
    }

    /// Takes a stack whose checksums a writer has missed. Each is taken once. This call does not block.
    pub fn next_without_units(&self) -> Option<StackId> {
        self.registry.take_without_units()
    }

    /// Starts to store the checksums of a stack's base.
    pub fn begin_units(&self, stack: StackId) -> io::Result<UnitsWriter> {
        let (base, draft) = (self.open_regular(&self.base(stack))?, self.units_draft(stack));
        self.remove(&draft)?;
        let file = self.files.draft(&draft).map_err(at(&draft))?;
        Ok(UnitsWriter { stack, base, draft: (draft, file), next: 0 })
    }

    /// Hashes some more blocks. Returns the writer, unless the file is complete.
    pub fn continue_units(&self, mut writer: UnitsWriter) -> io::Result<Option<UnitsWriter>> {
        let (size, mut buffer) = (writer.base.size(), vec![0; BLOCK_BYTES]);
        let blocks = writer.next..block_count(size).min(writer.next + BLOCKS_PER_STEP);
        let (draft, file) = &mut writer.draft;
        for index in blocks.clone() {
            let block = buffer.get_mut(..block_len(size, index)).unwrap_or_default();
            writer.base.read_exact_at(block, index * BLOCK_BYTES as u64)?;
            file.append(Units::of(index, block).encode()).map_err(at(draft))?;
        }
        if blocks.end < block_count(size) {
            return Ok(Some(UnitsWriter { next: blocks.end, ..writer }));
        }
        let (UnitsWriter { stack, draft: (draft, file), .. }, path) = (writer, |stack| self.units(stack));
        file.sync().and_then(|()| self.files.rename(&draft, &path(stack))).map_err(at(&draft))?;
        // A sweep may have passed meanwhile.
        if !self.registry.is_open(stack) {
            self.remove(&path(stack))?;
        }
        Ok(None)
    }
}

impl PatchedCopy {
    /// Returns unverified checksums of a block's units: those in `stored`, except where patches have changed the base.
    pub(super) fn units_from(&self, stored: &dyn ReadAt, index: u64) -> io::Result<Units> {
        let mut values: [Checksum; UNITS] = [[0; _]; _];
        stored.read_exact_at(values.as_flattened_mut(), index * size_of::<[Checksum; UNITS]>() as u64)?;
        let (start, length) = (index * BLOCK_BYTES as u64, block_len(self.size(), index));
        let (mut units, mut buffer) = (Units::decode(index, length, values), [0; UNIT_BYTES]);
        for (unit, first) in (start..start + length as u64).step_by(UNIT_BYTES).enumerate() {
            let end_in = |size: u64| size.min(first + UNIT_BYTES as u64);
            let bytes = first..end_in(self.size());
            let is_in_base = self.layout.extents(bytes.clone()).all(|(_, source)| source == Source::Base);
            if !is_in_base || bytes.end != end_in(self.base.size()) {
                let read = buffer.get_mut(..bytes.count()).unwrap_or_default();
                self.read_exact_at(read, first)?;
                units.update(unit, read);
            }
        }
        Ok(units)
    }
}
