//! Seeded random numbers.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_node::env::Rng;
use cairn_store::id::RequestId;

/// SplitMix64 (Steele, Lea, Flood 2014): small, and good enough for choosing faults.
#[derive(Debug)]
pub struct SplitMix(AtomicU64);

/// The increment of the sequence: the fractional part of the golden ratio.
const STEP: u64 = 0x9E37_79B9_7F4A_7C15;

impl SplitMix {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Derives an independent generator for one part of the simulation.
    pub fn of(seed: u64, part: &str, number: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&seed.to_le_bytes()).update(part.as_bytes()).update(&number.to_le_bytes());
        let mut bytes = [0; 8];
        hasher.finalize_xof().fill(&mut bytes);
        Self::new(u64::from_le_bytes(bytes))
    }

    /// Returns a request id.
    pub fn request(&self) -> RequestId {
        RequestId(uuid::Builder::from_random_bytes(self.bytes(16).try_into().unwrap_or_default()).into_uuid())
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&self, bound: u64) -> u64 {
        self.next().checked_rem(bound).unwrap_or(0)
    }

    /// Returns an index or length below `bound`, or 0 if `bound` is 0.
    pub fn index(&self, bound: usize) -> usize {
        usize::try_from(self.below(bound as u64)).unwrap_or(0)
    }

    /// Returns one of `choices`.
    #[expect(clippy::indexing_slicing, reason = "the array is not empty, and the index is below its length")]
    pub fn one_of<T: Copy, const N: usize>(&self, choices: [T; N]) -> T {
        const { assert!(N > 0) };
        choices[self.index(N)]
    }

    /// Returns `count` random bytes.
    pub fn bytes(&self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        for chunk in bytes.chunks_mut(8) {
            for (to, from) in chunk.iter_mut().zip(self.next().to_le_bytes()) {
                *to = from;
            }
        }
        bytes
    }

    /// Returns `count` bytes with up to three runs of zeros, each of which may reach either end.
    pub fn sparse_bytes(&self, count: usize) -> Vec<u8> {
        let mut bytes = self.bytes(count);
        for _ in 0..self.below(4) {
            let middle = self.index(count + 1);
            let reach = self.index(count / 2 + 1);
            bytes.get_mut(middle.saturating_sub(reach)..count.min(middle + reach)).unwrap_or_default().fill(0);
        }
        bytes
    }
}

impl Rng for SplitMix {
    fn next(&self) -> u64 {
        let state = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        let z = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}
