//! [`Files`] as the file system beneath the real [`Disk`](cairn_store::disk::Disk).

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_store::digest::BLOCK_BYTES;
use cairn_store::disk::{
    AlignedBuffer, Allocation, Appender, Editor, FileSystem, Holes, Names, NewFile, Overwriter, ReadAt, Space,
};
use cairn_store::id::{CopyId, StackId};

use super::fault::Faults;
use super::forms::describe;
use crate::files::{File, Files};

/// The unit in which zeros are reported as holes, in bytes.
const PAGE_BYTES: usize = 4096;

/// The file system of one machine. Clones share the same files.
#[derive(Clone)]
pub(super) struct MemFileSystem(Arc<Inner>);

struct Inner {
    machine: String,
    root: PathBuf,
    state: Mutex<State>,
}

/// The files and the planned failure.
pub(super) struct State {
    pub(super) files: Files,
    pub(super) faults: Faults,
    /// The spool files into which the running node has received uploads.
    pub(super) uploads: BTreeSet<String>,
    /// Those that a node could not remove. The scan of the spool removes them, which is not simulated.
    pub(super) abandoned: BTreeSet<String>,
    /// Each copy that was ever patched, with each stack that it was in.
    pub(super) stacked: BTreeSet<(CopyId, StackId)>,
}

impl fmt::Debug for MemFileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemFileSystem").field(&self.0.machine).finish()
    }
}

impl MemFileSystem {
    pub(super) fn new(machine: &str, capacity: u64) -> Self {
        let (files, faults) = (Files::new(capacity), Faults::default());
        let state =
            State { files, faults, uploads: BTreeSet::new(), abandoned: BTreeSet::new(), stacked: BTreeSet::new() };
        let root = Path::new("/sim").join(machine);
        Self(Arc::new(Inner { machine: machine.to_owned(), root, state: Mutex::new(state) }))
    }

    /// Returns the node's data directory.
    pub(super) fn root(&self) -> &Path {
        &self.0.root
    }

    /// Converts a path to the relative form that [`Files`] uses.
    pub(super) fn inside<'a>(&self, path: &'a Path) -> io::Result<&'a str> {
        let path = path.strip_prefix(&self.0.root).map_err(|_| ErrorKind::NotFound)?;
        path.to_str().ok_or_else(|| ErrorKind::InvalidInput.into())
    }

    /// Locks the state for the simulation itself, bypassing faults.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state for a read.
    fn for_read(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        state.faults.check_power()?;
        Ok(state)
    }

    /// Locks the state for one write or sync, which may be chosen to fail.
    fn step(&self, what: &str, path: &str) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        if what == "create" && path.starts_with("spool/") {
            state.uploads.insert(path.into());
        }
        // An upload is no copy yet, so its failed fsync need not stop the node.
        let is_upload = state.uploads.contains(path);
        let stepped = state.faults.step(path, what.starts_with("sync") && !is_upload);
        if is_upload && what == "remove" && stepped.is_err() {
            state.abandoned.insert(path.into());
        }
        // Successful appends are too frequent to be worth tracing.
        if what != "append" || stepped.is_err() {
            tracing::trace!(target: "cairn_sim::disk", machine = self.0.machine, what, path, failed = stepped.is_err());
        }
        stepped.map(|()| state)
    }

    fn make(&self, what: &str, path: &Path, size: u64) -> io::Result<MemWriter> {
        let path = self.inside(path)?;
        let file = self.step(what, path)?.files.create(path, size)?;
        Ok(MemWriter { system: self.clone(), path: path.to_owned(), file, offset: 0 })
    }

    fn sync_file(&self, path: &str, file: &File) -> io::Result<()> {
        let _state = self.step("sync", path).inspect_err(|_| file.fail_sync())?;
        file.sync();
        Ok(())
    }

    /// Returns the file behind `source`, if it belongs to this file system.
    fn own<'a>(&self, source: &'a dyn ReadAt) -> Option<&'a OpenFile> {
        let source: &dyn Any = source;
        source.downcast_ref::<OpenFile>().filter(|opened| Arc::ptr_eq(&opened.system.0, &self.0))
    }
}

