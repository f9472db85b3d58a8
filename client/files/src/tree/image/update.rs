//! Turns a directory that has the content of one image into that of another.
//!
//! [`Update::begin`] removes, moves and creates entries, [`Update::write`] puts bytes of the new image into their files,
//! and [`Update::finish`] sets attributes and times. The directory is inconsistent in between.
//!
//! Each entry is reached by bare names from the root, and no symbolic link is followed, so no index can reach anything
//! outside. The root gets its mode and owner last.

use std::collections::{BTreeSet, HashMap};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::FileFault;
use rangemap::{RangeMap, RangeSet};
use rustix::fs::{self, AtFlags, FallocateFlags, Mode, OFlags, RenameFlags};

use super::index::Index;
use super::{Body, Entry, PAGE, Run};
use crate::tree::attributes::Restorer;
use crate::tree::entry::shown;
use crate::tree::owner::Owner;
use crate::tree::sync::{SYNCED_ALONE_MAX, sync_tree};
use crate::tree::uncached;
use crate::tree::unpack::{c_string, open_folder, split, times};
use crate::write_behind::WriteBehind;

/// A directory that is being updated.
pub struct Update<'a> {
    tree: Tree<'a>,
    old: &'a Index,
    new: &'a Index,
    /// For each new entry, the number of the old one whose inode it keeps.
    origins: Vec<Option<usize>>,
    /// The new entries whose attributes or times must be set.
    touched: BTreeSet<usize>,
    /// The bytes of the new image that files lack because they had another place, or none, in the old one.
    missing: RangeSet<u64>,
    restorer: Restorer,
    writes: WriteBehind,
}

impl<'a> Update<'a> {
    /// Gives the directory `root`, which has the content of `old`, the entries of `new`. `root_path` is for messages.
    pub fn begin(
        root: &'a OwnedFd,
        root_path: &'a Path,
        owner: Owner,
        old: &'a Index,
        new: &'a Index,
    ) -> Result<Self, FileFault> {
        let (tree, origins) = (Tree { root, root_path, folder: None }, origins(old, new));
        let (touched, missing, writes) = Default::default();
        let mut update = Self { tree, old, new, origins, touched, missing, restorer: Restorer::new(owner), writes };
        let heirs: HashMap<usize, &Entry> =
            update.origins.iter().zip(new.entries()).filter_map(|(origin, heir)| Some(((*origin)?, heir))).collect();
        for (number, entry) in old.entries().iter().enumerate().rev() {
            if heirs.get(&number).is_none_or(|heir| heir.path != entry.path) {
                let removed = update.remove(entry, heirs.contains_key(&number).then(|| waiting_name(number)));
                removed.map_err(|error| update.tree.failed(entry, &error))?;
            }
        }
        for (number, entry) in new.entries().iter().enumerate() {
            update.prepare(number, entry).map_err(|error| update.tree.failed(entry, &error))?;
        }
        Ok(update)
    }

    /// Returns the bytes of the new image to [`Update::write`], if these differ from the old image.
    pub fn wanted(&self, changed: &RangeSet<u64>) -> RangeSet<u64> {
        let places = changed.iter().flat_map(|bytes| self.new.places(bytes.clone()));
        places.map(|place| place.bytes).chain(self.missing.iter().cloned()).collect()
    }

    /// Writes the `bytes` at offset `at` of the new image to their files.
    pub fn write(&mut self, bytes: &[u8], at: u64) -> Result<(), FileFault> {
        let new = self.new;
        for place in new.places(at..at + bytes.len() as u64) {
            let Some(entry) = new.entries().get(place.entry) else { continue };
            let part = bytes.get(within(&place.bytes, at)).unwrap_or_default();
            let written =
                self.touch(place.entry, entry).and_then(|file| self.writes.write(&file, part, place.offset));
            written.map_err(|error| self.tree.failed(entry, &error))?;
        }
        Ok(())
    }

    /// Fills `buffer` from offset `at` of the image that the directory now has.
    pub fn read(&mut self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.tree.read(self.new, buffer, at, File::read_exact_at)
    }

