//! Reads small ranges of successive versions, and verifies them without hashing their whole blocks.
//!
//! The first read of a block records the checksums of its units. The next version inherits those, and hashes only its changed
//! units. Checksums are used only if they add up to the block's entry in the version's own table.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;

use super::ReadAt;
use crate::digest::{BLOCK_BYTES, BlockTable, Mismatch, UNIT_BYTES, Units, block_len};
use crate::patch::Patch;

/// Maximum number of blocks whose checksums are kept, at 2 KiB each.
const BLOCKS_MAX: usize = 2048;
/// Maximum number of changed units whose bytes are kept.
const CHANGED_UNITS_MAX: usize = 64;
const BLOCK: u64 = BLOCK_BYTES as u64;
const UNIT: u64 = UNIT_BYTES as u64;

/// A version whose reads fail with `InvalidData` if the requested bytes are damaged.
pub struct RangeReader {
    content: Arc<dyn ReadAt>,
    table: BlockTable,
    /// The checksums of units, by block. They may be those of an earlier version.
    units: OrdMap<u64, Arc<Units>>,
    /// The blocks whose `units` are known to be those of this version.
    current: BTreeSet<u64>,
    /// The bytes from which [`RangeReader::inherit`] has computed checksums, by offset. A patch needs just those units.
    changed: BTreeMap<u64, Vec<u8>>,
    /// The offset of `verified`.
    start: u64,
    /// The bytes that were read last, which are at most one block.
    verified: Vec<u8>,
}

impl RangeReader {
    /// Wraps the content that has this table.
    pub fn new(content: Arc<dyn ReadAt>, table: BlockTable) -> Self {
        Self {
            content,
            table,
            units: OrdMap::new(),
            current: BTreeSet::new(),
            changed: BTreeMap::new(),
            start: 0,
            verified: Vec::new(),
        }
    }

    /// Takes over the checksums of an earlier version. A wrong patch costs only time.
    pub fn inherit(&mut self, earlier: &Self, changed: &Patch) -> io::Result<()> {
        self.units = earlier.units.clone();
        self.current.clear();
        self.changed.clear();
        for (&index, known) in &earlier.units {
            let block = self.bytes_of(index);
            let units_of = |bytes: Range<u64>| (bytes.start - bytes.start % UNIT..bytes.end).step_by(UNIT_BYTES);
            let starts = BTreeSet::from_iter(changed.within(block.clone()).flat_map(|edit| units_of(edit.bytes)));
            if starts.is_empty() || block.end - block.start <= UNIT {
                continue;
            }
            let mut units = Units::clone(known);
            units.resize(block_len(self.table.size(), index));
            let mut read = Vec::new();
            for start in starts {
                let bytes = self.read_unverified(start..block.end.min(start + UNIT))?;
                units.update(unit_at(start), &bytes);
                read.push((start, bytes));
            }
            if self.is_current(index, &units) {
                self.current.insert(index);
                self.changed.extend(read.into_iter().take(CHANGED_UNITS_MAX - self.changed.len()));
            }
            self.units.insert(index, units.into());
        }
        Ok(())
    }

    /// Fills `buffer` from `offset`.
    pub fn read(&mut self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        let end = offset.checked_add(buffer.len() as u64).filter(|end| *end <= self.table.size());
        let end = end.ok_or(ErrorKind::UnexpectedEof)?;
        while offset < end {
            if !(self.start..self.start + self.verified.len() as u64).contains(&offset) {
                (self.start, self.verified) = self.read_around(offset..end)?;
            }
            let skipped = block_len(offset - self.start, 0);
            offset += buffer.write(self.verified.get(skipped..).unwrap_or_default())? as u64;
        }
        Ok(())
    }

    /// Returns verified bytes with their offset. They cover the start of `wanted`.
    fn read_around(&mut self, wanted: Range<u64>) -> io::Result<(u64, Vec<u8>)> {
        let index = wanted.start / BLOCK;
        let block = self.bytes_of(index);
        let damaged = || io::Error::new(ErrorKind::InvalidData, Mismatch::Block(index));
        let start = wanted.start - wanted.start % UNIT;
        if let Some(bytes) = self.changed.get(&start) {
            return Ok((start, bytes.clone()));
        }
        let is_current = |units: &&Arc<Units>| self.current.contains(&index) || self.is_current(index, units);
        if let Some(units) = self.units.get(&index).filter(is_current) {
            self.current.insert(index);
            let bytes = self.read_unverified(start..wanted.end.next_multiple_of(UNIT).min(block.end))?;
            let is_intact =
                (unit_at(start)..).zip(bytes.chunks(UNIT_BYTES)).all(|(unit, it)| units.matches(unit, it));
            return is_intact.then_some((start, bytes)).ok_or_else(damaged);
        }
        let bytes = self.read_unverified(block.clone())?;
        if bytes.len() <= UNIT_BYTES {
            self.table.verify(index, &bytes).map_err(|_| damaged())?;
        } else {
            let units = Some(Units::of(index, &bytes)).filter(|units| self.is_current(index, units));
            self.remember(index, units.ok_or_else(damaged)?);
        }
        Ok((block.start, bytes))
    }