impl FileSystem for MemFileSystem {
    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.for_read()?.files.exists(self.inside(path)?))
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        Ok(self.for_read()?.files.open(self.inside(path)?)?.len())
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        Ok(self.for_read()?.files.open(self.inside(path)?)?.links() as u64)
    }

    fn list(&self, folder: &Path) -> io::Result<Names> {
        let names = self.for_read()?.files.list(self.inside(folder)?);
        Ok(Box::new(names.into_iter().map(|name| Ok(name.into()))))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        let file = self.for_read()?.files.open(self.inside(path)?)?;
        Ok(Box::new(OpenFile { system: self.clone(), size: file.len(), file }))
    }

    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        let file = self.for_read()?.files.open(self.inside(path)?)?;
        let most = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        Ok(file.with(|bytes| bytes.get(..most).unwrap_or(bytes).to_vec()))
    }

    fn stream(&self, path: &Path) -> io::Result<Box<dyn io::Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.read(path, u64::MAX)?)))
    }

    /// Simulated files store their zeros, so holes take space here.
    fn create(&self, path: &Path, size: u64, _allocation: Allocation) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(self.make("create", path, size)?))
    }

    fn write_small(&self, path: &Path, bytes: &[u8], _holes: &Holes) -> io::Result<()> {
        let mut file = self.make("create", path, bytes.len() as u64)?;
        NewFile::append(&mut file, bytes).inspect_err(|_| drop(self.remove(path)))
    }

    fn appender(&self, path: &Path) -> io::Result<Box<dyn Appender>> {
        Ok(Box::new(self.make("create", path, 0)?))
    }

    fn extend(&self, path: &Path) -> io::Result<Box<dyn Appender>> {
        let path = self.inside(path)?;
        let file = self.for_read()?.files.open(path)?;
        Ok(Box::new(MemWriter { system: self.clone(), path: path.to_owned(), offset: file.len(), file }))
    }

    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn Overwriter>> {
        let path = self.inside(path)?;
        let file = self.for_read()?.files.open(path)?;
        Ok(Box::new(MemWriter { system: self.clone(), path: path.to_owned(), offset: 0, file }))
    }

    fn edit(&self, path: &Path) -> io::Result<Box<dyn Editor>> {
        let path = self.inside(path)?;
        let file = self.for_read()?.files.open(path)?;
        Ok(Box::new(MemWriter { system: self.clone(), path: path.to_owned(), offset: 0, file }))
    }

    fn draft(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(self.make("draft", path, 0)?))
    }

    fn share(&self, source: &dyn ReadAt, path: &Path, _spare: u64) -> io::Result<Option<Box<dyn NewFile>>> {
        if let Some(opened) = self.own(source) {
            let path = self.inside(path)?;
            self.step("link", path)?.files.link(path, &opened.file)?;
            return Ok(None);
        }
        let mut new = self.make("copy", path, source.size())?;
        let mut at = 0;
        while at < source.size() {
            let count = usize::try_from(source.size() - at).unwrap_or(usize::MAX).min(BLOCK_BYTES);
            let mut block = vec![0; count];
            source.read_exact_at(&mut block, at)?;
            NewFile::append(&mut new, &block)?;
            at += count as u64;
        }
        Ok(Some(Box::new(new)))
    }

    fn sync(&self, opened: &dyn ReadAt) -> io::Result<()> {
        let Some(opened) = self.own(opened) else { return Ok(()) };
        self.sync_file("an opened file", &opened.file)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (self.inside(from)?, self.inside(to)?);
        let mut state = self.step("rename", to)?;
        state.files.rename(from, to)?;
        let published = copy_of_toc(to).and_then(|copy| describe(&state.files.open(to).ok()?, copy));
        state.stacked.extend(published.and_then(|info| Some((info.copy, info.position?.stack))));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let path = self.inside(path)?;
        // Removing a missing file changes nothing, so it does not count as an operation.
        if !self.for_read()?.files.exists(path) {
            return Err(ErrorKind::NotFound.into());
        }
        self.step("remove", path)?.files.remove(path);
        Ok(())
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        let folder = self.inside(folder)?;
        self.step("sync folder", folder)?.files.sync_folder(folder);
        Ok(())
    }

    fn space(&self, _folder: &Path) -> io::Result<Space> {
        let state = self.for_read()?;
        Ok(Space { total: state.files.capacity(), free: state.files.free(), low_on_inodes: false })
    }
}

