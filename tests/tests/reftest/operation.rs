//! The file operations, and their random choice. `actor.py` has a function for each.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::path::PathBuf;

use cairn_tests::chance::Chance;
use serde::Serialize;

use super::tree::Listing;

/// Few names, so that operations often meet. The last does not fit into a tar header.
const NAMES: [(&str, usize); 6] = [("a", 1), ("b", 1), ("c", 1), ("d", 1), (".e é", 1), ("f", 101)];
/// Number of descriptors that the program may keep, and likewise of maps.
const SLOTS: u64 = 2;
const PAGE_BYTES: u64 = 4096;

/// Pseudo-random bytes for a place in a file.
#[derive(Debug, Serialize)]
pub(super) struct Data {
    at: u64,
    length: u64,
    /// With 0, the bytes are zeros.
    seed: u64,
}

/// An operation opens and closes its own files, unless it has a slot.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    /// Writes with a further flag of `open`.
    Write(PathBuf, &'static str, Data),
    /// Writes, and restores the modification time.
    WriteBackdated(PathBuf, Data),
    /// Maps, reads, stores and unmaps.
    WriteMapped(PathBuf, Data),
    /// Writes a file without a name, and then links it.
    WriteUnnamed(PathBuf, Data),
    /// Writes a new file, and renames it to the path.
    Replace(PathBuf, Data),
    Truncate(PathBuf, u64),
    Fallocate(PathBuf, &'static str, Data),
    CopyRange(PathBuf, PathBuf, Data),
    Rename(PathBuf, PathBuf),
    Exchange(PathBuf, PathBuf),
    Link(PathBuf, PathBuf),
    Symlink(PathBuf, u64),
    Mkdir(PathBuf),
    Remove(PathBuf),
    Chmod(PathBuf, u32),
    /// Sets an extended attribute, or removes it with 0.
    Tag(PathBuf, u64),
    Fsync(PathBuf),
    /// Drops a file's cached pages.
    Evict(PathBuf),
    Read(PathBuf),
    /// Reports whether a kept descriptor has locked the file.
    TryLock(PathBuf),
    /// Opens and locks a file, and keeps the descriptor in a slot.
    Hold(u64, PathBuf),
    WriteHeld(u64, Data),
    SyncHeld(u64),
    Close(u64),
    /// Maps a file, closes it, and keeps the map in a slot.
    Map(u64, PathBuf),
    Store(u64, Data),
    Msync(u64),
    Unmap(u64),
}

impl Operation {
    /// Returns whether the operation waits for a version under `--sync`.
    pub(super) fn is_sync(&self) -> bool {
        matches!(self, Self::Write(_, "O_DSYNC", _) | Self::Fsync(_) | Self::SyncHeld(_) | Self::Msync(_))
    }
}

/// The slots that the program has filled.
#[derive(Default)]
pub(super) struct Slots {
    descriptors: BTreeSet<u64>,
    maps: BTreeSet<u64>,
}

/// Chooses one operation that fits a directory. Some operations fail, such as a rename of a directory into itself.
pub(super) struct Chooser<'a> {
    pub(super) chance: &'a mut Chance,
    pub(super) listing: Listing,
    pub(super) is_single_file: bool,
}

