//! The index of an image. It is untrusted input: an [`Index`] exists only after its validation.
//!
//! The index consists of cells of 64 bytes. The first has [`MAGIC`] and the length of the index. A record starts at a
//! cell with its own length, and is an [`Entry`] in bincode's default encoding. A cell that starts with the length 0
//! is unused. Both lengths are in bytes and little-endian: 8 bytes in the header, and 4 in a record.

use std::io::{self, Read};
use std::ops::{ControlFlow, Range};
use std::path::Path;

use bincode::Options;
use rustix::fs::Timespec;
use serde::{Deserialize, Serialize};

use super::PAGE;
use crate::tree::attributes::Attributes;
use crate::tree::entry::{bad, clean, shown};
use crate::tree::header::modified;
use crate::tree::unpack::split;
use crate::tree::walk::{walk, walk_order};
use crate::tree::{DEPTH_MAX, FILE_BYTES_MAX, PATH_BYTES_MAX};

pub(super) const MAGIC: &[u8; 16] = b"\0cairn image 1\n\0";
pub(super) const CELL_BYTES: usize = 64;
/// Maximum length of an index, in bytes. Readers and writers hold it in memory.
pub(super) const BYTES_MAX: usize = 512 << 20;
const LENGTH_BYTES: usize = size_of::<u32>();

/// A directory, file or link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Path relative to the root. Empty for the root itself.
    pub path: Vec<u8>,
    /// The modification time.
    #[serde(with = "Time")]
    pub modified: Timespec,
    /// The mode, the owner and the extended attributes.
    pub attributes: Attributes,
    /// The type and the content.
    pub body: Body,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Timespec")]
struct Time {
    tv_sec: i64,
    tv_nsec: rustix::fs::Nsecs,
}

/// The type and the content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A directory.
    Folder,
    /// A regular file. Its runs ascend, and the pages between them are holes.
    File {
        /// The size in bytes, with holes.
        size: u64,
        /// The places of its pages in the image.
        runs: Vec<Run>,
    },
    /// A symbolic link with this target, which may point anywhere.
    Symlink(Vec<u8>),
    /// A hard link to an earlier entry.
    Link(Vec<u8>),
}

/// Pages that are consecutive in a file and in the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The first page in the file.
    pub page: u64,
    /// The number of pages.
    pub count: u64,
    /// The first page in the image.
    pub at: u64,
}

impl Run {
    /// Returns the pages of the file.
    pub(crate) fn pages(&self) -> Range<u64> {
        self.page..self.page + self.count
    }

    /// Returns the bytes of a file of `size` bytes.
    pub fn bytes(&self, size: u64) -> Range<u64> {
        self.page * PAGE..size.min(self.pages().end * PAGE)
    }

    /// Returns the place of those bytes in the image.
    pub fn place(&self, size: u64) -> Range<u64> {
        let bytes = self.bytes(size);
        self.at * PAGE..self.at * PAGE + (bytes.end - bytes.start)
    }
}

impl Entry {
    /// Returns the size and the runs of a regular file.
    pub fn file(&self) -> Option<(u64, &[Run])> {
        match &self.body {
            Body::File { size, runs } => Some((*size, runs)),
            _ => None,
        }
    }

    /// Returns the record, padded to whole cells.
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut record = vec![0; LENGTH_BYTES];
        // A limit would take another pass. The layout limits the whole index.
        encoding().with_no_limit().serialize_into(&mut record, self).map_err(io::Error::other)?;
        let length = u32::try_from(record.len() - LENGTH_BYTES).map_err(io::Error::other)?;
        record.splice(..LENGTH_BYTES, length.to_le_bytes());
        record.resize(record.len().next_multiple_of(CELL_BYTES), 0);
        Ok(record)
    }
}

/// Returns the start of the record of `path`, with another time. `None` if the time has another length.
pub(super) fn with_time(record: &[u8], path: &[u8], modified: Timespec) -> Option<Vec<u8>> {
    let old: (&[u8], i64, rustix::fs::Nsecs) =
        encoding().allow_trailing_bytes().deserialize(record.get(LENGTH_BYTES..)?).ok()?;
    let new = encoding().serialize(&(path, modified.tv_sec, modified.tv_nsec)).ok()?;
    let start = [record.get(..LENGTH_BYTES)?, &new].concat();
    (encoding().serialized_size(&old).ok()? == new.len() as u64).then_some(start)
}

