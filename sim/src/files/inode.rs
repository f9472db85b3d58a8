//! A file, independent of its names.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::rng::SplitMix;

/// The unit in which a write is torn, in bytes.
pub(super) const SECTOR_BYTES: usize = 512;

/// A handle to a file, which exists for as long as any handle does. Only an edit shrinks a file.
#[derive(Clone, Debug, Default)]
pub struct File(Arc<Mutex<Contents>>);

/// The contents and metadata of a file.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The bytes that readers see.
    bytes: Vec<u8>,
    /// Length of the durable prefix, in bytes.
    durable: usize,
    /// Length at the last successful fsync. It exceeds the prefix only after a failed one.
    synced: usize,
    /// Length of the durable prefix before an overwrite. No crash makes the file shorter.
    length_min: usize,
    /// The bytes whose fsync has failed. The kernel then marks their pages clean, so no later fsync makes them durable.
    dropped: Vec<Range<usize>>,
    /// The offset and the former bytes of each sector that was edited since the last fsync, the oldest first.
    edited: Vec<(usize, Vec<u8>)>,
    /// Preallocated space, in bytes.
    reserved: usize,
    /// Number of hard links.
    links: usize,
    /// Whether a fault has inverted a byte.
    is_flipped: bool,
}

/// The effect of a crash on a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The file is unchanged.
    Whole,
    /// All unsynced bytes are lost.
    Lost,
    /// Some unsynced bytes are lost.
    Torn,
}

