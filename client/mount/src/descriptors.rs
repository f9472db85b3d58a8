//! A bounded cache of descriptors of the files below.
//!
//! The command's processes together may open more files than the agent can. They therefore share the descriptors of
//! a file, and even those of an open file are evicted if the file can be opened again.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use cairn_store::proc::descriptor_path;
use rustix::fs::{Mode, OFlags};
use rustix::io::Result;

use super::locks;
use super::nodes::Id;

/// Number of files in the cache, however high the limit of descriptors is.
const CACHED_MAX: usize = 4096;

/// The use of a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Access {
    /// Attributes, and entries of a directory.
    Path,
    Read,
    Write,
    ReadWrite,
}

impl Access {
    pub(super) fn flags(self) -> OFlags {
        match self {
            Self::Path => OFlags::PATH,
            Self::Read => OFlags::RDONLY,
            Self::Write => OFlags::WRONLY,
            Self::ReadWrite => OFlags::RDWR,
        }
    }

    pub(super) fn writes(self) -> bool {
        self.includes(Self::Write)
    }

    fn includes(self, other: Self) -> bool {
        self == other || self == Self::ReadWrite || other == Self::Path
    }
}

/// The descriptors of one file: usually one, and two if it was opened separately for reading and for writing.
#[derive(Default)]
pub(super) struct Slot {
    files: Vec<(Access, Arc<File>)>,
    used_at: u64,
}

impl Slot {
    /// Returns the descriptor that holds the file's [`locks`].
    fn writable(&self) -> Option<&File> {
        self.files.iter().find(|(access, _)| access.writes()).map(|(_, file)| &**file)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(file) = self.writable() {
            locks::release(file);
        }
    }
}

/// The cache. It aims at a quarter of the process's limit. Files that cannot be evicted may fill half of it.
pub(super) struct Descriptors {
    slots: HashMap<Id, Slot>,
    clock: u64,
    limit: usize,
    /// Number of slots beyond which the next eviction starts.
    evict_at: usize,
}

impl Descriptors {
    /// Creates the cache for a process that may have `limit` descriptors.
    pub(super) fn new(limit: usize) -> Self {
        Self { slots: HashMap::new(), clock: 0, limit, evict_at: 0 }
    }

    pub(super) fn get(&mut self, id: Id, access: Access) -> Option<Arc<File>> {
        let slot = self.slots.get_mut(&id)?;
        self.clock += 1;
        slot.used_at = self.clock;
        slot.files.iter().find(|(held, _)| held.includes(access)).map(|(_, file)| file.clone())
    }

    pub(super) fn insert(&mut self, id: Id, access: Access, file: Arc<File>) {
        let slot = self.slots.entry(id).or_default();
        slot.used_at = self.clock;
        if !slot.files.iter().any(|(held, _)| held.includes(access)) {
            slot.files.retain(|(held, _)| !access.includes(*held));
            slot.files.push((access, file));
        }
    }

    pub(super) fn remove(&mut self, id: Id) -> Option<Slot> {
        self.evict_at = self.evict_at.saturating_sub(1);
        self.slots.remove(&id)
    }

    pub(super) fn is_full(&self) -> bool {
        self.slots.len() >= self.limit / 2
    }

    /// Removes the least recently used files if there are too many, and returns them. Locked files go last.
    pub(super) fn evict(&mut self, can_reopen: impl Fn(Id, &File) -> bool) -> Vec<Slot> {
        let capacity = (self.limit / 4).min(CACHED_MAX);
        if self.slots.len() <= self.evict_at.max(capacity) && !self.is_full() {
            return Vec::new();
        }
        let batch = capacity / 4;
        let mut oldest: Vec<_> = self.slots.iter().collect();
        oldest.sort_unstable_by_key(|(_, slot)| (slot.writable().is_some(), slot.used_at));
        let evicted: Vec<Id> = oldest
            .into_iter()
            .filter(|(id, slot)| slot.files.iter().all(|(_, file)| can_reopen(**id, file)))
            .map(|(id, _)| *id)
            .take(self.slots.len() + batch - capacity)
            .collect();
        self.evict_at = self.slots.len() - evicted.len() + batch;
        evicted.iter().filter_map(|id| self.slots.remove(id)).collect()
    }
}

/// Opens an entry for [`Access::Path`]. This neither follows a link nor opens a FIFO or a device.
pub(super) fn open_entry(dir: impl AsFd, name: &OsStr) -> Result<File> {
    rustix::fs::openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).map(File::from)
}

/// Opens the inode of `file` with other flags.
pub(super) fn reopen(file: &File, flags: OFlags) -> Result<File> {
    rustix::io::retry_on_intr(|| rustix::fs::open(descriptor_path(file), flags | OFlags::CLOEXEC, Mode::empty()))
        .map(File::from)
}
