//! Writes an image as a tar stream, and computes the stream's block table.

use std::io::{self, ErrorKind, Write};

use cairn_client_files::tree::image;
use cairn_store::digest::{BLOCK_BYTES, BlockTable, TableBuilder};

use crate::env::ReadAt;

/// Passes the stream to `take`, block by block, and returns its table. `size` is the result of [`image::tar_size`]. This
/// call blocks.
pub fn write_tar(image: &dyn ReadAt, size: u64, take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<BlockTable> {
    let mut blocks = Blocks { block: Vec::new(), table: TableBuilder::new(size), take };
    image::write_tar(image, &mut blocks)?;
    blocks.pass_on()?;
    blocks.table.finish().ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the image changed while it was read"))
}

/// Cuts a stream into blocks.
struct Blocks<F> {
    block: Vec<u8>,
    table: TableBuilder,
    take: F,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Blocks<F> {
    fn pass_on(&mut self) -> io::Result<()> {
        (self.take)(&self.block)?;
        self.table.push(&self.block);
        self.block.clear();
        Ok(())
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for Blocks<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full block waits for the next byte, so that the last block is never empty.
        if self.block.len() == BLOCK_BYTES && !bytes.is_empty() {
            self.pass_on()?;
        }
        self.block.write(bytes.get(..BLOCK_BYTES - self.block.len()).unwrap_or(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
