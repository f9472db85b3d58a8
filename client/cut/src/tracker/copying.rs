//! The copy of a cut into the spool. The program runs meanwhile, so bytes that it is about to change are copied first.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use cairn_client_files::abandonable::{SHORT_WRITE_MAX, run_within};
use cairn_client_files::tree::walk::open_below;
use rangemap::RangeMap;

use super::changes::{Change, WHOLE};
use super::listing::{Listing, subtree};
use super::lock;
use crate::cut_files::ListedFiles;
use crate::stamp::Inode;
use crate::version::{Outline, Piece};

/// Maximum number of bytes that are read at once. The program's writes wait for such a read.
const PART_BYTES_MAX: u64 = 256 << 10;
/// Number of bytes in memory above which the program waits until they are in the spool.
const QUEUED_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Copying {
    root: File,
    target: Arc<File>,
    /// The final size of the target.
    length: u64,
    /// The parts that wait in memory, and their total size.
    queued: Vec<Part>,
    queued_bytes: usize,
    /// The bytes of each file that are not copied yet, with the distance to their place in the target. It wraps around.
    missing: BTreeMap<PathBuf, RangeMap<u64, u64>>,
    /// The paths of these files, and of the directories above them.
    paths: HashMap<Inode, PathBuf>,
    /// The file that was read last.
    opened: Option<(PathBuf, File)>,
    failure: Option<io::Error>,
}

/// Bytes that have been read, and their place in the target.
#[derive(Debug)]
struct Part {
    bytes: Vec<u8>,
    target: Arc<File>,
    at: u64,
}

impl Part {
    fn write(&self) -> io::Result<()> {
        self.target.write_all_at(&self.bytes, self.at)
    }
}

impl Copying {
    pub(super) fn new(
        listing: &Listing,
        Outline { length, own, pieces }: Outline,
        target: &File,
    ) -> io::Result<Self> {
        let mut by_file: HashMap<Inode, RangeMap<u64, u64>> = HashMap::new();
        for Piece { file, bytes, at } in pieces {
            by_file.entry(file).or_default().insert(bytes.clone(), at.wrapping_sub(bytes.start));
        }
        let (mut missing, mut paths) = (BTreeMap::new(), HashMap::new());
        for (file, bytes) in by_file {
            let path = listing.path_of(file).ok_or(ErrorKind::NotFound)?;
            paths.extend(path.ancestors().filter_map(|path| Some((listing.inode_at(path)?, path.to_owned()))));
            missing.insert(path.to_owned(), bytes);
        }
        let (root, target) = (listing.root().try_clone()?, Arc::new(target.try_clone()?));
        let queued_bytes = own.iter().map(|(bytes, _)| bytes.len()).sum();
        let queued = own.into_iter().map(|(bytes, at)| Part { bytes, target: Arc::clone(&target), at }).collect();
        Ok(Self { root, target, length, queued, queued_bytes, missing, paths, opened: None, failure: None })
    }

    /// Returns the work that writes the rest of this copy, while it is the `current` one. That work holds no lock
    /// while it writes.
    pub(super) fn rest(&self, current: Arc<Mutex<Option<Self>>>) -> impl FnOnce() -> io::Result<()> + use<> {
        let (target, length) = (Arc::clone(&self.target), self.length);
        move || {
            target.set_len(length)?;
            let is_same = |copying: &&mut Self| Arc::ptr_eq(&copying.target, &target);
            loop {
                let part = lock(&current).as_mut().filter(is_same).ok_or(ErrorKind::Interrupted)?.read_next()?;
                let Some(part) = part else { return Ok(()) };
                part.write()?;
            }
        }
    }

    /// Records that the entry at `path` is now known as `inode`.
    pub(super) fn locate(&mut self, inode: Inode, path: &Path) {
        if self.missing.range(path.to_owned()..).next().is_some_and(|(missing, _)| missing.starts_with(path)) {
            self.paths.entry(inode).or_insert_with(|| path.to_owned());
        }
    }

    /// Copies the bytes that `change` would overwrite, or would take away from their path. A failure spoils the cut, and
    /// does not concern the program.
    pub(super) fn preserve(&mut self, change: &Change<'_>) {
        let (files, bytes) = match change {
            Change::Bytes(file, bytes) if !bytes.is_empty() => (Vec::from_iter(self.paths.get(file).cloned()), bytes),
            Change::Name(folder, name) => {
                let Some(path) = self.paths.get(folder).map(|folder| folder.join(name)) else { return };
                (subtree(&self.missing, &path), &WHOLE)
            }
            _ => return,
        };
        if let Err(error) = files.iter().try_for_each(|path| self.copy(path, bytes)) {
            self.missing.clear();
            self.failure = Some(error);
        }
    }

    /// Returns any part that is not written yet. Returns `None` if the copy is complete.
    fn read_next(&mut self) -> io::Result<Option<Part>> {
        if let Some(part) = self.queued.pop() {
            self.queued_bytes -= part.bytes.len();
            return Ok(Some(part));
        }
        match self.missing.keys().next().cloned() {
            Some(path) => self.read(&path, &WHOLE),
            None => self.failure.take().map_or(Ok(None), Err),
        }
    }

    fn copy(&mut self, path: &Path, within: &Range<u64>) -> io::Result<()> {
        while let Some(part) = self.read(path, within)? {
            self.queued_bytes += part.bytes.len();
            self.queued.push(part);
            if self.queued_bytes > QUEUED_BYTES_MAX {
                let parts = std::mem::take(&mut self.queued);
                self.queued_bytes = 0;
                run_within(SHORT_WRITE_MAX, move || parts.iter().try_for_each(Part::write))??;
            }
        }
        Ok(())
    }

    /// Reads the first missing part of a file `within` these bytes, which then no longer counts as missing.
    fn read(&mut self, path: &Path, within: &Range<u64>) -> io::Result<Option<Part>> {
        let Some(missing) = self.missing.get_mut(path) else { return Ok(None) };
        let Some((range, &shift)) = missing.overlapping(within).next() else { return Ok(None) };
        let start = range.start.max(within.start);
        let end = range.end.min(within.end).min(start + PART_BYTES_MAX);
        missing.remove(start..end);
        if missing.is_empty() {
            self.missing.remove(path);
        }
        let opened = match self.opened.take().filter(|(last, _)| last == path) {
            Some(opened) => opened,
            None => (path.to_owned(), open_below(&self.root, path)?),
        };
        let mut bytes = vec![0; (end - start) as usize];
        self.opened.insert(opened).1.read_exact_at(&mut bytes, start).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other(format!("another process has shortened {path:?}")),
            _ => error,
        })?;
        Ok(Some(Part { bytes, target: Arc::clone(&self.target), at: start.wrapping_add(shift) }))
    }
}
