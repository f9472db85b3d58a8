//! A stream whose size is known. If ssh loses its connection, the program behind it sees only the end of its input.

use std::io::{self, Read};

/// A reader that fails at its end unless it has had `size` bytes.
pub(super) struct SizedStream<R> {
    stream: R,
    size: u64,
    received: u64,
}

impl<R> SizedStream<R> {
    pub(super) fn new(stream: R, size: u64) -> Self {
        Self { stream, size, received: 0 }
    }
}

impl<R: Read> Read for SizedStream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(buffer)?;
        self.received += count as u64;
        if count == 0 && !buffer.is_empty() && self.received != self.size {
            let Self { size, received, .. } = self;
            return Err(io::Error::other(format!("the wrapper has passed {received} of {size} bytes to `cairn`")));
        }
        Ok(count)
    }
}
