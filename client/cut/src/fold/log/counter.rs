//! Reads the number of transactions from the index of a write-ahead log, the `-shm` file.
//!
//! ```text
//! version (4) | unused (4) | transactions (4) | flags (4) | frames (4) | pages (4) | checksum (8) | salt (8) | checksum (8)
//! ```
//!
//! The file begins with two copies of this header, which differ while SQLite changes them. The numbers have the machine's
//! byte order, but the salt is copied from the log. The count continues across the rounds of the log.

use std::os::unix::fs::FileExt;
use std::path::Path;

use cairn_client_files::sqlite::LOG_VERSION;
use cairn_store::disk::open_regular;

const HEADER_BYTES: usize = 48;

/// The state of a log according to its index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counter {
    /// The number of transactions since the index was built. It wraps around.
    pub(super) transactions: u32,
    /// The number of committed frames in the current round.
    pub(super) frames: usize,
    pub(super) salt: [u32; 2],
}

impl Counter {
    /// Returns `None` if the index at `path` is missing, or is being changed.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let mut copies = [[0; HEADER_BYTES]; 2];
        open_regular(path).ok()?.read_exact_at(copies.as_flattened_mut(), 0).ok()?;
        let [first, second] = copies;
        let &[version, _, transactions, _, frames, .., salt_1, salt_2, _, _] = first.as_chunks().0 else {
            return None;
        };
        (first == second && u32::from_ne_bytes(version) == LOG_VERSION).then(|| Self {
            transactions: u32::from_ne_bytes(transactions),
            frames: u32::from_ne_bytes(frames) as usize,
            salt: [salt_1, salt_2].map(u32::from_be_bytes),
        })
    }
}