/// A file being written.
struct MemWriter {
    system: MemFileSystem,
    path: String,
    file: File,
    offset: u64,
}

impl Appender for MemWriter {
    fn append(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        pieces.iter().try_for_each(|piece| NewFile::append(self, piece))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.system.sync_file(&self.path, &self.file)
    }
}

impl Overwriter for MemWriter {
    fn write_durably(&mut self, pages: &AlignedBuffer, offset: u64) -> io::Result<()> {
        self.offset = offset;
        NewFile::append(self, pages)?;
        self.system.sync_file(&self.path, &self.file)
    }
}

impl Editor for MemWriter {
    fn resize(&mut self, size: u64) -> io::Result<()> {
        self.system.step("resize", &self.path)?.files.resize(&self.file, size)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let _state = self.system.step("edit", &self.path)?;
        self.file.edit(usize::try_from(offset).map_err(io::Error::other)?, bytes)
    }

    fn clear(&mut self, bytes: Range<u64>) -> io::Result<()> {
        self.write_at(&vec![0; bytes.clone().count()], bytes.start)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.system.sync_file(&self.path, &self.file)
    }
}

impl NewFile for MemWriter {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.system.step("append", &self.path)?.files.write_at(&self.file, self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn fork(&self, offset: u64) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Self { system: self.system.clone(), path: self.path.clone(), file: self.file.clone(), offset }))
    }

    fn sync(self: Box<Self>) -> io::Result<()> {
        self.system.sync_file(&self.path, &self.file)
    }
}

/// An open file. Its bytes stay readable until it is dropped, even if it is unlinked.
struct OpenFile {
    system: MemFileSystem,
    file: File,
    /// Size when the file was opened. An application's files only grow, so the size reveals any change.
    size: u64,
}

impl ReadAt for OpenFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let _state = self.system.for_read()?;
        let from = usize::try_from(offset).unwrap_or(usize::MAX);
        self.file.with(|bytes| {
            let found = bytes.get(from..from.saturating_add(buffer.len())).ok_or(ErrorKind::UnexpectedEof)?;
            buffer.copy_from_slice(found);
            Ok(())
        })
    }

    fn unchanged(&self) -> io::Result<bool> {
        let _state = self.system.for_read()?;
        Ok(self.file.len() == self.size)
    }

    fn file(&self) -> Option<&std::fs::File> {
        None
    }

    fn forget_cached(&self) {
        self.file.forget_cached();
    }

    /// Reports every page of zeros as a hole, like a file system that compresses.
    fn holes(&self) -> Holes {
        let mut holes: Vec<Range<u64>> = Vec::new();
        self.file.with(|bytes| {
            let pages = (0..).step_by(PAGE_BYTES).zip(bytes.chunks(PAGE_BYTES));
            for (start, page) in pages.filter(|(_, page)| page.iter().all(|byte| *byte == 0)) {
                let end = start + page.len() as u64;
                match holes.last_mut() {
                    Some(last) if last.end == start => last.end = end,
                    _ => holes.push(start..end),
                }
            }
        });
        Holes::checked(self.size, holes).unwrap_or_default()
    }
}

/// Returns the copy whose `.toc` is at `path`.
pub(super) fn copy_of_toc(path: &str) -> Option<CopyId> {
    path.rsplit_once('/')?.1.strip_suffix(".toc")?.parse().ok()
}

/// Returns the parent directory of `path`.
pub(super) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}
