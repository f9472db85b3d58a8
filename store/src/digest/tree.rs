//! The checksums of a version's blocks, with the part of the BLAKE3 tree above them that a small change leaves valid.

use std::sync::OnceLock;

use blake3::hazmat::{self, Mode};
use serde::{Deserialize, Serialize, Serializer};

use super::{Checksum, Digest, left_blocks, subtree};

/// Number of blocks in a group. It is a power of two, so that each group is a subtree.
const GROUP_BLOCKS: usize = 64;

/// The checksums of all blocks. Only they are serialised.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Vec<Checksum>")]
pub(super) struct Tree {
    blocks: Vec<Checksum>,
    /// The chaining value of each group, once it has been computed.
    groups: Vec<OnceLock<Checksum>>,
    digest: OnceLock<Digest>,
}

impl Tree {
    pub(super) fn blocks(&self) -> &[Checksum] {
        &self.blocks
    }

    /// Returns the digest. Hashes only the groups that have changed since the last call.
    pub(super) fn digest(&self) -> Digest {
        *self.digest.get_or_init(|| self.hash())
    }

    fn hash(&self) -> Digest {
        if self.groups.len() <= 1 {
            return root(&self.blocks);
        }
        let groups = self.groups.iter().zip(self.blocks.chunks(GROUP_BLOCKS));
        root(&groups.map(|(known, blocks)| *known.get_or_init(|| subtree(blocks))).collect::<Vec<_>>())
    }

    /// Sets the number of blocks. New ones have a checksum of zeros.
    pub(super) fn resize(&mut self, count: usize) {
        if count != self.blocks.len() {
            self.groups.truncate(count.min(self.blocks.len()) / GROUP_BLOCKS);
            self.groups.resize(count.div_ceil(GROUP_BLOCKS), OnceLock::new());
            self.blocks.resize(count, [0; 32]);
            self.digest.take();
        }
    }

    /// Replaces a block's checksum. `None` if there is no such block.
    pub(super) fn set(&mut self, index: usize, checksum: Checksum) -> Option<()> {
        *self.blocks.get_mut(index)? = checksum;
        self.groups.get_mut(index / GROUP_BLOCKS)?.take();
        self.digest.take();
        Some(())
    }
}

/// Returns the hash of a tree whose subtrees have equal sizes, except the last. A single one is already the hash.
pub(super) fn root(subtrees: &[Checksum]) -> Digest {
    // BLAKE3 splits at the largest power of two below the length, which is the boundary of a subtree.
    match subtrees.split_at_checked(left_blocks(subtrees.len())) {
        Some((left, right)) if !right.is_empty() => {
            Digest(hazmat::merge_subtrees_root(&subtree(left), &subtree(right), Mode::Hash).into())
        }
        _ => Digest(subtree(subtrees)),
    }
}

impl From<Vec<Checksum>> for Tree {
    fn from(blocks: Vec<Checksum>) -> Self {
        Self { groups: vec![OnceLock::new(); blocks.len().div_ceil(GROUP_BLOCKS)], blocks, digest: OnceLock::new() }
    }
}

impl Serialize for Tree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.blocks.serialize(serializer)
    }
}

impl PartialEq for Tree {
    fn eq(&self, other: &Self) -> bool {
        self.blocks == other.blocks
    }
}

impl Eq for Tree {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn changed_tree_has_the_digest_of_its_blocks(
            steps in prop::collection::vec((prop::option::of(1..5 * GROUP_BLOCKS), any::<(usize, Checksum)>()), 1..12),
        ) {
            let mut tree = Tree::from(vec![[1; 32]; 2 * GROUP_BLOCKS]);
            for (count, (index, checksum)) in steps {
                let count = count.unwrap_or(tree.blocks.len());
                tree.resize(count);
                tree.set(index % count, checksum).unwrap();
                prop_assert_eq!(tree.digest(), root(&tree.blocks));
            }
        }
    }
}
