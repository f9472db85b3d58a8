//! The payload of a span: a view of it for the sender, and the way back to blocks for the receiver.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use cairn_client_protocol::wire::ranges::Span;
use cairn_store::digest::{BLOCK_BYTES, block_len};
use cairn_store::disk::{AlignedBuffer, Holes};

use crate::env::ReadAt;

/// Ranges of a source, without the bytes in between.
pub(super) struct Packed {
    source: Arc<dyn ReadAt>,
    /// Each range of the source, with the packed offset at which it ends.
    extents: Vec<(u64, Range<u64>)>,
}

impl Packed {
    pub(super) fn new(source: Arc<dyn ReadAt>, ranges: Vec<Range<u64>>) -> Self {
        let mut end = 0;
        let place = |data: Range<u64>| {
            end += data.end - data.start;
            (end, data)
        };
        Self { source, extents: ranges.into_iter().map(place).collect() }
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

/// The next block of a span.
pub(super) enum SpanBlock<'a> {
    /// A block that has arrived, with zeros in its holes.
    Arrived(&'a [u8]),
    /// The index of a block that the receiver already has, and room for its bytes.
    Reused(u64, &'a mut [u8]),
}

/// Rebuilds the blocks of one span from its payload.
pub(super) struct Unpacker {
    holes: Holes,
    reused: Vec<u64>,
    /// The part of the span that is still missing.
    rest: Range<u64>,
    /// Room for a block that does not arrive in one piece.
    buffer: Option<AlignedBuffer>,
}

impl Unpacker {
    pub(super) fn new(holes: Holes, span: Span) -> Self {
        Self { holes, reused: span.reused, rest: span.bytes, buffer: None }
    }

    /// Adds the next data, and passes each block that needs no further data to `take`.
    pub(super) fn push(
        &mut self,
        mut data: &[u8],
        mut take: impl FnMut(SpanBlock<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        while !self.rest.is_empty() {
            let at = self.rest.start;
            let (index, filled) = (at / BLOCK_BYTES as u64, usize::try_from(at % BLOCK_BYTES as u64).unwrap_or(0));
            let length = block_len(self.rest.end, index);
            let run = self.holes.run_at(at, length - filled);
            let count = if run.is_hole { run.length } else { run.length.min(data.len()) };
            let mut done = count;
            if self.reused.binary_search(&index).is_ok() {
                take(SpanBlock::Reused(index, self.room(0..length)))?;
                done = length;
            } else if count == 0 {
                break;
            } else if count == length && !run.is_hole {
                take(SpanBlock::Arrived(data.split_off(..count).unwrap_or_default()))?;
            } else {
                let place = self.room(filled..filled + count);
                match run.is_hole {
                    true => place.fill(0),
                    false => place.copy_from_slice(data.split_off(..count).unwrap_or_default()),
                }
                if filled + count == length {
                    take(SpanBlock::Arrived(self.room(0..length)))?;
                }
            }
            self.rest.start += done as u64;
        }
        Ok(())
    }

    fn room(&mut self, part: Range<usize>) -> &mut [u8] {
        self.buffer.get_or_insert_with(|| AlignedBuffer::new(BLOCK_BYTES)).get_mut(part).unwrap_or_default()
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
            for (start, piece, had) in
                [(0, BLOCK_BYTES, 9), (0, BLOCK_BYTES, 0), (block, 70_001, 3), (4 * block, 1, 9)]
            {
                let span = Span::first(&holes, start..size, |index| index == had);
                let packed = Packed::new(source.clone(), span.data.clone());
                assert_eq!(packed.size(), span.data_bytes());
                let mut unpacker = Unpacker::new(holes.clone(), span);
                let mut blocks = Vec::new();
                for at in (0..packed.size().max(1)).step_by(piece) {
                    let mut data = vec![0; piece.min((packed.size() - at) as usize)];
                    packed.read_exact_at(&mut data, at).unwrap();
                    let take = |next: SpanBlock<'_>| {
                        blocks.push(match next {
                            SpanBlock::Arrived(bytes) => bytes.to_vec(),
                            SpanBlock::Reused(index, room) => {
                                source.read_exact_at(room, index * block).map(|()| room.to_vec())?
                            }
                        });
                        Ok(())
                    };
                    unpacker.push(&data, take).unwrap();
                }
                assert!(blocks.iter().eq(source.0[start as usize..].chunks(BLOCK_BYTES)), "{list:?} from {start}");
            }
        }
    }
}
