//! Keeps the block table of content that is changed in place, by hashing only the changed units again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use super::{BLOCK_BYTES, BlockTable, UNIT_BYTES, UNITS, Units, block_count, block_len, hash_block};

/// The block table of changing content. Besides the table, it takes 0.2 % of each block that has changed.
#[derive(Debug)]
pub struct TableTracker {
    table: BlockTable,
    units: BTreeMap<u64, Units>,
}

impl TableTracker {
    /// Starts with content that has this table.
    pub fn new(table: BlockTable) -> Self {
        Self { table, units: BTreeMap::new() }
    }

    /// Returns the table.
    pub fn table(&self) -> &BlockTable {
        &self.table
    }

    /// Records that the content now has `size` bytes, and may differ in the `changed` ranges. `read` fills a buffer
    /// from an offset of the new content. Discard the tracker after an error.
    pub fn update(
        &mut self,
        size: u64,
        changed: impl Iterator<Item = Range<u64>>,
        mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut checksums, mut block) = (Vec::new(), vec![0; BLOCK_BYTES]);
        let units = self.changed_units(size, changed);
        for units in units.chunk_by(|one, next| one / UNITS as u64 == next / UNITS as u64) {
            let index = units.first().map_or(0, |unit| unit / UNITS as u64);
            let bytes = block.get_mut(..block_len(size, index)).unwrap_or_default();
            let has_units = bytes.len() == BLOCK_BYTES && block_count(size) > 1;
            let known = match self.units.remove(&index).filter(|_| has_units) {
                Some(mut known) => {
                    let bytes = bytes.get_mut(..UNIT_BYTES).unwrap_or_default();
                    for unit in units {
                        read(bytes, unit * UNIT_BYTES as u64)?;
                        known.update((unit % UNITS as u64) as usize, bytes);
                    }
                    Some(known)
                }
                None => {
                    read(bytes, index * BLOCK_BYTES as u64)?;
                    has_units.then(|| Units::of(index, bytes))
                }
            };
            let checksum = known
                .as_ref()
                .map_or_else(|| hash_block(index, bytes, block_count(size) == 1), |units| units.checksum_in(size));
            checksums.push((u32::try_from(index).map_err(io::Error::other)?, checksum));
            self.units.extend(known.map(|known| (index, known)));
        }
        self.units.split_off(&block_count(size));
        self.table.amend(size, &checksums).map_err(io::Error::other)
    }

    /// Returns the numbers of the units to hash again, in ascending order.
    fn changed_units(&self, size: u64, changed: impl Iterator<Item = Range<u64>>) -> Vec<u64> {
        let (old, unit) = (self.table.size(), UNIT_BYTES as u64);
        // The last block gets another length, and the only block of a version is hashed unlike the first of several.
        let resized = (old != size).then_some(old.min(size).saturating_sub(1)..size.max(1));
        let changed = changed.map(|bytes| bytes.start..bytes.end.min(size)).filter(|bytes| !bytes.is_empty());
        let units: BTreeSet<u64> =
            changed.chain(resized).flat_map(|bytes| bytes.start / unit..bytes.end.div_ceil(unit)).collect();
        units.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn tracked_table_is_that_of_the_content(
            steps in prop::collection::vec((0..7_usize, 0..2_usize, any::<prop::sample::Index>(), 1..99_999_usize), 1..8),
        ) {
            let (mut content, mut tracker) = (Vec::new(), TableTracker::new(BlockTable::of(&[])));
            for (step, (halves, more, at, length)) in (1..).zip(steps) {
                content.resize(halves * BLOCK_BYTES / 2 + more, 0);
                let start = at.index(content.len() + 1);
                let changed = start..content.len().min(start + length);
                content[changed.clone()].fill(step);
                let read = |buffer: &mut [u8], offset| io::Read::read_exact(&mut &content[offset as usize..], buffer);
                let changed = std::iter::once(changed.start as u64..changed.end as u64);
                tracker.update(content.len() as u64, changed, read).unwrap();
                prop_assert_eq!(tracker.table(), &BlockTable::of(&content));
            }
        }
    }
}
