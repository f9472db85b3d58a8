//! An in-memory file system that loses unsynced changes in a power failure.
//!
//! A file's bytes are durable after an fsync of the file, and its name after an fsync of its directory. Neither
//! implies the other. Unsynced changes survive a crash in part: a prefix of the directory changes, and any subset of
//! the written sectors.
//!
//! - `inode`: a file, independent of its names.

mod inode;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::ops::Bound;

use inode::Fate;
pub use inode::File;

use crate::rng::SplitMix;

/// Most unsynced directory changes. Older ones become durable, as a real file system eventually commits its journal.
const PENDING_MAX: usize = 512;

/// The writes that a crash destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// Number of lost directory changes, plus files that lost all their unsynced bytes.
    pub lost: u32,
    /// Number of files that lost some of their unsynced bytes.
    pub torn: u32,
}

/// An unsynced directory change.
#[derive(Clone, Debug)]
enum Change {
    Link { path: String, file: File },
    Unlink { path: String },
    Rename { from: String, to: String, file: File },
}

impl Change {
    /// Returns the one or two paths that the change affects.
    fn paths(&self) -> (&str, Option<&str>) {
        match self {
            Self::Link { path, .. } | Self::Unlink { path } => (path, None),
            Self::Rename { from, to, .. } => (from, Some(to)),
        }
    }

    fn touches(&self, is: impl Fn(&str) -> bool) -> bool {
        let (one, other) = self.paths();
        is(one) || other.is_some_and(is)
    }

    /// Returns the file at `path` after this change, or `None` if the change does not affect `path`.
    fn outcome(&self, path: &str) -> Option<Option<&File>> {
        match self {
            Self::Link { path: to, file } | Self::Rename { to, file, .. } if to == path => Some(Some(file)),
            Self::Unlink { path: from } | Self::Rename { from, .. } if from == path => Some(None),
            _ => None,
        }
    }

    fn apply(self, names: &mut BTreeMap<String, File>) {
        match self {
            Self::Link { path, file } => drop(names.insert(path, file)),
            Self::Unlink { path } => drop(names.remove(&path)),
            Self::Rename { from, to, file } => {
                names.remove(&from);
                names.insert(to, file);
            }
        }
    }
}

/// The files of one machine. A path is `DIRECTORY/…/NAME`, and directories exist implicitly.
#[derive(Debug, Default)]
pub struct Files {
    capacity: u64,
    used: u64,
    /// Whether a write has failed for lack of space since the last crash.
    ran_full: bool,
    names: BTreeMap<String, File>,
    durable: BTreeMap<String, File>,
    pending: VecDeque<Change>,
}

