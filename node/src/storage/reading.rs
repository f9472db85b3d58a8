//! Reads a copy block by block, and verifies each block. Damage to a patched copy is also reported to its stack.

use std::io::{self, ErrorKind};

use cairn_store::digest::{BLOCK_BYTES, block_count, block_len};
use cairn_store::disk::{AlignedBuffer, OpenCopy, Position, is_unreadable};
use cairn_store::id::CopyId;

use crate::env::Disk;

/// A copy that is being read. Its methods block, and fail with `InvalidData` if the copy is damaged.
pub struct Reading {
    /// The copy.
    pub copy: OpenCopy,
    /// The blocks that remain to be read.
    rest: std::vec::IntoIter<u64>,
    buffer: AlignedBuffer,
}

impl Reading {
    /// Opens a copy from the disk.
    pub fn open(disk: &Disk, copy: CopyId) -> io::Result<Self> {
        let opened = disk.open_to_verify(copy).inspect_err(|error| {
            if error.kind() == ErrorKind::InvalidData
                && let Ok(Some(position)) = disk.read_info(copy).map(|info| info.position)
            {
                disk.report_damage(position.stack, None);
            }
        })?;
        Self::of(opened)
    }

    /// Starts reading a copy that is open.
    pub fn of(opened: OpenCopy) -> io::Result<Self> {
        let size = opened.toc.table.size();
        if opened.content.size() != size {
            return Err(io::Error::new(ErrorKind::InvalidData, "the copy has the wrong size"));
        }
        Ok(Self {
            copy: opened,
            rest: Vec::from_iter(0..block_count(size)).into_iter(),
            buffer: AlignedBuffer::new(block_len(size, 0)),
        })
    }

    /// Skips the blocks that the copy shares with the one at `verified`.
    pub(super) fn skip_shared(&mut self, verified: Position) -> io::Result<()> {
        self.rest = self.copy.blocks_to_verify(Some(verified))?.into_iter();
        Ok(())
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.len() == 0
    }

    /// Passes up to `blocks` verified blocks to `take`. Returns their size, in bytes.
    pub fn read(
        &mut self,
        disk: &Disk,
        blocks: usize,
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut bytes = 0;
        for index in self.rest.by_ref().take(blocks) {
            let block = read_block(&self.copy, index, &mut self.buffer).inspect_err(|error| {
                if let Some((position, _)) =
                    self.copy.patched.as_ref().filter(|_| error.kind() == ErrorKind::InvalidData)
                {
                    disk.report_damage(position.stack, Some(index));
                }
            })?;
            take(block)?;
            bytes += block.len() as u64;
        }
        Ok(bytes)
    }
}

/// Reads a block into the start of `buffer`, and returns it if it is intact.
pub(super) fn read_block<'a>(copy: &OpenCopy, index: u64, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let block = buffer.get_mut(..block_len(copy.toc.table.size(), index)).unwrap_or_default();
    copy.content.read_exact_at(block, index * BLOCK_BYTES as u64).map_err(|error| {
        // The file is too short, or the disk can no longer read it.
        let is_damage = error.kind() == ErrorKind::UnexpectedEof || is_unreadable(&error);
        if is_damage { io::Error::new(ErrorKind::InvalidData, error) } else { error }
    })?;
    copy.toc.table.verify(index, block).map_err(|mismatch| io::Error::new(ErrorKind::InvalidData, mismatch))?;
    Ok(block)
}