    /// Sets the attributes and times of the entries that have changed.
    pub fn finish(mut self) -> Result<(), FileFault> {
        self.settle_all(false)
    }

    /// Works like [`Update::finish`], and makes the changes durable.
    pub fn finish_durably(mut self) -> Result<(), FileFault> {
        let are_few = self.touched.len() <= SYNCED_ALONE_MAX;
        self.settle_all(are_few)?;
        let Tree { root, root_path, .. } = self.tree;
        let synced = || if are_few { Ok(()) } else { sync_tree(root_path, &root.try_clone()?.into()) };
        synced().map_err(|error| FileFault::new("sync", root_path, &error))
    }

    /// Removes an old entry, or moves it to the root under the name `waits_as`.
    fn remove(&mut self, entry: &Entry, waits_as: Option<Vec<u8>>) -> io::Result<()> {
        self.touch_folder(split(&entry.path).0)?;
        if waits_as.is_some() {
            self.touch_folder(b"")?;
        }
        let root = self.tree.root;
        let (folder, name) = self.tree.locate(&entry.path)?;
        Ok(match waits_as {
            Some(waiting) => fs::renameat_with(folder, &name, root, waiting, RenameFlags::NOREPLACE),
            None if entry.body == Body::Folder => fs::unlinkat(folder, &name, AtFlags::REMOVEDIR),
            None => fs::unlinkat(folder, &name, AtFlags::empty()),
        }?)
    }

    /// Brings a new entry to its path. A file also gets its size and its holes.
    fn prepare(&mut self, number: usize, entry: &Entry) -> io::Result<()> {
        let origin = self.origins.get(number).copied().flatten();
        let old = origin.and_then(|origin| self.old.entries().get(origin));
        if old == Some(entry) {
            return Ok(());
        }
        if !entry.path.is_empty() && old.is_none_or(|old| old.path != entry.path) {
            self.touch_folder(split(&entry.path).0)?;
            self.create(entry, origin.map(waiting_name))?;
        }
        match &entry.body {
            Body::Folder => self.touch_folder(&entry.path),
            Body::File { size, runs } => {
                let file = self.touch(number, entry)?;
                self.reshape(&file, old.and_then(Entry::file).unwrap_or_default(), (*size, runs))
            }
            Body::Symlink(_) | Body::Link(_) => Ok(()),
        }
    }

