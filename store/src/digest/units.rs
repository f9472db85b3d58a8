//! The checksums of the parts of one block, so that a small change is hashed again without the rest of its block.

use super::{BLOCK_BYTES, Checksum, subtree, subtree_value};

/// Size of a unit, in bytes. BLAKE3 hashes 16 KiB at once, so smaller ones only take more memory.
pub(crate) const UNIT_BYTES: usize = 16 << 10;
/// Number of units in a block.
pub(crate) const UNITS: usize = BLOCK_BYTES / UNIT_BYTES;

/// The chaining values of the units of a full block, in a version with several blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Units {
    /// The offset of the block in the version.
    offset: u64,
    values: [Checksum; UNITS],
}

impl Units {
    /// Hashes the block with this index.
    pub(crate) fn of(index: u64, block: &[u8]) -> Self {
        let mut units = Self { offset: index.saturating_mul(BLOCK_BYTES as u64), values: [[0; 32]; UNITS] };
        block.chunks(UNIT_BYTES).enumerate().for_each(|(unit, bytes)| units.update(unit, bytes));
        units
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

    /// Returns the block's entry in the block table.
    pub(crate) fn checksum(&self) -> Checksum {
        subtree(&self.values)
    }

    fn hash(&self, unit: usize, bytes: &[u8]) -> Checksum {
        subtree_value(self.offset + (unit * UNIT_BYTES) as u64, bytes)
    }
}