fn encoding() -> impl Options {
    bincode::DefaultOptions::new().with_limit(BYTES_MAX as u64)
}

/// The bytes of a file that are in one place of the image.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The bytes of the image.
    pub(super) bytes: Range<u64>,
    /// The number of the entry, and the offset in its file.
    pub(super) entry: usize,
    pub(super) offset: u64,
}

/// The validated index of an image.
#[derive(Debug)]
pub struct Index {
    bytes: Vec<u8>,
    /// The entries, depth first in name order. The root is the first.
    entries: Vec<Entry>,
    /// The cells of each entry's record.
    pub(super) cells: Vec<Range<u64>>,
    /// The data of all files, in the order of the image.
    places: Vec<Place>,
}

impl Index {
    /// Number of leading bytes from which [`Index::length`] follows.
    const HEADER_BYTES: usize = MAGIC.len() + size_of::<u64>();

    /// Returns the index of a directory that has no entries yet, not even its root.
    pub(super) fn empty() -> Self {
        Self { bytes: Vec::new(), entries: Vec::new(), cells: Vec::new(), places: Vec::new() }
    }

    pub(super) fn header(length: usize) -> Vec<u8> {
        [&MAGIC[..], &(length as u64).to_le_bytes()].concat()
    }

    /// Returns the length of the index at the `start` of an image of `size` bytes.
    pub fn length(start: &[u8], size: u64) -> io::Result<usize> {
        let length = start.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes);
        match length.ok_or_else(|| bad("no header of an image"))? {
            length if (PAGE..=size.min(BYTES_MAX as u64)).contains(&length) && length.is_multiple_of(PAGE) => {
                Ok(length as usize)
            }
            length => Err(bad(format!("an index of {length} bytes in an image of {size}"))),
        }
    }

    /// Reads the index at the start of an image of `size` bytes.
    pub fn read(image: &mut dyn Read, size: u64) -> io::Result<Self> {
        let mut bytes = vec![0; Self::HEADER_BYTES];
        image.read_exact(&mut bytes)?;
        let length = Self::length(&bytes, size)?;
        image.take((length - bytes.len()) as u64).read_to_end(&mut bytes)?;
        if bytes.len() < length { Err(io::ErrorKind::UnexpectedEof.into()) } else { Self::parse(bytes, size) }
    }

    /// Validates the whole index of an image of `size` bytes.
    pub fn parse(bytes: Vec<u8>, size: u64) -> io::Result<Self> {
        let mut records = records(&bytes)?;
        records.sort_by(|(one, _), (other, _)| walk_order(&one.path, &other.path));
        let (entries, cells) = records.into_iter().unzip();
        let mut index = Self { bytes, entries, cells, places: Vec::new() };
        if index.entries.first().is_none_or(|root| !root.path.is_empty() || root.body != Body::Folder) {
            return Err(bad("no root directory"));
        }
        for (number, entry) in index.entries.iter().enumerate() {
            let refuse = |why| bad(format!("{:?}, {why}", shown(&entry.path)));
            index.check(number, entry, size).map_err(refuse)?;
            let (size, runs) = entry.file().unwrap_or_default();
            let place = |run: &Run| Place { bytes: run.place(size), entry: number, offset: run.page * PAGE };
            index.places.extend(runs.iter().map(place));
        }
        index.places.sort_unstable_by_key(|place| place.bytes.start);
        match index.places.is_sorted_by(|one, next| one.bytes.end <= next.bytes.start) {
            true => Ok(index),
            false => Err(bad("overlapping extents")),
        }
    }

    /// Checks the entry with this number, in an image of `size` bytes.
    fn check(&self, number: usize, entry: &Entry, size: u64) -> Result<(), &'static str> {
        let Entry { path, modified, body, .. } = entry;
        let earlier = |path: &[u8]| self.entries.get(self.find(path).filter(|found| *found < number)?);
        let is_short = |path: &[u8]| path.len() as u64 <= PATH_BYTES_MAX;
        let require = |holds: bool, why| if holds { Ok(()) } else { Err(why) };
        require((0..1_000_000_000).contains(&modified.tv_nsec), "whose timestamp is out of range")?;
        if let Some(previous) = number.checked_sub(1).and_then(|previous| self.entries.get(previous)) {
            require(previous.path != *path, "more than once")?;
            require(clean(path, false).is_some(), "which may point outside the tree")?;
            require(is_short(path) && names(path).count() <= DEPTH_MAX, "whose path is too long")?;
            let has_folder = earlier(split(path).0).is_some_and(|parent| parent.body == Body::Folder);
            require(has_folder, "whose parent is not a directory")?;
        }
        match body {
            Body::Folder => Ok(()),
            Body::Symlink(target) => require(
                !target.is_empty() && is_short(target) && !target.contains(&0),
                "a link with an invalid target",
            ),
            Body::Link(target) => {
                let is_inode = |first: &Entry| matches!(first.body, Body::File { .. } | Body::Symlink(_));
                require(earlier(target).is_some_and(is_inode), "a hard link to no earlier file")
            }
            Body::File { size: length, runs } => {
                let is_within = |first: u64, count: u64, pages: Range<u64>| {
                    pages.contains(&first) && (1..=pages.end - first).contains(&count)
                };
                let is_valid = |run: &Run| {
                    is_within(run.page, run.count, 0..length.div_ceil(PAGE))
                        && is_within(run.at, run.count, self.bytes.len() as u64 / PAGE..size / PAGE)
                };
                require(
                    *length <= FILE_BYTES_MAX && runs.iter().all(is_valid),
                    "with an extent outside the file or the image",
                )?;
                require(runs.is_sorted_by(|one, next| one.pages().end <= next.page), "with overlapping extents")
            }
        }
    }

    /// Returns the index as it is at the start of its image.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether the directory at `root` has exactly these entries, with their times and sizes.
    pub fn describes(&self, root: &Path) -> bool {
        let (mut entries, mut is_same) = (self.entries.iter().skip(1), true);
        let walked = walk(root, &mut |found| {
            is_same = entries.next().is_some_and(|entry| {
                let has_size = entry.file().is_none_or(|(size, _)| u64::try_from(found.stat.st_size) == Ok(size));
                entry.path == found.path && entry.modified == modified(&found.stat) && has_size
            });
            if is_same { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.is_ok() && is_same && entries.next().is_none()
    }

    /// Returns the entry with this path.
    pub fn entry(&self, path: &[u8]) -> Option<&Entry> {
        self.entries.get(self.find(path)?)
    }

    /// Returns all entries.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the number of the entry with this path.
    pub(super) fn find(&self, path: &[u8]) -> Option<usize> {
        self.entries.binary_search_by(|entry| walk_order(&entry.path, path)).ok()
    }

    /// Returns the parts of `bytes` that hold the data of files.
    pub(super) fn places(&self, bytes: Range<u64>) -> impl Iterator<Item = Place> {
        let later = self.places.iter().skip(self.places.partition_point(|place| place.bytes.end <= bytes.start));
        later.map_while(move |place| {
            let part = place.bytes.start.max(bytes.start)..place.bytes.end.min(bytes.end);
            let offset = place.offset + (part.start - place.bytes.start);
            (!part.is_empty()).then_some(Place { bytes: part, entry: place.entry, offset })
        })
    }
}

/// Decodes the records, and returns each with its cells.
fn records(index: &[u8]) -> io::Result<Vec<(Entry, Range<u64>)>> {
    let (mut records, mut cell) = (Vec::new(), 1);
    while let Some((length, rest)) = index.get(cell * CELL_BYTES..).and_then(<[u8]>::split_first_chunk) {
        let length = u32::from_le_bytes(*length) as usize;
        let body = rest.get(..length).ok_or_else(|| bad("a record that ends beyond the index"))?;
        let end = cell + (LENGTH_BYTES + length).div_ceil(CELL_BYTES);
        if length > 0 {
            let entry = encoding().deserialize(body).map_err(|error| bad(format!("an invalid record: {error}")))?;
            records.push((entry, cell as u64..end as u64));
        }
        cell = end;
    }
    Ok(records)
}

/// Returns the components of a path.
fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}