    fn create(&mut self, entry: &Entry, waits_as: Option<Vec<u8>>) -> io::Result<()> {
        let (root, shown) = (self.tree.root, self.tree.shown(entry));
        let first = match &entry.body {
            Body::Link(target) => {
                let (folder, name) = self.tree.locate(target)?;
                Some((folder.try_clone()?, name))
            }
            _ => None,
        };
        let (folder, name) = self.tree.locate(&entry.path)?;
        match (&entry.body, waits_as, first) {
            (_, Some(waiting), _) => fs::renameat_with(root, waiting, folder, &name, RenameFlags::NOREPLACE)?,
            (_, _, Some((its_folder, first))) => fs::linkat(its_folder, &first, folder, &name, AtFlags::empty())?,
            (Body::Folder, ..) => fs::mkdirat(folder, &name, Mode::RWXU)?,
            (Body::Symlink(target), ..) => {
                fs::symlinkat(&c_string(target)?, folder, &name)?;
                fs::utimensat(folder, &name, &times(entry.modified), AtFlags::SYMLINK_NOFOLLOW)?;
                self.restorer.apply_to_link(folder.as_fd(), &name, &shown, &entry.attributes)?;
            }
            _ => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                fs::openat(folder, &name, flags, Mode::RUSR | Mode::WUSR)?;
            }
        }
        Ok(())
    }

    /// Gives a file its new size and holes, and records the bytes that it lacks.
    fn reshape(&mut self, file: &File, old: (u64, &[Run]), (size, runs): (u64, &[Run])) -> io::Result<()> {
        if old.0 != size {
            file.set_len(size)?;
        }
        let shifts = |runs: &[Run]| -> RangeMap<u64, u64> {
            runs.iter().map(|run| (run.pages(), run.at.wrapping_sub(run.page))).collect()
        };
        let (before, after) = (shifts(old.1), shifts(runs));
        for hole in old.1.iter().flat_map(|run| after.gaps(&run.pages()).collect::<Vec<_>>()) {
            if hole.start * PAGE < size {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fs::fallocate(file, flags, hole.start * PAGE, (hole.end - hole.start) * PAGE)?;
            }
        }
        for run in runs {
            let same = before.overlapping(run.pages()).filter(|(_, shift)| **shift == run.at.wrapping_sub(run.page));
            let same: RangeSet<u64> = same.map(|(pages, _)| pages.clone()).collect();
            for pages in same.gaps(&run.pages()) {
                let at = run.at + (pages.start - run.page);
                self.missing.insert(Run { page: pages.start, count: pages.end - pages.start, at }.place(size));
            }
        }
        Ok(())
    }

    /// Opens a file for writing. Its attributes are set again later.
    fn touch(&mut self, number: usize, entry: &Entry) -> io::Result<File> {
        self.touched.insert(number);
        match self.tree.open(entry, OFlags::WRONLY) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                fs::fchmod(self.tree.open(entry, OFlags::RDONLY)?, Mode::RUSR | Mode::WUSR)?;
                self.tree.open(entry, OFlags::WRONLY)
            }
            opened => opened,
        }
    }

    /// Makes a directory writable. If it remains, its attributes are set again later.
    fn touch_folder(&mut self, path: &[u8]) -> io::Result<()> {
        if self.new.find(path).is_some_and(|number| self.is_folder(number) && !self.touched.insert(number)) {
            return Ok(());
        }
        let folder = self.tree.folder(path)?;
        let mode = Mode::from_raw_mode(fs::fstat(folder)?.st_mode);
        if mode.contains(Mode::RWXU) { Ok(()) } else { Ok(fs::fchmod(folder, mode | Mode::RWXU)?) }
    }

    fn is_folder(&self, number: usize) -> bool {
        self.new.entries().get(number).is_some_and(|entry| entry.body == Body::Folder)
    }

    /// Settles the touched entries. A directory follows its contents, because its mode may revoke our own access.
    fn settle_all(&mut self, must_sync: bool) -> Result<(), FileFault> {
        for number in std::mem::take(&mut self.touched).into_iter().rev() {
            let Some(entry) = self.new.entries().get(number) else { continue };
            let settled =
                self.settle(number, entry).and_then(|file| if must_sync { file.sync_all() } else { Ok(()) });
            settled.map_err(|error| self.tree.failed(entry, &error))?;
        }
        self.restorer.warnings().for_each(|warning| tracing::warn!("{warning}"));
        Ok(())
    }

    fn settle(&mut self, number: usize, entry: &Entry) -> io::Result<File> {
        let file = self.tree.open(entry, OFlags::RDONLY)?;
        fs::futimens(&file, &times(entry.modified))?;
        let old = self.origins.get(number).copied().flatten().and_then(|origin| self.old.entries().get(origin));
        let old = old.map(|old| &old.attributes);
        if old != Some(&entry.attributes) || fs::fstat(&file)?.st_mode & 0o7777 != entry.attributes.mode {
            for (name, _) in old.iter().flat_map(|old| old.extended.of_users()) {
                // The file system may have refused the attribute in the first place.
                let _ = fs::fremovexattr(&file, name);
            }
            self.restorer.apply(&file, &self.tree.shown(entry), &entry.attributes)?;
        }
        Ok(file)
    }
}

/// Fills `buffer` from offset `at` of the image with this `index`, which the directory `root` has. Reads from the disk.
pub fn read_uncached(root: &OwnedFd, index: &Index, buffer: &mut [u8], at: u64) -> io::Result<()> {
    Tree { root, root_path: Path::new(""), folder: None }.read(index, buffer, at, uncached::read_exact_at)
}