    /// Stores checksums. Beyond the limit, they replace those of a neighbouring block.
    fn remember(&mut self, index: u64, units: Units) {
        let neighbour = self.units.get_next(&index).or_else(|| self.units.get_prev(&index)).map(|(index, _)| *index);
        if let Some(neighbour) = neighbour.filter(|_| self.units.len() >= BLOCKS_MAX) {
            self.units.remove(&neighbour);
            self.current.remove(&neighbour);
        }
        self.units.insert(index, units.into());
    }

    fn is_current(&self, index: u64, units: &Units) -> bool {
        let size = self.table.size();
        let expected = usize::try_from(index).ok().and_then(|index| self.table.checksums().get(index));
        block_len(size, index) > UNIT_BYTES && expected == Some(&units.checksum_in(size))
    }

    fn bytes_of(&self, index: u64) -> Range<u64> {
        index * BLOCK..index * BLOCK + block_len(self.table.size(), index) as u64
    }

    /// Reads a range within one block.
    fn read_unverified(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; block_len(range.end - range.start, 0)];
        self.content.read_exact_at(&mut bytes, range.start).map(|()| bytes)
    }
}

/// Returns the number of the unit at an offset, within its block.
fn unit_at(offset: u64) -> usize {
    block_len(offset % BLOCK, 0) / UNIT_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::patch::{Edit, PatchBuilder};

    /// Returns a reader of `bytes`, on a disk that has flipped the byte at `damaged`.
    fn reader(bytes: &[u8], damaged: Option<usize>) -> RangeReader {
        let mut stored = bytes.to_vec();
        damaged.into_iter().for_each(|at| stored[at] ^= 1);
        RangeReader::new(Arc::new(stored), BlockTable::of(bytes))
    }

    fn read(reader: &mut RangeReader, range: Range<usize>) -> Result<Vec<u8>, ErrorKind> {
        let mut bytes = vec![0; range.len()];
        reader.read(&mut bytes, range.start as u64).map(|()| bytes).map_err(|error| error.kind())
    }

    fn first_byte_of(size: usize) -> Patch {
        let mut patch = PatchBuilder::new(size as u64, 8);
        patch.push(Edit::data(0..1));
        patch.finish()
    }

    #[test]
    fn child_reads_only_the_requested_units_and_never_returns_a_damaged_byte() {
        let mut bytes = vec![7; 2 * BLOCK_BYTES];
        let mut parent = reader(&bytes, None);
        read(&mut parent, 0..1).unwrap();
        bytes[0] = 8;
        for (damaged, first) in [(0, None), (5, None), (UNIT_BYTES, Some(vec![8])), (BLOCK_BYTES, Some(vec![8]))] {
            let mut child = reader(&bytes, Some(damaged));
            child.inherit(&parent, &first_byte_of(bytes.len())).unwrap();
            assert_eq!(read(&mut child, 0..1).ok(), first);
            assert_eq!(read(&mut child, damaged..damaged + 1), Err(ErrorKind::InvalidData));
        }
    }

    #[test]
    fn incomplete_patch_between_any_sizes_gives_the_right_bytes() {
        let sizes = [1, UNIT_BYTES, UNIT_BYTES + 1, BLOCK_BYTES, BLOCK_BYTES + 1, BLOCK_BYTES + 3 * UNIT_BYTES];
        let mut parent = reader(&[], None);
        for (size, value) in sizes.iter().flat_map(|one| sizes.map(|other| [*one, other])).flatten().zip(1..) {
            let bytes = vec![value; size];
            let mut child = reader(&bytes, None);
            child.inherit(&parent, &first_byte_of(size)).unwrap();
            assert!(read(&mut child, 0..size) == Ok(bytes));
            assert_eq!(read(&mut child, size..size + 1), Err(ErrorKind::UnexpectedEof));
            parent = child;
        }
    }
}
