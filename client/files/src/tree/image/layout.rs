//! Gives each record and each page of a file its place in an image, and keeps it there from version to version.
//!
//! This module does no IO.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::ops::Range;

use rangemap::{RangeMap, RangeSet};
use rustix::fs::Timespec;

use super::index::{BYTES_MAX, CELL_BYTES, Index, with_time};
use super::{Body, Entry, PAGE, Run};

/// A file that grows gets this fraction of its pages as spare ones, within these bounds. It then has few runs.
const SPARE_DIVISOR: u64 = 4;
const SPARE_PAGES_MIN: u64 = 4;
const SPARE_PAGES_MAX: u64 = 4096;
/// The first estimate of a record's length, in bytes.
const RECORD_BYTES: usize = 2 * CELL_BYTES;

/// A regular file that is to be placed.
#[derive(Debug)]
pub struct FileData<K> {
    /// The file's identity, which survives a rename.
    pub key: K,
    /// The pages that are not holes.
    pub pages: RangeSet<u64>,
}

/// An entry, with its data if it is a regular file.
pub type Placed<K> = (Entry, Option<FileData<K>>);

/// The places in an image. Files are identified by keys of the type `K`.
#[derive(Debug)]
pub struct Layout<K> {
    index: Vec<u8>,
    /// The bytes of the index that have changed since [`Layout::take_changes`].
    changed: RangeSet<u64>,
    /// The cells of the record of each path.
    records: HashMap<Vec<u8>, Range<u64>>,
    cells: Space,
    files: HashMap<K, Placement>,
    /// The files of another writer's image, by path, until the first update has found their keys.
    inherited: HashMap<Vec<u8>, Placement>,
    pages: Space,
}

/// The unused units of a space that has no end.
#[derive(Debug)]
struct Space(RangeSet<u64>);

impl Space {
    fn from(first: u64) -> Self {
        Self(std::iter::once(first..u64::MAX).collect())
    }

    /// Takes the first `count` consecutive units.
    fn take(&mut self, count: u64) -> Range<u64> {
        let start = self.0.iter().find(|free| free.end - free.start >= count).map_or(0, |free| free.start);
        self.claim(start..start + count);
        start..start + count
    }

    fn claim(&mut self, units: Range<u64>) {
        if !units.is_empty() {
            self.0.remove(units);
        }
    }

    fn release(&mut self, units: Range<u64>) {
        if !units.is_empty() {
            self.0.insert(units);
        }
    }

    /// Returns the unit after the last one that is in use.
    fn end(&self) -> u64 {
        self.0.last().map_or(0, |free| free.start)
    }
}

/// The pages of the image that belong to one file.
#[derive(Debug, Default)]
struct Placement {
    /// For pages of the file, the distance to their place in the image. It wraps around.
    shifts: RangeMap<u64, u64>,
    /// The pages of the image into which the file grows.
    spare: Range<u64>,
}

impl Placement {
    fn runs(&self) -> impl Iterator<Item = Run> {
        let run = |(pages, shift): (&Range<u64>, &u64)| Run {
            page: pages.start,
            count: pages.end - pages.start,
            at: pages.start.wrapping_add(*shift),
        };
        self.shifts.iter().map(run)
    }

    fn insert(&mut self, run: Run) {
        self.shifts.insert(run.pages(), run.at.wrapping_sub(run.page));
    }

    /// Releases the places of all pages but the `wanted` ones.
    fn shrink(&mut self, wanted: &RangeSet<u64>, space: &mut Space) {
        for run in self.runs().collect::<Vec<_>>() {
            for gone in wanted.gaps(&run.pages()) {
                space.release(run.at + (gone.start - run.page)..run.at + (gone.end - run.page));
                self.shifts.remove(gone);
            }
        }
        if self.shifts.is_empty() {
            space.release(std::mem::take(&mut self.spare));
        }
    }

