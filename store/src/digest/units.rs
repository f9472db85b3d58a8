//! The checksums of the parts of one block, so that a small change is hashed again without the rest of its block.

use super::tree::root;
use super::{BLOCK_BYTES, Checksum, block_count, subtree, subtree_value};

/// Size of a unit, in bytes. BLAKE3 hashes 16 KiB at once, so smaller ones only take more memory.
pub(crate) const UNIT_BYTES: usize = 16 << 10;
/// Number of units in a block.
pub(crate) const UNITS: usize = BLOCK_BYTES / UNIT_BYTES;

/// The chaining values of the units of a block that has several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Units {
    /// The offset of the block in the version.
    offset: u64,
    values: [Checksum; UNITS],
    /// The number of units that the block has.
    count: usize,
}

impl Units {
    /// Hashes the block with this index.
    pub(crate) fn of(index: u64, block: &[u8]) -> Self {
        let offset = index.saturating_mul(BLOCK_BYTES as u64);
        let mut units = Self { offset, values: [[0; 32]; UNITS], count: block.len().div_ceil(UNIT_BYTES) };
        block.chunks(UNIT_BYTES).enumerate().for_each(|(unit, bytes)| units.update(unit, bytes));
        units
    }

    /// Decodes the result of [`Units::encode`] for the block with this index and `length`.
    pub(crate) fn decode(index: u64, length: usize, values: [Checksum; UNITS]) -> Self {
        Self { offset: index.saturating_mul(BLOCK_BYTES as u64), values, count: length.div_ceil(UNIT_BYTES) }
    }

    /// Returns a value for each unit that a whole block has.
    pub(crate) fn encode(&self) -> &[u8] {
        self.values.as_flattened()
    }

    /// Returns whether a unit has these bytes.
    pub(crate) fn matches(&self, unit: usize, bytes: &[u8]) -> bool {
        self.values.get(unit) == Some(&self.hash(unit, bytes))
    }

    /// Records the new bytes of a unit.
    pub(crate) fn update(&mut self, unit: usize, bytes: &[u8]) {
        let hash = self.hash(unit, bytes);
        if let Some(value) = self.values.get_mut(unit) {
            *value = hash;
        }
    }

    /// Records that the block now has `length` bytes. The caller updates the units that this changes.
    pub(crate) fn resize(&mut self, length: usize) {
        self.count = length.div_ceil(UNIT_BYTES);
    }

    /// Returns the block's entry in the table of a version of `size` bytes.
    pub(crate) fn checksum_in(&self, size: u64) -> Checksum {
        let values = self.values.get(..self.count).unwrap_or_default();
        if block_count(size) == 1 { root(values).0 } else { subtree(values) }
    }

    fn hash(&self, unit: usize, bytes: &[u8]) -> Checksum {
        subtree_value(self.offset + (unit * UNIT_BYTES) as u64, bytes)
    }
}
