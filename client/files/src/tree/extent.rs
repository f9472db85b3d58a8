//! The data extents of a sparse file, and the map that precedes its data in the stream (GNU sparse format 1.0).

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use cairn_store::disk::{looks_sparse, search_holes};

use super::{BLOCK_BYTES, EXTENTS_MAX, padding};

/// Maximum number of digits of a number in a map.
const DIGITS_MAX: usize = 20;
/// The unit in which a file's disk space is counted, in bytes.
pub const SPACE_BYTES: u64 = 512;

/// A range of a file that holds data rather than a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The start, in bytes.
    pub offset: u64,
    /// The length, in bytes.
    pub length: u64,
}

/// Works like `find`, but returns one extent without a search unless the file looks sparse.
pub fn of(file: &File, size: u64) -> Vec<Extent> {
    if looks_sparse(file, size) { find(file, size) } else { vec![Extent { offset: 0, length: size }] }
}

/// Returns whether a file is sparse. One without holes is stored as a plain file, however few blocks it occupies.
pub(super) fn has_holes(extents: &[Extent], size: u64) -> bool {
    extents != [Extent { offset: 0, length: size }]
}

/// Returns the extents of the first `size` bytes of a file. The last extent ends at `size`, and may be empty.
pub(super) fn find(file: &File, size: u64) -> Vec<Extent> {
    let (mut found, mut at) = (Vec::new(), 0);
    // Further holes are stored as zeros.
    for hole in search_holes(file, size).take(EXTENTS_MAX - 1) {
        found.extend((at < hole.start).then(|| Extent { offset: at, length: hole.start - at }));
        at = hole.end;
    }
    found.push(Extent { offset: at, length: size - at });
    found
}

/// A reader of the data in a file's extents, which also hashes it.
pub(super) struct Data<'a> {
    file: &'a File,
    /// The parts of the extents that have not been read yet.
    left: VecDeque<Extent>,
    hasher: blake3::Hasher,
}

impl<'a> Data<'a> {
    pub(super) fn new(file: &'a File, extents: Vec<Extent>) -> Self {
        let left = extents.into_iter().filter(|extent| extent.length > 0).collect();
        Self { file, left, hasher: blake3::Hasher::new() }
    }

    /// Reads the next bytes into `buffer` and returns them. Returns no bytes at the end, and `UnexpectedEof` if the
    /// file has shrunk.
    pub(super) fn next<'b>(&mut self, buffer: &'b mut [u8]) -> io::Result<&'b [u8]> {
        let Some(Extent { offset, length }) = self.left.pop_front() else { return Ok(&[]) };
        let most = buffer.len().min(usize::try_from(length).unwrap_or(usize::MAX));
        let bytes = buffer.get_mut(..most).unwrap_or_default();
        self.file.read_exact_at(bytes, offset)?;
        self.hasher.update(bytes);
        if length > most as u64 {
            self.left.push_front(Extent { offset: offset + most as u64, length: length - most as u64 });
        }
        Ok(bytes)
    }

    /// Returns the hash of the bytes that were read.
    pub(super) fn hash(&self) -> blake3::Hash {
        self.hasher.finalize()
    }
}

/// Encodes the map for the stream.
pub(super) fn write(extents: &[Extent]) -> Vec<u8> {
    let mut text = format!("{}\n", extents.len());
    for extent in extents {
        text.push_str(&format!("{}\n{}\n", extent.offset, extent.length));
    }
    let mut map = text.into_bytes();
    let filled = map.len() as u64;
    map.resize(map.len() + usize::try_from(padding(filled)).unwrap_or(0), 0);
    map
}

/// Reads the map of a file of `size` bytes. Returns the extents and the length of the map in bytes.
pub(super) fn read(stream: &mut impl Read, size: u64) -> io::Result<(Vec<Extent>, u64)> {
    let mut map = Map { stream, block: [0; BLOCK_BYTES as usize], at: BLOCK_BYTES as usize, length: 0 };
    let count = map.number()?;
    if count > EXTENTS_MAX as u64 {
        return Err(bad("too many extents"));
    }
    let (mut extents, mut end) = (Vec::new(), 0);
    for _ in 0..count {
        let extent = Extent { offset: map.number()?, length: map.number()? };
        if extent.offset < end {
            return Err(bad("overlapping extents"));
        }
        end = extent
            .offset
            .checked_add(extent.length)
            .filter(|end| *end <= size)
            .ok_or_else(|| bad("an extent beyond its end"))?;
        extents.push(extent);
    }
    Ok((extents, map.length))
}

/// A reader of a map. It reads one block at a time, because the data starts after the map's last block.
struct Map<'a, R> {
    stream: &'a mut R,
    block: [u8; BLOCK_BYTES as usize],
    at: usize,
    length: u64,
}

impl<R: Read> Map<'_, R> {
    fn number(&mut self) -> io::Result<u64> {
        let mut digits = String::new();
        loop {
            match self.byte()? {
                b'\n' => return digits.parse().map_err(|_| bad("a map that is not a list of numbers")),
                digit if digit.is_ascii_digit() && digits.len() < DIGITS_MAX => digits.push(char::from(digit)),
                _ => return Err(bad("a map that is not a list of numbers")),
            }
        }
    }

    fn byte(&mut self) -> io::Result<u8> {
        if self.at == self.block.len() {
            self.stream.read_exact(&mut self.block)?;
            self.at = 0;
            self.length += BLOCK_BYTES;
        }
        let byte = self.block.get(self.at).copied().unwrap_or_default();
        self.at += 1;
        Ok(byte)
    }
}

fn bad(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a sparse file with {what}"))
}
