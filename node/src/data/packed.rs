//! The data of a span without its holes: a view of it for the sender, and the way back to blocks for the receiver.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use cairn_store::digest::{BLOCK_BYTES, block_len};
use cairn_store::disk::Holes;

use crate::env::ReadAt;

/// The data of one span, without the holes in between.
pub(super) struct Packed {
    source: Arc<dyn ReadAt>,
    /// Each range of data in the source, with the packed offset at which it ends.
    extents: Vec<(u64, Range<u64>)>,
}

impl Packed {
    pub(super) fn new(source: Arc<dyn ReadAt>, holes: &Holes, span: Range<u64>) -> Self {
        let mut end = 0;
        let place = |data: Range<u64>| {
            end += data.end - data.start;
            (end, data)
        };
        Self { source, extents: holes.data(span).map(place).collect() }
    }
}

impl ReadAt for Packed {
    fn size(&self) -> u64 {
        self.extents.last().map_or(0, |(end, _)| *end)
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            let extent = self.extent_at(offset);
            if extent.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let length = usize::try_from(extent.end - extent.start).unwrap_or(usize::MAX).min(buffer.len());
            let (now, later) = buffer.split_at_mut(length);
            self.source.read_exact_at(now, extent.start)?;
            buffer = later;
            offset += length as u64;
        }
        Ok(())
    }

    fn unchanged(&self) -> io::Result<bool> {
        self.source.unchanged()
    }

    fn file(&self) -> Option<&File> {
        self.source.file()
    }

    fn extent_at(&self, offset: u64) -> Range<u64> {
        let found = self.extents.get(self.extents.partition_point(|(end, _)| *end <= offset));
        found.map_or(0..0, |(end, data)| data.end - (end - offset)..data.end)
    }

    fn holes(&self) -> Holes {
        Holes::default()
    }
}

/// Rebuilds the blocks of one span from its data.
pub(super) struct Unpacker {
    holes: Holes,
    /// The part of the span that is still missing.
    rest: Range<u64>,
    /// The current block. It is zero wherever no data has been placed.
    block: Vec<u8>,
    has_data: bool,
}

impl Unpacker {
    pub(super) fn new(holes: Holes, span: Range<u64>) -> Self {
        Self { holes, rest: span, block: vec![0; BLOCK_BYTES], has_data: false }
    }

    /// Adds the next data, and passes each block that needs no further data to `take`.
    pub(super) fn push(&mut self, mut data: &[u8], mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        while !self.rest.is_empty() {
            let at = self.rest.start;
            let length = block_len(self.rest.end, at / BLOCK_BYTES as u64);
            let filled = usize::try_from(at % BLOCK_BYTES as u64).unwrap_or(0);
            let mut run = self.holes.run_at(at, length - filled);
            if !run.is_hole {
                if data.is_empty() {
                    break;
                }
                run.length = run.length.min(data.len());
                let (now, later) = data.split_at(run.length);
                if let Some(place) = self.block.get_mut(filled..filled + run.length) {
                    place.copy_from_slice(now);
                }
                data = later;
                self.has_data = true;
            }
            self.rest.start += run.length as u64;
            if filled + run.length == length {
                take(self.block.get(..length).unwrap_or_default())?;
                if std::mem::take(&mut self.has_data) {
                    self.block = vec![0; BLOCK_BYTES];
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Memory(Vec<u8>);

    impl ReadAt for Memory {
        fn size(&self) -> u64 {
            self.0.len() as u64
        }

        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            buffer.copy_from_slice(&self.0[offset as usize..][..buffer.len()]);
            Ok(())
        }

        fn unchanged(&self) -> io::Result<bool> {
            Ok(true)
        }

        fn file(&self) -> Option<&File> {
            None
        }
    }

    #[test]
    fn packed_data_unpacks_to_the_original_blocks() {
        let block = BLOCK_BYTES as u64;
        let size = 4 * block + 100;
        let lists: [&[(u64, u64)]; 4] = [
            &[(0, size)],
            &[(0, 7), (block - 1, block + 1), (3 * block, size)],
            &[(5, 2 * block), (2 * block + 1, size - 1)],
            &[(block, 2 * block)],
        ];
        for list in lists {
            let holes = Holes::checked(size, list.iter().map(|(start, end)| *start..*end).collect()).unwrap();
            let mut bytes: Vec<u8> = (0..size).map(|at| 1 + (at % 251) as u8).collect();
            list.iter().for_each(|(start, end)| bytes[*start as usize..*end as usize].fill(0));
            let source = Arc::new(Memory(bytes));
            for (start, piece) in [(0, BLOCK_BYTES), (block, 70_001), (4 * block, 1)] {
                let packed = Packed::new(source.clone(), &holes, start..size);
                assert_eq!(packed.size(), holes.data_bytes(start..size));
                let mut unpacker = Unpacker::new(holes.clone(), start..size);
                let mut blocks = Vec::new();
                for at in (0..packed.size().max(1)).step_by(piece) {
                    let mut data = vec![0; piece.min((packed.size() - at) as usize)];
                    packed.read_exact_at(&mut data, at).unwrap();
                    let take = |block: &[u8]| {
                        blocks.push(block.to_vec());
                        Ok(())
                    };
                    unpacker.push(&data, take).unwrap();
                }
                assert!(blocks.iter().eq(source.0[start as usize..].chunks(BLOCK_BYTES)), "{list:?} from {start}");
            }
        }
    }
}