impl File {
    /// Creates an empty file with `bytes` of preallocated space.
    pub(super) fn reserving(bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(Contents { reserved: bytes, ..Contents::default() })))
    }

    /// Returns the size, in bytes.
    pub fn len(&self) -> u64 {
        self.lock().bytes.len() as u64
    }

    /// Whether the file is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Passes the bytes to a closure without copying them.
    pub fn with<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        read(&self.lock().bytes)
    }

    /// Passes the bytes that would survive any crash to a closure.
    pub fn with_durable<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        let contents = self.lock();
        read(contents.bytes.get(..contents.durable).unwrap_or_default())
    }

    /// Whether all bytes would survive a crash.
    pub fn is_durable(&self) -> bool {
        let contents = self.lock();
        contents.durable == contents.bytes.len()
    }

    /// Whether these bytes would survive a crash.
    pub fn is_durable_at(&self, bytes: &Range<usize>) -> bool {
        let Contents { durable, synced, dropped, edited, .. } = &*self.lock();
        let is_dropped = dropped.iter().any(|dropped| dropped.start < bytes.end && bytes.start < dropped.end);
        let is_edited = edited.iter().any(|(at, former)| *at < bytes.end && bytes.start < at + former.len());
        bytes.end <= *durable.max(synced) && !is_dropped && !is_edited
    }

    /// Makes the bytes durable, except those whose earlier fsync has failed.
    pub fn sync(&self) {
        let mut contents = self.lock();
        contents.synced = contents.bytes.len();
        contents.edited.clear();
        if contents.dropped.is_empty() {
            contents.durable = contents.bytes.len();
        }
    }

    /// Records a failed fsync.
    pub fn fail_sync(&self) {
        let mut contents = self.lock();
        let unsynced = contents.durable.max(contents.synced)..contents.bytes.len();
        contents.dropped.push(unsynced);
        contents.undo_edits(|| true);
    }

    /// Empties the page cache, which had the only copy of the bytes whose fsync has failed.
    pub fn forget_cached(&self) {
        let Contents { bytes, dropped, .. } = &mut *self.lock();
        dropped.iter().for_each(|dropped| bytes.get_mut(dropped.clone()).unwrap_or_default().fill(0));
    }

    /// Inverts one byte in place. The corruption persists without an fsync.
    pub fn flip(&self, offset: usize) -> io::Result<()> {
        let mut contents = self.lock();
        let byte = contents.bytes.get_mut(offset).ok_or(ErrorKind::UnexpectedEof)?;
        *byte = !*byte;
        contents.is_flipped = true;
        Ok(())
    }

    /// Whether both are links to one file.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether both are links to one file in which a byte was inverted.
    pub fn shares_damage_with(&self, other: &Self) -> bool {
        self.is_same(other) && self.lock().is_flipped
    }

    /// Returns the space that the file occupies while it is linked, in bytes.
    pub(super) fn space(&self) -> u64 {
        let contents = self.lock();
        contents.bytes.len().max(contents.reserved) as u64
    }

    /// Returns the additional space that appending `bytes` bytes would take.
    pub(super) fn growth(&self, bytes: usize) -> u64 {
        let contents = self.lock();
        let had = contents.bytes.len().max(contents.reserved);
        (contents.bytes.len() + bytes).saturating_sub(had) as u64
    }

    pub(super) fn append(&self, bytes: &[u8]) {
        let mut contents = self.lock();
        if contents.bytes.is_empty() {
            let announced = contents.reserved;
            contents.bytes.reserve_exact(announced.max(bytes.len()));
        }
        contents.bytes.extend_from_slice(bytes);
    }

    /// Writes at any offset. The bytes from there on are no longer durable.
    pub(super) fn write_at(&self, offset: usize, bytes: &[u8]) {
        let mut contents = self.lock();
        let end = offset + bytes.len();
        if contents.bytes.len() < end {
            contents.bytes.resize(end, 0);
        }
        contents.bytes.get_mut(offset..end).unwrap_or_default().copy_from_slice(bytes);
        contents.length_min = contents.length_min.max(contents.durable);
        contents.durable = contents.durable.min(offset);
        contents.synced = contents.synced.min(offset);
    }

    /// Overwrites bytes of a durable file. The others stay durable.
    pub fn edit(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let Contents { bytes: all, edited, .. } = &mut *self.lock();
        for (at, new) in (offset..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES)) {
            let sector = all.get_mut(at..at + new.len()).ok_or(ErrorKind::UnexpectedEof)?;
            edited.push((at, sector.to_vec()));
            sector.copy_from_slice(new);
        }
        Ok(())
    }

    /// Durably shortens a durable file, or extends it with zeros.
    pub(super) fn resize(&self, length: usize) {
        let mut contents = self.lock();
        contents.bytes.resize(length, 0);
        (contents.durable, contents.synced, contents.reserved) = (length, length, 0);
    }

    /// Returns the number of hard links.
    pub fn links(&self) -> usize {
        self.lock().links
    }

    /// Adds a link and returns whether it is the first.
    pub(super) fn named(&self) -> bool {
        let mut contents = self.lock();
        contents.links += 1;
        contents.links == 1
    }

    /// Removes a link and returns whether it was the last.
    pub(super) fn unnamed(&self) -> bool {
        let mut contents = self.lock();
        contents.links = contents.links.saturating_sub(1);
        contents.links == 0
    }

    pub(super) fn is_named(&self) -> bool {
        self.lock().links > 0
    }

    /// Simulates a power failure, which keeps all, none or some sectors of the unsynced bytes.
    pub(super) fn crash(&self, rng: &SplitMix) -> Fate {
        let mut contents = self.lock();
        contents.reserved = 0;
        contents.undo_edits(|| rng.below(2) == 0);
        let synced = std::mem::take(&mut contents.synced);
        // Dropped bytes that synced ones follow are a hole. Those at the end are lost like any unsynced bytes.
        for dropped in std::mem::take(&mut contents.dropped).into_iter().filter(|dropped| dropped.end < synced) {
            contents.bytes.get_mut(dropped).unwrap_or_default().fill(0);
            contents.durable = synced;
        }
        let (durable, length) = (contents.durable, contents.bytes.len());
        if durable == length {
            return Fate::Whole;
        }
        let fate = match rng.below(3) {
            0 => {
                contents.bytes.truncate(durable);
                Fate::Lost
            }
            1 => Fate::Whole,
            _ => contents.tear(rng),
        };
        contents.durable = contents.bytes.len().max(contents.length_min);
        let length = contents.durable;
        contents.bytes.resize(length, 0);
        fate
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    /// Gives each edited sector its former bytes if `is_lost` says so.
    fn undo_edits(&mut self, is_lost: impl Fn() -> bool) {
        for (at, former) in std::mem::take(&mut self.edited).into_iter().rev() {
            if let Some(sector) = self.bytes.get_mut(at..at + former.len()).filter(|_| is_lost()) {
                sector.copy_from_slice(&former);
            }
        }
    }

    /// Truncates the unsynced bytes to a random number of sectors, and zeroes a random subset of those that remain.
    fn tear(&mut self, rng: &SplitMix) -> Fate {
        let (durable, whole) = (self.durable, self.bytes.len());
        let length = (durable + rng.index(1 + (whole - durable) / SECTOR_BYTES) * SECTOR_BYTES).min(whole);
        self.bytes.truncate(length);
        let mut torn = length < whole;
        let mut from = durable;
        while from < length {
            let to = (from / SECTOR_BYTES + 1).saturating_mul(SECTOR_BYTES).min(length);
            if rng.below(2) == 0 {
                self.bytes.get_mut(from..to).unwrap_or_default().fill(0);
                torn = true;
            }
            from = to;
        }
        if length == durable {
            return Fate::Lost;
        }
        if torn { Fate::Torn } else { Fate::Whole }
    }
}
