//! Quick hashes of pages. An agent finds the changed pages of its state by them.
//!
//! The hash has a secret, so that a program's clients cannot make two pages collide. Hashes are therefore comparable only
//! within one process, and with one that has [adopted](adopt_secret) its secret.

use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;

use cairn_store::patch::PAGE_BYTES;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128_with_secret};

/// Size of the largest version whose hashes are kept, in bytes. They take 0.4 % of it.
const SIZE_MAX: u64 = 16 << 30;
const SECRET_BYTES: usize = 192;

static SECRET: OnceLock<[u8; SECRET_BYTES]> = OnceLock::new();

/// The hash of a page. No page has the default value.
pub type PageHash = [u8; 16];

/// Returns this process's secret.
pub fn secret() -> &'static [u8; SECRET_BYTES] {
    SECRET.get_or_init(|| {
        let mut secret = [0; SECRET_BYTES];
        let random = RandomState::new();
        (0_u8..).zip(secret.as_chunks_mut().0).for_each(|(nth, word)| *word = random.hash_one(nth).to_le_bytes());
        secret
    })
}

/// Continues with the secret of an earlier process. Returns false if this one already has another.
pub fn adopt_secret(earlier: &[u8]) -> bool {
    earlier.try_into().is_ok_and(|earlier| *SECRET.get_or_init(|| earlier) == earlier)
}

/// Returns the hash of a page of any length. A short one is padded with zeros, as the end of a file is in an image.
pub fn hash_page(bytes: &[u8]) -> PageHash {
    let hash = |bytes: &[u8]| xxh3_128_with_secret(bytes, secret()).to_le_bytes();
    if bytes.len() >= PAGE_BYTES {
        return hash(bytes);
    }
    let mut padded = [0; PAGE_BYTES];
    padded.get_mut(..bytes.len()).unwrap_or_default().copy_from_slice(bytes);
    hash(&padded)
}

/// Returns a hasher with the same secret.
pub fn secret_hasher() -> Xxh3 {
    Xxh3::with_secret(*secret())
}

/// The hashes of the pages of a version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PageHashes(Vec<PageHash>);

impl PageHashes {
    /// Collects the hash of each page of a version of `size` bytes, by its number. Returns `None` if the version is too large.
    pub fn collect(size: u64, hash: impl FnMut(u64) -> PageHash) -> Option<Self> {
        (size <= SIZE_MAX).then(|| Self((0..size.div_ceil(PAGE_BYTES as u64)).map(hash).collect()))
    }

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
