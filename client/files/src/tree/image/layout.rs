//! Gives each record and each page of a file its place in an image, and keeps it there from version to version.
//!
//! This module does no IO.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::ops::Range;

use rangemap::RangeSet;
use rustix::fs::Timespec;

use super::index::{BYTES_MAX, CELL_BYTES, Index, with_time};
use super::placement::{Placement, Space};
use super::{Body, Entry, PAGE, Run};

/// The first estimate of a record's length, in bytes.
const RECORD_BYTES: usize = 2 * CELL_BYTES;

/// A regular file that is to be placed.
#[derive(Clone, Debug)]
pub struct FileData<K> {
    /// The file's identity, which survives a rename.
    pub key: K,
    /// The pages that are not holes.
    pub pages: RangeSet<u64>,
}

/// An entry, with its data if it is a regular file.
pub type Placed<K> = (Entry, Option<FileData<K>>);

/// The cells of the record of each path.
type Records = HashMap<Box<[u8]>, Range<u64>>;

/// The places in an image. Files are identified by keys of the type `K`.
#[derive(Debug)]
pub struct Layout<K> {
    index: Vec<u8>,
    /// The bytes of the index that have changed since [`Layout::take_changes`].
    changed: RangeSet<u64>,
    records: Records,
    cells: Space,
    files: HashMap<K, Placement>,
    /// The files of another writer's image, by path, until the first update has found their keys.
    inherited: HashMap<Vec<u8>, Placement>,
    pages: Space,
}

impl<K: Copy + Eq + Hash> Default for Layout<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Copy + Eq + Hash> Layout<K> {
    /// Creates the layout of an image without entries.
    pub fn new() -> Self {
        let (changed, records, files, inherited) = Default::default();
        Self { index: Vec::new(), changed, records, cells: Space::from(1), files, inherited, pages: Space::from(0) }
    }

    /// Continues the layout of an existing image.
    pub fn of(index: &Index) -> Self {
        let mut layout = Self { index: index.bytes().to_vec(), ..Self::new() };
        layout.pages.claim(0..layout.index.len() as u64 / PAGE);
        for (entry, cells) in index.entries().iter().zip(&index.cells) {
            layout.cells.claim(cells.clone());
            layout.records.insert(entry.path.as_slice().into(), cells.clone());
            if let Some((_, runs)) = entry.file() {
                runs.iter().for_each(|run| layout.pages.claim(run.at..run.at + run.count));
                layout.inherited.insert(entry.path.clone(), Placement::new(runs));
            }
        }
        layout
    }

    /// Gives an inherited file its key before the first update, so that it keeps its pages under another name.
    pub fn identify(&mut self, path: &[u8], key: K) {
        if !self.files.contains_key(&key) {
            self.files.extend(self.inherited.remove(path).map(|placement| (key, placement)));
        }
    }

    /// Returns the index.
    pub fn index(&self) -> &[u8] {
        &self.index
    }

    /// Returns the bytes of the index that have changed since the last call.
    pub fn take_changes(&mut self) -> RangeSet<u64> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the runs of a file. `None` if it is not laid out.
    pub fn runs(&self, file: K) -> Option<&[Run]> {
        self.files.get(&file).map(Placement::runs)
    }

    /// Returns the parts of those runs that have these pages of the file.
    pub fn runs_within(&self, file: K, pages: Range<u64>) -> impl Iterator<Item = Run> {
        self.files.get(&file).map(|placement| placement.within(pages)).into_iter().flatten()
    }

    /// Sets the modification time of an entry. Returns false if that takes a [`Layout::replace`].
    pub fn touch(&mut self, path: &[u8], modified: Timespec) -> bool {
        let Some(cell) = self.records.get(path).map(|cells| cells.start) else { return false };
        let start = self.index.get(cell as usize * CELL_BYTES..).and_then(|record| with_time(record, path, modified));
        start.inspect(|start| self.write(cell, start)).is_some()
    }

    /// Lays out these entries in place of the previous ones. They are read several times, so that they need not all be in
    /// memory. No two files may have the same key. Fails if the index would be too long, and leaves a layout that the
    /// next call completes.
    pub fn update<I: Iterator<Item = Placed<K>>>(&mut self, entries: &dyn Fn() -> I) -> io::Result<()> {
        let mut length = if self.index.is_empty() { entries().count() * RECORD_BYTES } else { self.index.len() };
        loop {
            self.grow_index(length)?;
            let records = std::mem::take(&mut self.records);
            let files = std::mem::take(&mut self.files);
            self.release_unused(records, files, entries());
            if self.add(entries())? {
                return Ok(());
            }
            length = self.cells.end() as usize * CELL_BYTES;
        }
    }