    /// Places the `wanted` pages that have no place yet.
    fn grow(&mut self, wanted: &RangeSet<u64>, space: &mut Space) {
        let spare = match self.runs().map(|run| run.count).sum::<u64>() {
            0 => 0,
            placed => (placed / SPARE_DIVISOR).clamp(SPARE_PAGES_MIN, SPARE_PAGES_MAX),
        };
        for mut pages in wanted.iter().flat_map(|pages| self.shifts.gaps(pages)).collect::<Vec<_>>() {
            while !pages.is_empty() {
                if self.spare.is_empty() {
                    self.spare = space.take(pages.end - pages.start + spare);
                }
                let count = (pages.end - pages.start).min(self.spare.end - self.spare.start);
                self.insert(Run { page: pages.start, count, at: self.spare.start });
                pages.start += count;
                self.spare.start += count;
            }
        }
    }

    /// Gives up all places before the page `limit` of the image.
    fn vacate(&mut self, limit: u64) {
        for run in self.runs().filter(|run| run.at < limit).collect::<Vec<_>>() {
            self.shifts.remove(run.page..run.page + run.count.min(limit - run.at));
        }
        self.spare = self.spare.start.max(limit)..self.spare.end.max(limit);
    }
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
            layout.records.insert(entry.path.clone(), cells.clone());
            for run in entry.file().unwrap_or_default().1 {
                layout.pages.claim(run.at..run.at + run.count);
                layout.inherited.entry(entry.path.clone()).or_default().insert(*run);
            }
        }
        layout
    }

    /// Returns the index.
    pub fn index(&self) -> &[u8] {
        &self.index
    }

    /// Returns the bytes of the index that have changed since the last call.
    pub fn take_changes(&mut self) -> RangeSet<u64> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the runs of a file.
    pub fn runs(&self, file: K) -> impl Iterator<Item = Run> {
        self.files.get(&file).into_iter().flat_map(Placement::runs)
    }

    /// Returns the bytes of the image that hold the pages with these bytes of a file.
    pub fn places(&self, file: K, bytes: &Range<u64>) -> Vec<Range<u64>> {
        let wanted = bytes.start / PAGE..bytes.end.div_ceil(PAGE);
        let runs = self.files.get(&file).into_iter().flat_map(|placement| placement.shifts.overlapping(&wanted));
        let place = |(pages, shift): (&Range<u64>, &u64)| {
            pages.start.max(wanted.start).wrapping_add(*shift) * PAGE
                ..pages.end.min(wanted.end).wrapping_add(*shift) * PAGE
        };
        runs.map(place).collect()
    }

    /// Sets the modification time of an entry. Returns false if that takes a [`Layout::replace`].
    pub fn touch(&mut self, path: &[u8], modified: Timespec) -> bool {
        let Some(cell) = self.records.get(path).map(|cells| cells.start) else { return false };
        let start = self.index.get(cell as usize * CELL_BYTES..).and_then(|record| with_time(record, path, modified));
        start.inspect(|start| self.write(cell, start)).is_some()
    }

    /// Lays out these entries in place of the previous ones, and fills in the runs of the files. No two files may have
    /// the same key. Fails if the index would be too long, and leaves a layout that the next call completes.
    pub fn update(&mut self, entries: &mut [Placed<K>]) -> io::Result<()> {
        let mut length = if self.index.is_empty() { entries.len() * RECORD_BYTES } else { self.index.len() };
        loop {
            self.grow_index(length)?;
            let paths: Vec<Vec<u8>> = self.records.keys().cloned().collect();
            let files: Vec<K> = self.files.keys().copied().collect();
            if self.replace(&paths, &files, entries)? {
                return Ok(());
            }
            length = self.cells.end() as usize * CELL_BYTES;
        }
    }

    /// Works like [`Layout::update`], but replaces only these `paths` and `files`. They must include those of `entries`.
    /// Returns false if the index must grow, which takes an update.
    pub fn replace(&mut self, paths: &[Vec<u8>], files: &[K], entries: &mut [Placed<K>]) -> io::Result<bool> {
        self.shrink_files(files, entries);
        self.grow_files(entries);
        let records = entries.iter().map(|(entry, _)| Ok((entry.path.as_slice(), entry.encode()?)));
        self.place_records(paths, &records.collect::<io::Result<Vec<_>>>()?);
        Ok(self.cells.end() as usize * CELL_BYTES <= self.index.len())
    }

    /// Releases the pages of `files` that no entry has any more.
    fn shrink_files(&mut self, files: &[K], entries: &[Placed<K>]) {
        let mut gone: HashMap<K, Placement> = files.iter().filter_map(|key| self.files.remove_entry(key)).collect();
        for (entry, file) in entries {
            let Some(FileData { key, pages }) = file else { continue };
            let mut placement = gone.remove(key).or_else(|| self.inherited.remove(&entry.path)).unwrap_or_default();
            placement.shrink(pages, &mut self.pages);
            self.files.insert(*key, placement);
        }
        for mut placement in gone.into_values().chain(std::mem::take(&mut self.inherited).into_values()) {
            placement.shrink(&RangeSet::new(), &mut self.pages);
        }
    }

    fn grow_files(&mut self, entries: &mut [Placed<K>]) {
        for (entry, file) in entries {
            if let (Body::File { runs, .. }, Some(FileData { key, pages })) = (&mut entry.body, file) {
                let placement = self.files.entry(*key).or_default();
                placement.grow(pages, &mut self.pages);
                *runs = placement.runs().collect();
            }
        }
    }

    /// Doubles the index until it has `length` bytes. The pages in its way lose their places.
    fn grow_index(&mut self, length: usize) -> io::Result<()> {
        if length > BYTES_MAX {
            return Err(io::Error::other(format!("the directory's index exceeds {BYTES_MAX} bytes")));
        }
        if length > self.index.len() {
            self.index.resize(length.next_power_of_two().max(PAGE as usize), 0);
            let limit = self.index.len() as u64 / PAGE;
            self.files.values_mut().for_each(|placement| placement.vacate(limit));
            self.pages.claim(0..limit);
            self.write(0, &Index::header(self.index.len()));
        }
        Ok(())
    }

    /// Writes `records` in place of those of `paths`. A record keeps its cells if it still has their number.
    fn place_records(&mut self, paths: &[Vec<u8>], records: &[(&[u8], Vec<u8>)]) {
        let count = |record: &[u8]| (record.len() / CELL_BYTES) as u64;
        let mut gone: HashMap<_, _> = paths.iter().filter_map(|path| self.records.remove_entry(path)).collect();
        let mut homeless = Vec::new();
        for (path, record) in records {
            match gone.get(*path).filter(|cells| cells.end - cells.start == count(record)) {
                Some(cells) => {
                    self.write(cells.start, record);
                    self.records.extend(gone.remove_entry(*path));
                }
                None => homeless.push((path, record)),
            }
        }
        for cells in gone.into_values() {
            cells.clone().for_each(|cell| self.write(cell, &[0; CELL_BYTES]));
            self.cells.release(cells);
        }
        for (path, record) in homeless {
            let cells = self.cells.take(count(record));
            self.write(cells.start, record);
            self.records.insert(path.to_vec(), cells);
        }
    }

    /// Writes to the index from this cell on, unless the index is too short.
    fn write(&mut self, cell: u64, bytes: &[u8]) {
        let start = cell as usize * CELL_BYTES;
        if let Some(place) = self.index.get_mut(start..start + bytes.len()).filter(|place| *place != bytes) {
            place.copy_from_slice(bytes);
            self.changed.insert(start as u64 / PAGE * PAGE..((start + bytes.len()) as u64).next_multiple_of(PAGE));
        }
    }
}
