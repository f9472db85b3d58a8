//! Quick hashes of pages. An agent finds the changed pages of its state by them.
//!
//! The hash has a secret, so that a program's clients cannot make two pages collide. Hashes are therefore comparable only
//! within one process.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use cairn_store::patch::PAGE_BYTES;
use xxhash_rust::xxh3::{Xxh3, xxh3_128_with_secret};

/// Size of the largest version whose hashes are kept, in bytes. They take 0.4 % of it.
const SIZE_MAX: u64 = 16 << 30;

static SECRET: LazyLock<[u8; 192]> = LazyLock::new(|| {
    let mut secret = [0; 192];
    let random = RandomState::new();
    (0_u8..).zip(secret.as_chunks_mut().0).for_each(|(nth, word)| *word = random.hash_one(nth).to_le_bytes());
    secret
});

/// The hash of a page. No page has the default value.
pub type PageHash = [u8; 16];

/// Returns the hash of a page of any length.
pub fn hash_page(bytes: &[u8]) -> PageHash {
    xxh3_128_with_secret(bytes, &*SECRET).to_le_bytes()
}

/// Returns a hasher with the same secret.
pub fn secret_hasher() -> Xxh3 {
    Xxh3::with_secret(*SECRET)
}

/// The hashes of the pages of a version.
#[derive(Debug, Default)]
pub struct PageHashes(Vec<PageHash>);

impl PageHashes {
    /// Gives the version another size. New pages are unknown. Returns `None` if the version is too large.
    pub fn resized(mut self, size: u64) -> Option<Self> {
        let count = (size <= SIZE_MAX).then(|| size.div_ceil(PAGE_BYTES as u64) as usize)?;
        self.0.reserve_exact(count.saturating_sub(self.0.len()));
        self.0.resize(count, PageHash::default());
        Some(self)
    }

    /// Records the bytes at `offset`, which is the start of a page.
    pub fn set(&mut self, offset: u64, bytes: &[u8]) {
        let hashes = self.0.iter_mut().skip((offset / PAGE_BYTES as u64) as usize);
        hashes.zip(bytes.chunks(PAGE_BYTES)).for_each(|(hash, page)| *hash = hash_page(page));
    }

    /// Returns the hash of the page with this number, or the default value if it is unknown.
    pub fn get(&self, page: u64) -> PageHash {
        self.0.get(page as usize).copied().unwrap_or_default()
    }
}
