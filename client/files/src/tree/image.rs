//! Images: a directory in a layout in which no file moves, so that a small change to it is a small patch.
//!
//! ```text
//! header │ record │ 0 │ record │ 0 … ║ pages of a │ pages of b │ 0 … │ more pages of a
//! └────────────── index ─────────────┘
//! ```
//!
//! The index has one record for each entry, in any order. The record of a file names the pages that hold its data. A
//! growing file gains pages, and a rename changes one record. All unused bytes are zeros, so deleted data does not
//! reach later versions. The index comes first, so an image can be unpacked as it arrives.
//!
//! An image starts with a zero byte, and a tar stream never does. Both are versions of the kind `tree`.
//!
//! - `index`: the format and its validation. `layout`: places records and files, for the writer of an image.
//!   `placement`: the pages of one file.
//! - `update`: turns a directory from one image into another. Unpacking is the update of an empty directory.

mod index;
mod layout;
mod placement;
#[cfg(test)]
mod tests;
mod update;

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

use cairn_store::disk::ReadAt;
use cairn_store::patch::PAGE_BYTES;

pub use index::Index;
pub use index::{Body, Entry, Run};
pub use layout::{FileData, Layout, Placed};
pub use update::{Update, read_uncached};

use super::extent::Extent;
use super::owner::Owner;
use super::stream::TarStream;
use super::unpack::broken;
use crate::BUFFER_BYTES;
use cairn_client_protocol::fault::FileFault;

/// Number of bytes by which [`is_image`] recognises an image.
pub const MAGIC_BYTES: usize = index::MAGIC.len();
/// The unit in which an image is allocated, in bytes.
pub const PAGE: u64 = PAGE_BYTES as u64;

/// Returns whether a directory's version that starts with these bytes is an image.
pub fn is_image(start: &[u8]) -> bool {
    start.starts_with(index::MAGIC)
}

/// Unpacks an image of `size` bytes into the empty directory `root`, and gives all entries to `owner`. `root_path` is
/// used in messages.
pub fn unpack(
    image: &mut dyn Read,
    size: u64,
    root: &OwnedFd,
    root_path: &Path,
    owner: Owner,
) -> Result<Index, FileFault> {
    let (empty, index) = (Index::empty(), Index::read(image, size).map_err(broken)?);
    let mut update = Update::begin(root, root_path, owner, &empty, &index)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    for part in crate::parts(index.bytes().len() as u64..size) {
        let bytes = buffer.get_mut(..(part.end - part.start) as usize).unwrap_or_default();
        image.read_exact(bytes).map_err(broken)?;
        update.write(bytes, part.start)?;
    }
    update.finish()?;
    Ok(index)
}

/// Writes the directory in an image as a tar stream. The same image always gives the same stream.
///
/// # Errors
/// `InvalidData` if the index is invalid, or a failed read or write.
pub fn write_tar(image: &dyn ReadAt, target: &mut dyn Write) -> io::Result<()> {
    write_entries(image, target, |runs, buffer, offset| read_file(image, runs, buffer, offset))
}

/// Returns the number of bytes that [`write_tar`] writes. It reads only the index, and fails in the same way.
pub fn tar_size(image: &dyn ReadAt) -> io::Result<u64> {
    let mut counter = Counter(0);
    write_entries(image, &mut counter, |_, _, _| Ok(()))?;
    Ok(counter.0)
}

fn write_entries(
    image: &dyn ReadAt,
    target: &mut dyn Write,
    read: impl Fn(&[Run], &mut [u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let index = Index::read(&mut Sequential { image, at: 0 }, image.size())?;
    let mut stream = TarStream::new(target);
    for entry in index.entries() {
        let (size, runs) = entry.file().unwrap_or_default();
        stream.add(entry, &extents(size, runs), |buffer, offset| read(runs, buffer, offset))?;
    }
    stream.finish()
}

/// Returns the data of a file as a tar stream lists it: the last extent ends with the file, and may be empty.
fn extents(size: u64, runs: &[Run]) -> Vec<Extent> {
    let mut extents: Vec<Extent> = Vec::new();
    for bytes in runs.iter().map(|run| run.bytes(size)).chain(std::iter::once(size..size)) {
        match extents.last_mut() {
            Some(last) if last.offset + last.length == bytes.start => last.length = bytes.end - last.offset,
            _ => extents.push(Extent { offset: bytes.start, length: bytes.end - bytes.start }),
        }
    }
    extents
}

/// Fills `buffer` from `offset` of a file. Its `runs` cover that range.
fn read_file(image: &dyn ReadAt, runs: &[Run], mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    let first = runs.partition_point(|run| run.pages().end * PAGE <= offset);
    for run in runs.iter().skip(first) {
        let length = (run.pages().end * PAGE - offset).min(buffer.len() as u64);
        let Some(part) = buffer.split_off_mut(..length as usize).filter(|part| !part.is_empty()) else { break };
        image.read_exact_at(part, run.at * PAGE + (offset - run.page * PAGE))?;
        offset += length;
    }
    Ok(())
}

/// Counts the bytes that are written to it.
struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads an image from its start.
struct Sequential<'a> {
    image: &'a dyn ReadAt,
    at: u64,
}

impl Read for Sequential<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.image.size() - self.at).min(buffer.len() as u64) as usize;
        self.image.read_exact_at(buffer.get_mut(..length).unwrap_or_default(), self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}
