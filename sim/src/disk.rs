//! A machine's local storage: the real [`Disk`] on top of in-memory [`Files`], which lose unsynced writes in a crash.
//!
//! - `system`: the file system, in which every operation can fail.
//! - `fault`: selects the operation that fails.
//!
//! A disk can fail in the middle of a sequence of operations, fill up, corrupt data, have files deleted by hand, be
//! replaced by an empty one, and be slow. The methods that cause this are for the simulation itself: they bypass
//! injected faults and do not count as operations.

mod fault;
mod system;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use cairn_store::digest::Digest;
use cairn_store::disk::{Disk, FORMER, SmallCopy, TOC_KIND, Ticket, Toc};
use cairn_store::id::CopyId;
use cairn_store::record;

pub use fault::Failure;

use crate::files::{File, Files, Loss};
use crate::rng::SplitMix;
use crate::spawn::Slowness;
use system::MemFileSystem;

/// The disk of one machine. Clones share the same disk, which survives crashes.
#[derive(Clone)]
pub struct MemDisk {
    system: MemFileSystem,
    disk: Arc<Disk>,
    slowness: Slowness,
}

/// A part of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The `.seg`.
    Bytes,
    /// The `.toc`.
    Table,
}

/// Exposes the disk as a node sees it.
impl Deref for MemDisk {
    type Target = Disk;

    fn deref(&self) -> &Disk {
        &self.disk
    }
}

impl MemDisk {
    /// Creates an empty disk of `capacity` bytes.
    pub fn new(machine: &str, capacity: u64) -> Self {
        let system = MemFileSystem::new(machine, capacity);
        let disk = Arc::new(Disk::over(Arc::new(system.clone()), system.root()));
        Self { system, disk, slowness: Slowness::default() }
    }

    /// Returns the disk for a node that is starting.
    pub fn boot(&self) -> Arc<Disk> {
        let mut state = self.system.state();
        let left = std::mem::take(&mut state.uploads);
        state.abandoned.extend(left);
        drop(state);
        Arc::new(Disk::over(Arc::new(self.system.clone()), self.system.root()))
    }

    /// Simulates a power failure: unsynced writes may be lost. Clears any planned failure.
    pub fn crash(&self, rng: &SplitMix) -> Loss {
        let mut state = self.system.state();
        state.faults = fault::Faults::default();
        state.files.crash(rng)
    }

    /// Replaces the disk with an empty one of the same capacity. The machine must be off.
    pub fn wipe(&self) {
        let mut state = self.system.state();
        state.faults = fault::Faults::default();
        state.files.wipe();
    }

    /// Durably deletes everything except the copies and the spool, as when `cairnd` sets aside the data of a former
    /// cluster. The machine must be off.
    pub fn lay_aside(&self) {
        let mut state = self.system.state();
        let kept = |path: &&str| path.starts_with("segments/") || path.starts_with("spool/");
        let gone: Vec<String> = state.files.under("").filter(|path| !kept(path)).map(str::to_owned).collect();
        for path in gone {
            state.files.remove(&path);
            state.files.sync_folder(system::folder_of(&path));
        }
        // The node only checks that this file exists.
        if let Ok(file) = state.files.create(FORMER, 0) {
            file.sync();
            state.files.sync_folder("");
        }
    }

    /// Makes the n-th operation from now fail. Operations are creating a file, appending, syncing a file or
    /// directory, linking, renaming and unlinking.
    pub fn fail_after(&self, operations: u32, how: Failure) {
        self.system.state().faults.plan(operations, how);
    }

    /// Returns the failure that has occurred since the last crash, if any. A node is allowed to stop after one.
    pub fn failed(&self) -> Option<Failure> {
        self.system.state().faults.struck()
    }

    /// Whether the operation that failed was an fsync. If so, the node must stop.
    pub fn failed_sync(&self) -> bool {
        self.system.state().faults.unsynced()
    }

    /// Whether a write has failed for lack of space since the last crash.
    pub fn ran_full(&self) -> bool {
        self.system.state().files.ran_full()
    }

    /// Clears past and planned failures, without undoing their effects. After a simulated power failure, the disk
    /// then looks as if the process had been killed: everything it wrote is still readable.
    pub fn clear_failures(&self) {
        self.system.state().faults = fault::Faults::default();
    }

    /// Sets the capacity, keeping existing files. A full disk refuses all writes, including metadata snapshots, so a
    /// node with less free space than its reserve may have to stop.
    pub fn set_capacity(&self, bytes: u64) {
        self.system.state().files.set_capacity(bytes);
    }

    /// Makes all blocking work take `factor` times as long as usual. 0 is treated as 1.
    pub fn slow(&self, factor: u32) {
        self.slowness.set(factor);
    }

    /// Returns the slowdown factor, for the machine's tasks.
    pub fn slowness(&self) -> Slowness {
        self.slowness.clone()
    }

    /// Writes a file to the spool durably, as an application would. A simulated application outlives its machine and
    /// retries. The write succeeds even on a full disk.
    pub fn write_spool(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.write_spool_unsynced(file, bytes)?;
        let mut state = self.system.state();
        state.files.open(&spool_path(file))?.sync();
        state.files.sync_folder("spool");
        Ok(())
    }