    /// Works like [`Layout::update`], but replaces only these `paths` and `files`. The latter must include those of
    /// `entries`. Returns false if the index must grow, which takes an update.
    pub fn replace<I: Iterator<Item = Placed<K>>>(
        &mut self,
        paths: impl Iterator<Item = Vec<u8>>,
        files: &[K],
        entries: &dyn Fn() -> I,
    ) -> io::Result<bool> {
        let records = paths.filter_map(|path| self.records.remove_entry(path.as_slice())).collect();
        let files = files.iter().filter_map(|key| self.files.remove_entry(key)).collect();
        self.release_unused(records, files, entries());
        self.add(entries())
    }

    /// Writes the records of these entries. Their pages are placed in addition to those that their files already have.
    /// Returns false like [`Layout::replace`].
    pub fn add(&mut self, entries: impl IntoIterator<Item = Placed<K>>) -> io::Result<bool> {
        for (mut entry, file) in entries {
            if let (Body::File { runs, .. }, Some(FileData { key, pages })) = (&mut entry.body, file) {
                let placement = self.files.entry(key).or_default();
                placement.grow(&pages, &mut self.pages);
                *runs = placement.runs().to_vec();
            }
            self.place_record(&entry.encode()?, entry.path.into());
        }
        Ok(self.cells.end() as usize * CELL_BYTES <= self.index.len())
    }

    /// Takes back those of `records` and of the pages of `files` that `entries` still have, and releases the others.
    fn release_unused(
        &mut self,
        mut records: Records,
        mut files: HashMap<K, Placement>,
        entries: impl Iterator<Item = Placed<K>>,
    ) {
        for (entry, file) in entries {
            self.records.extend(records.remove_entry(entry.path.as_slice()));
            let Some(FileData { key, pages }) = file else { continue };
            let mut placement = files.remove(&key).or_else(|| self.inherited.remove(&entry.path)).unwrap_or_default();
            placement.shrink(&pages, &mut self.pages);
            self.files.insert(key, placement);
        }
        for mut placement in files.into_values().chain(std::mem::take(&mut self.inherited).into_values()) {
            placement.shrink(&RangeSet::new(), &mut self.pages);
        }
        for cells in records.into_values() {
            cells.clone().for_each(|cell| self.write(cell, &[0; CELL_BYTES]));
            self.cells.release(cells);
        }
    }

    /// Doubles the index until it has `length` bytes. The pages in its way lose their places.
    fn grow_index(&mut self, length: usize) -> io::Result<()> {
        if length > BYTES_MAX {
            return Err(io::Error::other(format!("the directory's index exceeds {BYTES_MAX} bytes")));
        }
        if length > self.index.len() {
            // Unlike those of `resize`, these zeros take no memory until they are overwritten.
            let mut longer = vec![0; length.next_power_of_two().max(PAGE as usize)];
            longer.splice(..self.index.len(), std::mem::take(&mut self.index));
            self.index = longer;
            let limit = self.index.len() as u64 / PAGE;
            self.files.values_mut().for_each(|placement| placement.vacate(limit));
            self.pages.claim(0..limit);
            self.write(0, &Index::header(self.index.len()));
        }
        Ok(())
    }

    /// Writes the record of a path. It keeps its cells if it still has their number.
    fn place_record(&mut self, record: &[u8], path: Box<[u8]>) {
        let count = (record.len() / CELL_BYTES) as u64;
        let old = self.records.get(&path).cloned().unwrap_or_default();
        if old.end - old.start == count {
            return self.write(old.start, record);
        }
        self.cells.release(old.clone());
        let new = self.cells.take(count);
        old.filter(|cell| !new.contains(cell)).for_each(|cell| self.write(cell, &[0; CELL_BYTES]));
        self.write(new.start, record);
        self.records.insert(path, new);
    }

    /// Writes to the index from this cell on, unless the index is too short.
    fn write(&mut self, cell: u64, bytes: &[u8]) {
        let start = cell as usize * CELL_BYTES;
        let Some(place) = self.index.get_mut(start..start + bytes.len()) else { return };
        let cells = (cell..).zip(place.chunks(CELL_BYTES).zip(bytes.chunks(CELL_BYTES)));
        let changed: Vec<u64> = cells.filter(|(_, (old, new))| old != new).map(|(cell, _)| cell).collect();
        for cells in changed.chunk_by(|cell, next| cell + 1 == *next) {
            let start = cells.first().unwrap_or(&cell) * CELL_BYTES as u64;
            self.changed.insert(start..start + (cells.len() * CELL_BYTES) as u64);
        }
        place.copy_from_slice(bytes);
    }
}
