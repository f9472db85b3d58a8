//! Digests and block tables.
//!
//! The digest of a version is the standard BLAKE3 hash of its bytes, as `b3sum` prints it. A block is 1 MiB, a
//! complete subtree of the BLAKE3 tree, and the block table holds the chaining value of each block. One pass over the
//! bytes therefore yields both. Each block can be verified against the table on its own, and the table against the
//! digest.

mod tracker;
mod tree;
mod units;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use blake3::hazmat::{self, HasherExt, Mode};
use serde::{Deserialize, Serialize};

pub use tracker::TableTracker;
use tree::Tree;
pub(crate) use units::{UNIT_BYTES, UNITS, Units};

/// Size of a block, in bytes. Data is verified, and transfers resume, in whole blocks.
pub const BLOCK_BYTES: usize = 1 << 20;

/// Returns the number of blocks in `size` bytes. An empty version has one empty block.
pub fn block_count(size: u64) -> u64 {
    size.div_ceil(BLOCK_BYTES as u64).max(1)
}

/// Returns the length in bytes of the block table for `size` bytes: one digest per block.
pub fn table_len(size: u64) -> u64 {
    block_count(size).saturating_mul(size_of::<Digest>() as u64)
}

/// Returns the length of block `index` in a version of `size` bytes, or 0 beyond the end.
pub fn block_len(size: u64, index: u64) -> usize {
    let start = index.saturating_mul(BLOCK_BYTES as u64);
    usize::try_from(size.saturating_sub(start)).unwrap_or(usize::MAX).min(BLOCK_BYTES)
}

/// The checksum of one block. Blocks with the same index and checksum have the same bytes, even in versions of
/// different sizes.
pub type Checksum = [u8; 32];

/// A BLAKE3 hash, displayed in lower-case hex.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Returns the digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(blake3::hash(bytes).into())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        blake3::Hash::from_bytes(self.0).to_hex().fmt(f)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Digest {
    type Err = blake3::HexError;

    fn from_str(text: &str) -> Result<Self, blake3::HexError> {
        blake3::Hash::from_hex(text).map(|hash| Self(hash.into()))
    }
}

/// The chaining values of a version's blocks, in order. For a version with a single block, the root hash. Clones
/// share them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockTable {
    size: u64,
    tree: Arc<Tree>,
}

/// A failed verification of a block or a block table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The block with this index does not match its entry in the table.
    #[error("block {0} does not match its checksum")]
    Block(u64),
    /// The table does not match the digest.
    #[error("the block table does not match the digest")]
    Table,
}

impl BlockTable {
    fn new(size: u64, blocks: Vec<Checksum>) -> Self {
        Self { size, tree: Arc::new(blocks.into()) }
    }

    /// Parses an untrusted table and verifies it against the digest that the cluster agreed on.
    pub fn checked(size: u64, bytes: &[u8], digest: Digest) -> Result<Self, Mismatch> {
        let (blocks, rest) = bytes.as_chunks::<32>();
        if !rest.is_empty() || blocks.len() as u64 != block_count(size) {
            return Err(Mismatch::Table);
        }
        let table = Self::new(size, blocks.to_vec());
        if table.digest() == digest { Ok(table) } else { Err(Mismatch::Table) }
    }

    /// Computes the table of bytes in memory.
    pub fn of(bytes: &[u8]) -> Self {
        let mut builder = TableBuilder::new(bytes.len() as u64);
        bytes.chunks(BLOCK_BYTES).for_each(|block| builder.push(block));
        if bytes.is_empty() {
            builder.push(bytes);
        }
        Self::new(builder.size, builder.blocks)
    }

    /// Returns the checksum of each block.
    pub fn checksums(&self) -> &[Checksum] {
        self.tree.blocks()
    }

    /// Returns whether the block with this index has this checksum.
    pub fn has(&self, index: u64, checksum: &Checksum) -> bool {
        usize::try_from(index).is_ok_and(|index| self.checksums().get(index) == Some(checksum))
    }

    /// Returns the size of the version, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Computes the version's digest from the table.
    pub fn digest(&self) -> Digest {
        self.tree.digest()
    }

    /// Verifies `bytes` against the entry for block `index`.
    pub fn verify(&self, index: u64, bytes: &[u8]) -> Result<(), Mismatch> {
        let known = usize::try_from(index).ok().and_then(|i| self.checksums().get(i));
        let good = bytes.len() == block_len(self.size, index)
            && known == Some(&hash_block(index, bytes, self.checksums().len() == 1));
        if good { Ok(()) } else { Err(Mismatch::Block(index)) }
    }

    /// Returns the table as plain bytes, 32 per block.
    pub fn as_bytes(&self) -> &[u8] {
        self.checksums().as_flattened()
    }

    /// Turns the table into that of a version of `size` bytes, in which the blocks with these indices have changed.
    pub(crate) fn amend(&mut self, size: u64, changed: &[(u32, Checksum)]) -> Result<(), Mismatch> {
        self.size = size;
        let tree = Arc::make_mut(&mut self.tree);
        tree.resize(usize::try_from(block_count(size)).map_err(|_| Mismatch::Table)?);
        for (index, checksum) in changed {
            tree.set(*index as usize, *checksum).ok_or(Mismatch::Table)?;
        }
        Ok(())
    }
}