    /// Like [`Self::write_spool`], but without an fsync, as most applications write. A crash may lose or tear the
    /// file until the node has adopted it as a copy, so a retry after a crash must write it again.
    pub fn write_spool_unsynced(&self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let path = spool_path(file);
        let draft = format!("{path}.tmp");
        let mut state = self.system.state();
        state.files.remove(&draft);
        let file = state.files.create(&draft, 0)?;
        state.files.force(&file, bytes);
        state.files.rename(&draft, &path)
    }

    /// Removes a file from the spool durably, as an application would.
    pub fn remove_spool(&self, file: &str) {
        let mut state = self.system.state();
        state.files.remove(&spool_path(file));
        state.files.sync_folder("spool");
    }

    /// Returns the number of files in the spool, whether an application or the node wrote them. The uploads that a crash
    /// or a failing disk has left there do not count.
    pub fn spooled(&self) -> usize {
        let state = self.system.state();
        state.files.under("spool/").filter(|path| !state.abandoned.contains(*path)).count()
    }

    /// Gives processes other than the node access to the machine's files. The only fault that affects them is a full
    /// disk.
    pub fn with_files<T>(&self, work: impl FnOnce(&mut Files) -> T) -> T {
        work(&mut self.system.state().files)
    }

    /// Reads a file by the path that the node returned, as an application would.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = self.system.inside(path)?;
        Ok(self.system.state().files.open(path)?.with(<[u8]>::to_vec))
    }

    /// Inverts one byte of a copy in place, even if the file is open. The corruption survives crashes.
    pub fn rot(&self, copy: CopyId, part: Part, offset: usize) -> io::Result<()> {
        self.file(copy, part)?.flip(offset)
    }

    /// Deletes a copy durably, as if by hand. Fails with `NotFound` if neither of its files exists.
    pub fn delete(&self, copy: CopyId) -> io::Result<()> {
        let mut found = false;
        for part in [Part::Table, Part::Bytes] {
            let path = self.place(copy, part);
            let path = self.system.inside(&path)?;
            let mut state = self.system.state();
            found |= state.files.remove(path);
            state.files.sync_folder(system::folder_of(path));
        }
        if found { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Whether a node would find the copy now. Does not verify its bytes.
    pub fn holds(&self, copy: CopyId) -> bool {
        let table = self.file(copy, Part::Table);
        table.is_ok_and(|table| is_toc_of(&table, copy)) && self.file(copy, Part::Bytes).is_ok()
    }

    /// Returns every copy that has a `.toc`.
    pub fn copies(&self) -> BTreeSet<CopyId> {
        let state = self.system.state();
        let name = |path: &str| path.rsplit_once('/')?.1.strip_suffix(".toc")?.parse().ok();
        state.files.under("segments/").filter_map(name).collect()
    }

    /// Returns every copy that has a `.toc` but no bytes. No operation of a node, and no crash between two
    /// operations, may leave such a copy.
    pub fn hollow(&self) -> BTreeSet<CopyId> {
        self.copies().into_iter().filter(|copy| self.file(*copy, Part::Bytes).is_err()).collect()
    }

    /// Returns the digest of a copy that would survive any crash at this moment, or `None` if a crash could lose its
    /// `.toc` or any of its bytes, and the journal would not bring them back.
    pub fn durable_digest(&self, copy: CopyId) -> Option<Digest> {
        // A start replaces the files of every copy in the journal, so a crash may have torn them.
        self.digest_in_journal(copy).or_else(|| self.digest_in_files(copy))
    }

    fn digest_in_journal(&self, copy: CopyId) -> Option<Digest> {
        let state = self.system.state();
        let names = state.files.list("segments");
        let mut parts = names.iter().filter_map(|name| state.files.durably_named(&format!("segments/{name}")));
        let find = |mut entries: &[u8]| {
            std::iter::from_fn(|| SmallCopy::read(&mut entries).ok()?)
                .find(|entry| entry.toc.copy == copy && entry.is_intact())
        };
        parts.find_map(|part| part.with_durable(find)).map(|entry| entry.toc.digest)
    }

    fn digest_in_files(&self, copy: CopyId) -> Option<Digest> {
        let left = |part| {
            let path = self.place(copy, part);
            Some(self.system.state().files.after_crash(self.system.inside(&path).ok()?))
        };
        let (tables, bytes) = (left(Part::Table)?, left(Part::Bytes)?);
        if tables.is_empty() || !tables.iter().all(|table| is_toc_of(table, copy)) {
            return None;
        }
        Some(bytes.last()?.with(Digest::of))
    }

    fn place(&self, copy: CopyId, part: Part) -> std::path::PathBuf {
        match part {
            Part::Bytes => self.disk.seg(copy),
            Part::Table => self.disk.toc(copy),
        }
    }

    fn file(&self, copy: CopyId, part: Part) -> io::Result<File> {
        let path = self.place(copy, part);
        self.system.state().files.open(self.system.inside(&path)?)
    }
}

fn is_toc_of(file: &File, copy: CopyId) -> bool {
    file.with(|bytes| {
        record::decode::<Toc>(TOC_KIND, bytes).is_ok_and(|(toc, rest)| toc.copy == copy && rest.is_empty())
    })
}

/// Returns the path of the `file` of a save.
fn spool_path(file: &str) -> String {
    format!("spool/{}", Ticket::resolve(file))
}
