//! An output that only computes a digest.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_store::digest::Digest;

/// A writer that hashes and discards its input.
#[derive(Clone, Default)]
pub(crate) struct Sink(Arc<Mutex<blake3::Hasher>>);

impl Sink {
    /// Returns the digest of all bytes written so far.
    pub(crate) fn digest(&self) -> Digest {
        Digest(*self.0.lock().unwrap_or_else(PoisonError::into_inner).finalize().as_bytes())
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