/// Returns the entry of a block in the table. `alone` says that it is the version's only block.
pub(crate) fn hash_block(index: u64, bytes: &[u8], alone: bool) -> Checksum {
    if alone {
        return blake3::hash(bytes).into();
    }
    subtree_value(index.saturating_mul(BLOCK_BYTES as u64), bytes)
}

/// Returns the chaining value of the subtree that starts at `offset`.
fn subtree_value(offset: u64, bytes: &[u8]) -> Checksum {
    blake3::Hasher::new().set_input_offset(offset).update(bytes).finalize_non_root()
}

/// Returns the largest power of two below `blocks`, at least 1.
fn left_blocks(blocks: usize) -> usize {
    1 << (blocks.max(2) - 1).ilog2()
}

fn subtree(blocks: &[[u8; 32]]) -> [u8; 32] {
    match blocks {
        [] => [0; 32],
        [one] => *one,
        more => {
            let (left, right) = more.split_at(left_blocks(more.len()));
            hazmat::merge_subtrees_non_root(&subtree(left), &subtree(right), Mode::Hash)
        }
    }
}

/// Builds the block table and the digest in one pass over a version of known size.
#[derive(Debug)]
pub struct TableBuilder {
    size: u64,
    blocks: Vec<[u8; 32]>,
}

impl TableBuilder {
    /// Creates a builder for `size` bytes.
    pub fn new(size: u64) -> Self {
        Self { size, blocks: Vec::new() }
    }

    /// Returns the number of blocks added so far.
    pub fn blocks(&self) -> u64 {
        self.blocks.len() as u64
    }

    /// Returns the checksums of the blocks that were added.
    pub fn checksums(&self) -> &[Checksum] {
        &self.blocks
    }

    /// Adds the next block. Every block but the last has [`BLOCK_BYTES`] bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        let index = self.blocks.len() as u64;
        self.blocks.push(hash_block(index, bytes, block_count(self.size) == 1));
    }

    /// Returns the table, or `None` if the number of added blocks does not match the size.
    pub fn finish(mut self) -> Option<BlockTable> {
        if self.size == 0 && self.blocks.is_empty() {
            self.push(&[]);
        }
        (self.blocks.len() as u64 == block_count(self.size)).then(|| BlockTable::new(self.size, self.blocks))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn table_of(bytes: &[u8]) -> BlockTable {
        let mut builder = TableBuilder::new(bytes.len() as u64);
        bytes.chunks(BLOCK_BYTES).for_each(|block| builder.push(block));
        builder.finish().expect("all blocks were added")
    }

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i / 7 + i % 251) as u8).collect()
    }

    #[test]
    fn the_digest_is_plain_blake3() {
        let edge = BLOCK_BYTES;
        for len in
            [0, 1, edge - 1, edge, edge + 1, 2 * edge, 3 * edge, 3 * edge + 5, 4 * edge, 5 * edge, 7 * edge + 1]
        {
            let bytes = bytes(len);
            assert_eq!(table_of(&bytes).digest(), Digest::of(&bytes), "{len} bytes");
        }
    }

    #[test]
    fn the_left_subtree_is_the_largest_power_of_two_below() {
        let cases = [(2, 1), (3, 2), (4, 2), (5, 4), (8, 4), (9, 8)];
        for (blocks, left) in cases {
            assert_eq!(left_blocks(blocks), left, "{blocks} blocks");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn any_flipped_bit_is_detected(len in 1..3 * BLOCK_BYTES, at in any::<prop::sample::Index>(), bit in 0..8u8) {
            let good = bytes(len);
            let table = table_of(&good);
            let mut bad = good.clone();
            let at = at.index(len);
            bad[at] ^= 1 << bit;
            for (index, (good, bad)) in good.chunks(BLOCK_BYTES).zip(bad.chunks(BLOCK_BYTES)).enumerate() {
                let index = index as u64;
                prop_assert_eq!(table.verify(index, good), Ok(()));
                prop_assert_eq!(table.verify(index, bad).is_err(), index == (at / BLOCK_BYTES) as u64);
            }
        }

        #[test]
        fn corrupt_or_truncated_table_is_rejected(len in 0..4 * BLOCK_BYTES, flip in any::<prop::sample::Index>()) {
            let table = table_of(&bytes(len));
            let size = len as u64;
            prop_assert_eq!(BlockTable::checked(size, table.as_bytes(), table.digest()), Ok(table.clone()));
            let mut bad = table.as_bytes().to_vec();
            let at = flip.index(bad.len());
            bad[at] ^= 1;
            prop_assert_eq!(BlockTable::checked(size, &bad, table.digest()), Err(Mismatch::Table));
            prop_assert_eq!(BlockTable::checked(size, &bad[1..], table.digest()), Err(Mismatch::Table));
        }
    }
}
