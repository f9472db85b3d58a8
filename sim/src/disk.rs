//! A machine's local storage: the real [`Disk`] on top of in-memory [`Files`], which lose unsynced writes in a crash.
//!
//! - `system`: the file system, in which every operation can fail.
//! - `fault`: selects the operation that fails.
//! - `forms`: reads plain and patched copies for the simulation itself.
//!
//! A disk can fail in the middle of a sequence of operations, fill up, corrupt data, have files deleted by hand, be
//! replaced by an empty one, and be slow. The methods that cause this are for the simulation itself: they bypass
//! injected faults and do not count as operations.

mod fault;
mod forms;
mod system;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_client_protocol::api::Loaded;
use cairn_client_protocol::api::file::Load;
use cairn_store::digest::Digest;
use cairn_store::disk::{CopyInfo, Disk, FORMER, Position, SmallCopy, Ticket};
use cairn_store::id::{CopyId, StackId};
use cairn_store::patch::PAGE_BYTES;
use uuid::Uuid;

pub use fault::Failure;

use crate::files::{File, Files, Loss};
use crate::rng::SplitMix;
use crate::spawn::Slowness;
use forms::{Stacked, describe};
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
    /// The `.seg`, or the base and the patches.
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

    /// Deletes the parts of each commit log that has a closure here, as an operator does after the warning
    /// `surplus_records`.
    pub fn remove_surplus_logs(&self) {
        let files = &mut self.system.state().files;
        let paths: Vec<String> = files.under("segments/").map(str::to_owned).collect();
        for log in paths.iter().filter_map(|path| path.strip_suffix("closed")) {
            for part in paths.iter().filter(|path| path.starts_with(log) && path.ends_with(".commits")) {
                files.remove(part);
            }
        }
    }

    /// Makes the n-th operation from now fail. Operations are creating a file, appending, syncing a file or
    /// directory, linking, renaming and unlinking.
    pub fn fail_after(&self, operations: u32, how: Failure) {
        self.system.state().faults.plan(operations, how, None);
    }

    /// Cuts the power just before the next fsync of a file of patches, whose end a crash then loses or tears.
    pub fn fail_in_patch(&self) {
        self.system.state().faults.plan(1, Failure::PowerOff, Some(".patches"));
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

    /// Reads the result of a load, as its client would.
    pub fn read_loaded(&self, load: &Load, loaded: &Loaded) -> io::Result<Vec<u8>> {
        if load.details.is_copied { self.content(loaded.copy) } else { self.read(&loaded.path) }
    }

    /// Reads a copy in either form.
    pub fn content(&self, copy: CopyId) -> io::Result<Vec<u8>> {
        match self.position(copy) {
            Some(position) => self.stacked(position)?.bytes(),
            None => self.read(&self.disk.seg(copy)),
        }
    }

    /// Inverts one byte of a copy in place, even if the file is open. The corruption survives crashes. In a patched
    /// copy, it also affects the other copies that have this byte from the same base or patch.
    pub fn rot(&self, copy: CopyId, part: Part, offset: usize) -> io::Result<()> {
        match self.position(copy).filter(|_| part == Part::Bytes) {
            Some(position) => self.stacked(position)?.place_of(offset).and_then(|(file, offset)| file.flip(offset)),
            None => self.file(copy, part)?.flip(offset),
        }
    }

    /// Inverts the byte at `offset` of a patched copy's record. Fails with `NotFound` for a plain copy.
    pub fn rot_record(&self, copy: CopyId, offset: usize) -> io::Result<()> {
        let Position { stack, record } = self.position(copy).ok_or(io::ErrorKind::NotFound)?;
        self.open(&self.disk.patches(stack))?.flip(record as usize * PAGE_BYTES + offset)
    }

    /// Inverts one byte of a patched copy's base. Fails with `NotFound` for a plain copy, and with `ResourceBusy` if the
    /// base is also a spool file, which the application may save again.
    pub fn rot_base(&self, copy: CopyId, offset: usize) -> io::Result<()> {
        let base = self.open(&self.disk.base(self.position(copy).ok_or(io::ErrorKind::NotFound)?.stack))?;
        let is_spooled = self.system.state().files.has_link_under("spool/", &base);
        if is_spooled { Err(io::ErrorKind::ResourceBusy.into()) } else { base.flip(offset) }
    }

    /// Returns the copies whose file or base is a hard link to the corrupt one of `copy`, as a rollback makes them.
    pub fn corrupt_links(&self, copy: CopyId) -> Vec<CopyId> {
        let file = |copy| match self.position(copy) {
            Some(position) => self.open(&self.disk.base(position.stack)),
            None => self.file(copy, Part::Bytes),
        };
        let Ok(own) = file(copy) else { return Vec::new() };
        let is_linked = |other: &CopyId| file(*other).is_ok_and(|other| own.shares_damage_with(&other));
        self.copies().into_iter().filter(is_linked).collect()
    }

    /// Whether a copy is in a stack.
    pub fn is_patched(&self, copy: CopyId) -> bool {
        self.position(copy).is_some()
    }

    /// Whether two copies are or were in the same stack, so that damage to one may affect the other.
    pub fn share_a_stack(&self, one: CopyId, other: CopyId) -> bool {
        let stacked = &self.system.state().stacked;
        let mut stacks = stacked.range((one, StackId(Uuid::nil()))..=(one, StackId(Uuid::max())));
        stacks.any(|(_, stack)| stacked.contains(&(other, *stack)))
    }

    /// Returns the number of copies that were ever patched.
    pub fn patched(&self) -> usize {
        self.system.state().stacked.iter().map(|(copy, _)| copy).collect::<BTreeSet<_>>().len()
    }

    /// Returns the number of times that a compaction has moved a copy.
    pub fn compacted(&self) -> usize {
        let patched = self.patched();
        self.system.state().stacked.len() - patched
    }

    /// Returns the size of all stacks, in bytes.
    pub fn stacked_bytes(&self) -> io::Result<u64> {
        let paths =
            self.disk.stacks()?.into_iter().flat_map(|stack| [self.disk.base(stack), self.disk.patches(stack)]);
        paths.map(|path| Ok(self.open(&path)?.len())).sum()
    }

    /// Returns the stacks that no `.toc` names.
    pub fn unnamed_stacks(&self) -> io::Result<Vec<StackId>> {
        let named: BTreeSet<_> =
            self.copies().into_iter().filter_map(|copy| Some(self.position(copy)?.stack)).collect();
        Ok(self.disk.stacks()?.into_iter().filter(|stack| !named.contains(stack)).collect())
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
        self.info(copy).is_some() && self.has_files(copy)
    }

    /// Returns every copy that has a `.toc`.
    pub fn copies(&self) -> BTreeSet<CopyId> {
        let state = self.system.state();
        state.files.under("segments/").filter_map(system::copy_of_toc).collect()
    }

    /// Returns every copy that has a `.toc` but no bytes. No operation of a node, and no crash between two
    /// operations, may leave such a copy.
    pub fn hollow(&self) -> BTreeSet<CopyId> {
        self.copies().into_iter().filter(|copy| !self.has_files(*copy)).collect()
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

    /// A crash may leave any of several `.toc` files. The files that each of them names must have the same bytes.
    fn digest_in_files(&self, copy: CopyId) -> Option<Digest> {
        let state = self.system.state();
        let left = |path: PathBuf| Some(state.files.after_crash(self.system.inside(&path).ok()?));
        let named = |path: PathBuf| state.files.durably_named(self.system.inside(&path).ok()?).cloned();
        let digest = |toc: &File| match describe(toc, copy)?.position {
            Some(Position { stack, record }) => {
                let (base, patches) = (named(self.disk.base(stack))?, named(self.disk.patches(stack))?);
                Some(Digest::of(&Stacked::open(base, patches, record, true).ok()?.bytes().ok()?))
            }
            None => Some(left(self.disk.seg(copy))?.last()?.with(Digest::of)),
        };
        let digests: BTreeSet<Digest> = left(self.disk.toc(copy))?.iter().map(digest).collect::<Option<_>>()?;
        digests.first().copied().filter(|_| digests.len() == 1)
    }

    fn info(&self, copy: CopyId) -> Option<CopyInfo> {
        describe(&self.file(copy, Part::Table).ok()?, copy)
    }

    fn position(&self, copy: CopyId) -> Option<Position> {
        self.info(copy)?.position
    }

    fn stacked(&self, Position { stack, record }: Position) -> io::Result<Stacked> {
        Stacked::open(self.open(&self.disk.base(stack))?, self.open(&self.disk.patches(stack))?, record, false)
    }

    /// Whether the files with a copy's bytes exist.
    fn has_files(&self, copy: CopyId) -> bool {
        match self.position(copy) {
            Some(Position { stack, .. }) => {
                [self.disk.base(stack), self.disk.patches(stack)].iter().all(|path| self.open(path).is_ok())
            }
            None => self.file(copy, Part::Bytes).is_ok(),
        }
    }

    fn place(&self, copy: CopyId, part: Part) -> PathBuf {
        match part {
            Part::Bytes => self.disk.seg(copy),
            Part::Table => self.disk.toc(copy),
        }
    }

    fn file(&self, copy: CopyId, part: Part) -> io::Result<File> {
        self.open(&self.place(copy, part))
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        self.system.state().files.open(self.system.inside(path)?)
    }
}

/// Returns the path of the `file` of a save.
fn spool_path(file: &str) -> String {
    format!("spool/{}", Ticket::resolve(file))
}
