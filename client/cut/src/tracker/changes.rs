//! The changes to a directory since its last cut, in bounded memory.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::path::PathBuf;

use cairn_client_files::tree::image::PAGE;
use rangemap::RangeSet;

use super::trace::Trace;
use crate::stamp::Inode;

/// Maximum number of inodes, names and ranges. Each takes 50 to 600 bytes.
const ITEMS_MAX: usize = 1 << 19;
/// At that limit, ranges are rounded to a unit with this many more bits, at most this often.
const COARSENING_BITS: u32 = 3;
const COARSENINGS_MAX: u32 = 5;
/// All bytes that a file can have.
pub(super) const WHOLE: Range<u64> = 0..u64::MAX;

/// One change to a directory.
#[derive(Clone, Debug)]
pub enum Change<'a> {
    /// These bytes of a file are written, or are cleared after a [`Change::Attributes`]. A truncation changes all bytes
    /// from the new end on.
    Bytes(Inode, Range<u64>),
    /// The mode, owner, times, extended attributes or allocation of an inode are set, or it gets a further name.
    Attributes(Inode),
    /// This name in this directory is created, removed or renamed.
    Name(Inode, &'a OsStr),
    /// A regular file has just been created. An earlier file may have had its inode.
    Created(Inode),
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The inodes that have changed in any way, with their changed bytes.
    pub(super) inodes: HashMap<Inode, RangeSet<u64>>,
    /// Those of them that have had other changes than writes.
    reshaped: HashSet<Inode>,
    pub(super) names: HashSet<(Inode, OsString)>,
    /// The path of each inode at its first change, unless it is new or has none.
    pub(super) paths: HashMap<Inode, PathBuf>,
    pub(super) traces: HashMap<Inode, Trace>,
    /// Whether changes were forgotten for lack of memory, so that anything may have changed.
    pub(super) has_overflowed: bool,
    /// The number of distinct bytes that were written.
    pub(super) written: u64,
    ranges: usize,
    coarsenings: u32,
}

impl Changes {
    pub(super) fn add(&mut self, change: Change<'_>) {
        if let Change::Attributes(inode) | Change::Created(inode) = change {
            self.reshaped.insert(inode);
        }
        match change {
            Change::Bytes(file, bytes) => self.add_bytes(file, bytes),
            Change::Attributes(inode) => self.add_bytes(inode, 0..0),
            Change::Created(file) => self.add_bytes(file, WHOLE),
            Change::Name(folder, name) => {
                self.add_bytes(folder, 0..0);
                self.names.insert((folder, name.into()));
            }
        }
        if self.items() > ITEMS_MAX {
            self.shrink();
        }
    }

    /// Returns whether an inode may have changed.
    pub(super) fn has(&self, inode: Inode) -> bool {
        self.has_overflowed || self.inodes.contains_key(&inode)
    }

    /// Returns whether a change writes to a file that was neither created nor emptied since the last cut.
    pub(super) fn is_update(&self, change: &Change<'_>) -> bool {
        let Change::Bytes(file, bytes) = change else { return false };
        bytes.end != WHOLE.end && !self.is_whole(*file)
    }

    /// Returns whether a file was created or emptied since the last cut.
    pub(super) fn is_whole(&self, file: Inode) -> bool {
        self.inodes.get(&file).and_then(RangeSet::first) == Some(&WHOLE)
    }

    /// Returns the writes to a file, if it has no other change and each of its changed pages was written.
    pub(super) fn plain_writes(&self, file: Inode) -> Option<&Trace> {
        self.traces.get(&file).filter(|_| self.coarsenings == 0 && !self.reshaped.contains(&file))
    }

    fn add_bytes(&mut self, file: Inode, bytes: Range<u64>) {
        let known = self.inodes.entry(file).or_default();
        if bytes.is_empty() {
            return;
        }
        // The range of a creation or truncation has no data, and hides the writes that follow it.
        let is_new = known.get(&bytes.start).is_none_or(|range| range.end < bytes.end || range.end == WHOLE.end);
        if is_new && bytes.end != WHOLE.end {
            self.written = self.written.saturating_add(bytes.end - bytes.start);
        }
        self.ranges -= known.len();
        known.insert(rounded(&bytes, self.coarsenings));
        self.ranges += known.len();
    }

    fn items(&self) -> usize {
        self.inodes.len() + self.names.len() + self.ranges
    }

    /// Frees half of the items, by joining ranges or else by forgetting everything.
    fn shrink(&mut self) {
        while self.items() > ITEMS_MAX / 2 {
            if self.coarsenings == COARSENINGS_MAX {
                *self = Self { has_overflowed: true, written: self.written, ..Self::default() };
                return;
            }
            self.coarsenings += 1;
            for known in self.inodes.values_mut() {
                *known = known.iter().map(|bytes| rounded(bytes, self.coarsenings)).collect();
            }
            self.ranges = self.inodes.values().map(RangeSet::len).sum();
        }
    }
}

fn rounded(bytes: &Range<u64>, coarsenings: u32) -> Range<u64> {
    let unit = PAGE << (coarsenings * COARSENING_BITS);
    bytes.start / unit * unit..bytes.end.checked_next_multiple_of(unit).unwrap_or(WHOLE.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_to_an_older_file_is_an_update() {
        let mut changes = Changes::default();
        changes.add(Change::Created((0, 1)));
        changes.add(Change::Bytes((0, 2), 0..1));
        assert_eq!([1, 2, 3].map(|file| changes.is_update(&Change::Bytes((0, file), 0..1))), [false, true, true]);
    }

    #[test]
    fn too_many_ranges_are_joined_and_too_many_inodes_overflow() {
        let mut changes = Changes::default();
        let items = 0..ITEMS_MAX as u64;
        items.clone().for_each(|at| changes.add(Change::Bytes((0, 0), 2 * at * PAGE..2 * at * PAGE + 1)));
        assert_eq!(changes.inodes[&(0, 0)].first(), Some(&(0..2 * items.end * PAGE)));
        assert!(!changes.has((1, 0)));

        items.for_each(|number| changes.add(Change::Attributes((0, number))));
        assert!(changes.has((1, 0)) && changes.items() < 10);
    }
}