/// Returns for each entry of `new` the entry of `old` whose inode it keeps. A file is recognised by its first page, so
/// that a rename needs no data. Other entries are recognised by their paths.
fn origins(old: &Index, new: &Index) -> Vec<Option<usize>> {
    let first_page = |entry: &Entry| Some(entry.file()?.1.first()?.at);
    let by_page: HashMap<u64, usize> =
        old.entries().iter().zip(0..).filter_map(|(entry, number)| Some((first_page(entry)?, number))).collect();
    let mut origins: Vec<_> = new.entries().iter().map(|entry| by_page.get(&first_page(entry)?).copied()).collect();
    let taken: BTreeSet<usize> = origins.iter().flatten().copied().collect();
    for (number, entry) in new.entries().iter().enumerate() {
        let is_same = |before: &Entry| match (&before.body, &entry.body) {
            (Body::Folder, Body::Folder) | (Body::File { .. }, Body::File { .. }) => true,
            (Body::Link(was), Body::Link(is)) => {
                was == is && new.find(is).and_then(|first| *origins.get(first)?) == old.find(was)
            }
            _ => before == entry,
        };
        let is_heir = |origin: &usize| !taken.contains(origin) && old.entries().get(*origin).is_some_and(is_same);
        let by_path = old.find(&entry.path).filter(is_heir);
        if let Some(origin @ None) = origins.get_mut(number) {
            *origin = by_path;
        }
    }
    origins
}

/// Returns the name in the root under which an old entry waits for its new path.
fn waiting_name(number: usize) -> Vec<u8> {
    format!(".cairn-moving-{number}").into_bytes()
}

/// Returns the position of `bytes` in a buffer that starts at offset `at`.
fn within(bytes: &Range<u64>, at: u64) -> Range<usize> {
    (bytes.start - at) as usize..(bytes.end - at) as usize
}

/// Opens the entries of a directory.
struct Tree<'a> {
    root: &'a OwnedFd,
    root_path: &'a Path,
    /// The directory that was used last, and its path.
    folder: Option<(Vec<u8>, OwnedFd)>,
}

impl Tree<'_> {
    /// Fills `buffer` from offset `at` of the image that the directory has. `read` gets each part from its file.
    fn read(
        &mut self,
        index: &Index,
        buffer: &mut [u8],
        at: u64,
        read: fn(&File, &mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let start = usize::try_from(at).ok().and_then(|at| index.bytes().get(at..)).unwrap_or_default();
        buffer.fill(0);
        buffer.iter_mut().zip(start).for_each(|(byte, of_index)| *byte = *of_index);
        for place in index.places(at..at + buffer.len() as u64) {
            let entry = index.entries().get(place.entry).ok_or(io::ErrorKind::NotFound)?;
            let part = buffer.get_mut(within(&place.bytes, at)).unwrap_or_default();
            read(&self.open(entry, OFlags::RDONLY)?, part, place.offset)?;
        }
        Ok(())
    }

    fn folder(&mut self, path: &[u8]) -> io::Result<&OwnedFd> {
        let opened = match self.folder.take().filter(|(last, _)| last == path) {
            Some(last) => last,
            None => {
                let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
                let enter = |folder: OwnedFd, name| open_folder(folder.as_fd(), &c_string(name)?);
                (path.to_vec(), names.try_fold(self.root.try_clone()?, enter)?)
            }
        };
        Ok(&self.folder.insert(opened).1)
    }

    /// Returns the directory that contains an entry, and the entry's name.
    fn locate(&mut self, path: &[u8]) -> io::Result<(&OwnedFd, CString)> {
        let (parent, name) = split(path);
        Ok((self.folder(parent)?, c_string(name)?))
    }

    fn open(&mut self, entry: &Entry, access: OFlags) -> io::Result<File> {
        if entry.path.is_empty() {
            return Ok(self.root.try_clone()?.into());
        }
        let (folder, name) = self.locate(&entry.path)?;
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(fs::openat(folder, &name, flags, Mode::empty())?.into())
    }

    fn shown(&self, entry: &Entry) -> PathBuf {
        if entry.path.is_empty() { self.root_path.to_owned() } else { self.root_path.join(shown(&entry.path)) }
    }

    fn failed(&self, entry: &Entry, error: &io::Error) -> FileFault {
        FileFault::new("write to", &self.shown(entry), error)
    }
}