impl Files {
    /// Creates an empty file system of `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        Self { capacity, ..Self::default() }
    }

    /// Returns the capacity, in bytes.
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Sets the capacity. Existing files are kept, even if they exceed it.
    pub fn set_capacity(&mut self, bytes: u64) {
        self.capacity = bytes;
    }

    /// Returns the free space, in bytes.
    pub fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.used)
    }

    /// Whether a write has failed for lack of space since the last crash.
    pub fn ran_full(&self) -> bool {
        self.ran_full
    }

    /// Opens a file. Fails with `NotFound` if it does not exist.
    pub fn open(&self, path: &str) -> io::Result<File> {
        self.names.get(path).cloned().ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Whether a file exists at `path`.
    pub fn exists(&self, path: &str) -> bool {
        self.names.contains_key(path)
    }

    /// Whether `file` has a name that starts with `prefix`.
    pub fn has_link_under(&self, prefix: &str, file: &File) -> bool {
        self.names.iter().any(|(path, other)| path.starts_with(prefix) && other.is_same(file))
    }

    /// Creates an empty file and reserves `bytes` for it. Fails with `AlreadyExists` or `StorageFull`.
    pub fn create(&mut self, path: &str, bytes: u64) -> io::Result<File> {
        if self.exists(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let file = File::reserving(usize::try_from(self.fitting(bytes)?).map_err(|_| ErrorKind::StorageFull)?);
        self.link(path, &file)?;
        Ok(file)
    }

    /// Appends to a file. Fails with `StorageFull` if the bytes do not fit.
    pub fn append(&mut self, file: &File, bytes: &[u8]) -> io::Result<()> {
        self.fitting(file.growth(bytes.len()))?;
        self.force(file, bytes);
        Ok(())
    }

    /// Writes to a file. Away from its end, the space must have been reserved.
    pub fn write_at(&mut self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset == file.len() {
            return self.append(file, bytes);
        }
        file.write_at(usize::try_from(offset).map_err(|_| ErrorKind::StorageFull)?, bytes);
        Ok(())
    }

    /// Appends to a file, ignoring the capacity.
    pub fn force(&mut self, file: &File, bytes: &[u8]) {
        if file.is_named() {
            self.used += file.growth(bytes.len());
        }
        file.append(bytes);
    }

    /// Creates a hard link. Fails with `AlreadyExists` if `path` exists.
    pub fn link(&mut self, path: &str, file: &File) -> io::Result<()> {
        if self.exists(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.change(Change::Link { path: path.to_owned(), file: file.clone() });
        Ok(())
    }

    /// Unlinks `path` and returns whether it existed.
    pub fn remove(&mut self, path: &str) -> bool {
        let there = self.exists(path);
        if there {
            self.change(Change::Unlink { path: path.to_owned() });
        }
        there
    }

    /// Renames a file, replacing any file at `to`.
    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let file = self.open(from)?;
        self.change(Change::Rename { from: from.to_owned(), to: to.to_owned(), file });
        Ok(())
    }

    /// Makes the entries of a directory durable.
    pub fn sync_folder(&mut self, folder: &str) {
        // A change can only become durable together with the earlier changes to the same paths.
        let mut covered: BTreeSet<&str> = BTreeSet::new();
        let mut ready = vec![false; self.pending.len()];
        for (change, ready) in self.pending.iter().zip(&mut ready).rev() {
            *ready = change.touches(|path| folder_of(path) == folder || covered.contains(path));
            if *ready {
                let (one, other) = change.paths();
                covered.insert(one);
                covered.extend(other);
            }
        }
        for (change, ready) in std::mem::take(&mut self.pending).into_iter().zip(ready) {
            match ready {
                true => change.apply(&mut self.durable),
                false => self.pending.push_back(change),
            }
        }
    }

    /// Returns the file names in a directory.
    pub fn list(&self, folder: &str) -> Vec<String> {
        let prefix = format!("{folder}/");
        let below = self.under(&prefix).filter_map(|path| path.get(prefix.len()..));
        below.filter(|name| !name.contains('/')).map(str::to_owned).collect()
    }

    /// Returns the paths that start with `prefix`.
    pub fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let from =
            self.names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).map(|(path, _)| path.as_str());
        from.take_while(move |path| path.starts_with(prefix))
    }

    /// Returns every file that a crash at this moment could leave at `path`. The result is empty if the crash could
    /// leave no file, or a file with unsynced bytes.
    pub fn after_crash(&self, path: &str) -> Vec<File> {
        let mut now = self.durable.get(path);
        let mut found: Vec<Option<&File>> = vec![now];
        for change in &self.pending {
            if let Some(changed) = change.outcome(path) {
                now = changed;
                found.push(now);
            }
        }
        let certain = |file: &Option<&File>| file.is_some_and(File::is_durable);
        if found.iter().all(certain) { found.into_iter().flatten().cloned().collect() } else { Vec::new() }
    }

    /// Returns the file at `path` if no crash can lose or replace it. It may have unsynced bytes.
    pub fn durably_named(&self, path: &str) -> Option<&File> {
        self.durable.get(path).filter(|_| self.pending.iter().all(|change| change.outcome(path).is_none()))
    }

    /// Simulates a power failure.
    pub fn crash(&mut self, rng: &SplitMix) -> Loss {
        self.ran_full = false;
        let mut loss = Loss::default();
        // A journal that was just committed keeps all pending changes, and one that was not keeps none.
        let kept = match rng.below(3) {
            0 => 0,
            1 => self.pending.len(),
            _ => rng.index(self.pending.len() + 1),
        };
        for (number, change) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            match number < kept {
                true => change.apply(&mut self.durable),
                false => loss.lost += 1,
            }
        }
        for file in self.durable.values() {
            match file.crash(rng) {
                Fate::Whole => {}
                Fate::Lost => loss.lost += 1,
                Fate::Torn => loss.torn += 1,
            }
        }
        while let Some((_, file)) = self.names.pop_first() {
            file.unnamed();
        }
        self.names = self.durable.clone();
        self.used = self.names.values().filter(|file| file.named()).map(File::space).sum();
        loss
    }

    /// Returns a durable copy of the files as readers see them, with the same hard links.
    pub fn snapshot(&self) -> Self {
        let mut snapshot = Self::new(self.capacity);
        let mut copies: Vec<(&File, File)> = Vec::new();
        for (path, file) in &self.names {
            let linked = copies.iter().find(|(original, _)| original.is_same(file)).map(|(_, copy)| copy.clone());
            let copy = linked.unwrap_or_else(|| {
                let copy = File::default();
                file.with(|bytes| copy.append(bytes));
                copy.sync();
                copy
            });
            snapshot.put(path, &copy);
            copies.push((file, copy));
        }
        snapshot.durable = snapshot.names.clone();
        snapshot
    }

    /// Deletes everything, as if the disk had been replaced.
    pub fn wipe(&mut self) {
        *self = Self::new(self.capacity);
    }

    /// Durably sets the length of a file that is durable and has a name.
    pub fn resize(&mut self, file: &File, length: u64) -> io::Result<()> {
        self.fitting(length.saturating_sub(file.space()))?;
        self.used = self.used - file.space() + length;
        file.resize(usize::try_from(length).map_err(|_| ErrorKind::StorageFull)?);
        Ok(())
    }

    fn fitting(&mut self, bytes: u64) -> io::Result<u64> {
        if bytes <= self.free() {
            return Ok(bytes);
        }
        self.ran_full = true;
        Err(ErrorKind::StorageFull.into())
    }

    fn change(&mut self, change: Change) {
        match &change {
            Change::Link { path, file } => self.put(path, file),
            Change::Unlink { path } => self.take(path),
            Change::Rename { from, to, file } => {
                self.take(to);
                self.put(to, file);
                self.take(from);
            }
        }
        self.pending.push_back(change);
        if self.pending.len() > PENDING_MAX
            && let Some(oldest) = self.pending.pop_front()
        {
            oldest.apply(&mut self.durable);
        }
    }

    fn put(&mut self, path: &str, file: &File) {
        if file.named() {
            self.used += file.space();
        }
        self.names.insert(path.to_owned(), file.clone());
    }

    fn take(&mut self, path: &str) {
        if let Some(file) = self.names.remove(path)
            && file.unnamed()
        {
            self.used = self.used.saturating_sub(file.space());
        }
    }
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}
