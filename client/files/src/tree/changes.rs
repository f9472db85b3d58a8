//! Detects changes to a tree while it is packed. Early entries may change while later ones are read, and the stream
//! would then show a state that never existed. So each entry is recorded, and compared in a second walk.
//!
//! A file may grow, provided that it still starts with the bytes that were packed.

use std::collections::VecDeque;
use std::io;

use rustix::fs::{FileType, Stat, fstat};

use super::extent::{self, Data, Extent};
use super::walk::Found;

/// Maximum number of entries that are recorded one by one, with about 150 bytes each. Later ones share a hash: they
/// may not grow, and a change to them is reported for the root.
const RECORDS_MAX: usize = 1_000_000;

/// The state of an entry when it was packed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PackedState {
    /// A database, which may change because a snapshot was packed.
    Snapshot,
    /// A directory, or a further name of a file. Only its identity is compared.
    Inode(u64),
    /// A symbolic link.
    Link(EntryStamp),
    /// A regular file.
    File(EntryStamp, Content),
}

/// The bytes of a file that were packed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Content {
    /// The hash of the [`Data`].
    pub(super) hash: blake3::Hash,
    /// Whether holes were left out.
    pub(super) is_sparse: bool,
}

/// The inode, size and modification time of an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryStamp {
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl EntryStamp {
    #[allow(clippy::unnecessary_cast, reason = "the field types differ between architectures")]
    pub(super) fn of(stat: &Stat) -> Self {
        let modified = (stat.st_mtime as i64, stat.st_mtime_nsec as i64);
        Self { inode: stat.st_ino, size: stat.st_size as u64, modified }
    }
}

/// The result of comparing an entry with its record.
pub(super) enum Comparison {
    None,
    /// Bytes were appended to the file.
    Appended,
    /// The entry at this path was added, removed or modified.
    Other(Vec<u8>),
}

/// The entries that were packed and have not been compared yet, in the order of the walk.
#[derive(Default)]
pub(super) struct Records {
    entries: VecDeque<(Box<[u8]>, PackedState)>,
    /// Whether entries follow that are only hashed.
    is_full: bool,
    /// The hashes of those entries in the first and in the second walk.
    packed: blake3::Hasher,
    compared: blake3::Hasher,
}

impl Records {
    /// Records an entry of the first walk.
    pub(super) fn add(&mut self, found: &Found<'_>, state: PackedState) {
        if self.entries.len() < RECORDS_MAX {
            self.entries.push_back((found.path.into(), state));
        } else {
            self.is_full = true;
            hash(&mut self.packed, found, state == PackedState::Snapshot);
        }
    }

    /// Compares the next entry of the second walk. `is_snapshot` states whether a snapshot was packed in its place.
    pub(super) fn compare(
        &mut self,
        found: &Found<'_>,
        is_snapshot: bool,
        buffer: &mut [u8],
    ) -> io::Result<Comparison> {
        let Some((path, state)) = self.entries.pop_front() else {
            hash(&mut self.compared, found, is_snapshot);
            return Ok(if self.is_full { Comparison::None } else { Comparison::Other(found.path.to_vec()) });
        };
        if *path != *found.path {
            // The path that comes first is the one that the other walk lacks.
            let is_removed = components(&path).lt(components(found.path));
            return Ok(Comparison::Other(if is_removed { path.into() } else { found.path.to_vec() }));
        }
        let now = EntryStamp::of(&found.stat);
        Ok(match state {
            PackedState::Snapshot => Comparison::None,
            PackedState::Inode(inode) if inode == now.inode => Comparison::None,
            PackedState::Link(stamp) | PackedState::File(stamp, _) if stamp == now => Comparison::None,
            PackedState::File(stamp, content) if has_grown(found, stamp, content, buffer)? => Comparison::Appended,
            _ => Comparison::Other(path.into()),
        })
    }

    /// Returns a path that has changed although the second walk has not reported it.
    pub(super) fn finish(mut self) -> Option<Vec<u8>> {
        let removed = self.entries.pop_front().map(|(path, _)| path.into());
        removed.or_else(|| (self.packed.finalize() != self.compared.finalize()).then(Vec::new))
    }
}

fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Returns whether a file is longer than it was, and starts with the same data.
fn has_grown(found: &Found<'_>, was: EntryStamp, packed: Content, buffer: &mut [u8]) -> io::Result<bool> {
    let now = EntryStamp::of(&found.stat);
    if found.kind() != FileType::RegularFile || now.inode != was.inode || now.size < was.size {
        return Ok(false);
    }
    let file = found.open()?;
    let whole = vec![Extent { offset: 0, length: was.size }];
    let mut data = Data::new(&file, if packed.is_sparse { extent::find(&file, was.size) } else { whole });
    while !data.next(buffer)?.is_empty() {}
    // Check the size last: a write updates the time before the size.
    Ok(data.hash() == packed.hash && EntryStamp::of(&fstat(&file)?).size > was.size)
}

fn hash(hasher: &mut blake3::Hasher, found: &Found<'_>, is_snapshot: bool) {
    let EntryStamp { inode, size, modified: (seconds, nanos) } = EntryStamp::of(&found.stat);
    let numbers = match found.kind() {
        _ if is_snapshot => [0; 4],
        // Omit a directory's times: adding or removing an entry changes the hash anyway.
        FileType::Directory => [inode, 0, 0, 0],
        _ => [inode, size, seconds.cast_unsigned(), nanos.cast_unsigned()],
    };
    for number in [found.path.len() as u64].into_iter().chain(numbers) {
        hasher.update(&number.to_le_bytes());
    }
    hasher.update(found.path);
}