impl Chooser<'_> {
    /// Returns an operation that leaves nothing open.
    pub(super) fn brief(&mut self) -> Operation {
        let file = self.file();
        let data = self.data(&file);
        match self.chance.below(30) {
            // These would add or remove a name.
            0..=1 if self.is_single_file => Operation::Replace(file, data),
            12 | 17..=23 if self.is_single_file => Operation::WriteMapped(file, data),
            0..=1 => Operation::Write(self.name(), "O_CREAT", data),
            2..=5 => Operation::Write(file, self.one(&["O_CREAT", "O_APPEND", "O_TRUNC", "O_DSYNC"]), data),
            6..=7 => Operation::Write(file, "O_DIRECT", aligned(&data)),
            8 => Operation::WriteBackdated(file, data),
            9..=11 => Operation::WriteMapped(file, data),
            12 => Operation::WriteUnnamed(self.name(), data),
            13 => Operation::Truncate(file, data.at),
            14..=15 => Operation::Fallocate(file, self.one(&["punch", "punch", "zero", "extend"]), data),
            16 => Operation::CopyRange(self.file(), file, data),
            17..=18 => Operation::Rename(self.entry(), self.name()),
            19 => Operation::Exchange(self.entry(), self.entry()),
            20 => Operation::Link(file, self.name()),
            21 => Operation::Symlink(self.name(), data.seed),
            22 => Operation::Mkdir(self.name()),
            // An emptied directory would be loaded again at the next start.
            23 if self.listing.len() > NAMES.len() => Operation::Remove(self.entry()),
            24 => Operation::Chmod(self.entry(), self.one(&[0o700, 0o750, 0o755])),
            25 => Operation::Tag(self.entry(), self.chance.below(4)),
            26 => Operation::Evict(file),
            27 => Operation::Read(file),
            28 => Operation::TryLock(file),
            _ => self.fsync(),
        }
    }

    /// Returns an operation on a descriptor or a map that the program keeps.
    pub(super) fn lasting(&mut self, slots: &mut Slots) -> Operation {
        let file = self.file();
        if !self.listing.get(&file).is_some_and(Metadata::is_file) {
            return self.brief();
        }
        let data = self.data(&file);
        let slot = self.chance.below(SLOTS);
        match self.chance.below(12) {
            0..=5 if slots.descriptors.insert(slot) => Operation::Hold(slot, file),
            0..=3 => Operation::WriteHeld(slot, data),
            4 => Operation::SyncHeld(slot),
            5 => Operation::Close(slots.descriptors.take(&slot).unwrap()),
            _ if slots.maps.insert(slot) => Operation::Map(slot, file),
            6..=9 => Operation::Store(slot, data),
            10 => Operation::Msync(slot),
            _ => Operation::Unmap(slots.maps.take(&slot).unwrap()),
        }
    }

    /// Returns a write that leaves the modification time as it is.
    pub(super) fn backdated(&mut self) -> Operation {
        let file = self.file();
        let data = self.data(&file);
        Operation::WriteBackdated(file, data)
    }

    pub(super) fn fsync(&mut self) -> Operation {
        Operation::Fsync(self.existing(|entry| !entry.is_symlink()))
    }

    fn data(&mut self, file: &PathBuf) -> Data {
        let size = self.listing.get(file).filter(|entry| entry.is_file()).map_or(0, Metadata::len);
        let reach = self.one(&[0, size, size, size, size + 20 * PAGE_BYTES]);
        let longest = self.one(&[16, PAGE_BYTES, 5 * PAGE_BYTES, 200 * PAGE_BYTES]);
        let seed = if self.chance.percent(10) { 0 } else { self.chance.below(10_000) };
        let data = Data { at: self.chance.between(0, reach), length: self.chance.between(1, longest), seed };
        if self.chance.percent(30) { aligned(&data) } else { data }
    }

    fn file(&mut self) -> PathBuf {
        self.existing(Metadata::is_file)
    }

    fn entry(&mut self) -> PathBuf {
        self.existing(|_| true)
    }

    /// Returns a path that may or may not exist.
    fn name(&mut self) -> PathBuf {
        let dir = if self.chance.percent(50) { PathBuf::new() } else { self.existing(Metadata::is_dir) };
        let (text, count) = self.one(&NAMES);
        dir.join(text.repeat(count))
    }

    fn existing(&mut self, fits: fn(&Metadata) -> bool) -> PathBuf {
        let paths: Vec<_> = self.listing.iter().filter(|(_, entry)| fits(entry)).map(|(path, _)| path).collect();
        if paths.is_empty() { "a".into() } else { self.chance.one(&paths).into() }
    }

    fn one<T: Copy>(&mut self, of: &[T]) -> T {
        *self.chance.one(of)
    }
}

fn aligned(data: &Data) -> Data {
    Data { at: data.at - data.at % PAGE_BYTES, length: data.length.next_multiple_of(PAGE_BYTES), seed: data.seed }
}
