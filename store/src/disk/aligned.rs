//! A buffer from which direct IO can write without a copy.

use std::ops::{Deref, DerefMut};

/// Alignment of the buffer, offset and length of a direct write, in bytes.
pub(super) const ALIGN_BYTES: usize = 4096;

/// Bytes that start at a page boundary.
#[derive(Debug)]
pub struct AlignedBuffer {
    padded: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    /// Returns `length` zeros.
    pub fn new(length: usize) -> Self {
        let mut padded = vec![0; length + ALIGN_BYTES];
        let start = padded.as_ptr().addr().wrapping_neg() % ALIGN_BYTES;
        padded.truncate(start + length);
        Self { padded, start }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.padded.get(self.start..).unwrap_or_default()
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.padded.get_mut(self.start..).unwrap_or_default()
    }
}
