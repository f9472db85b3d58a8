//! The file in which a mirror keeps the pages that it has copied. It is an array of *slots*, each for one chunk.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Mutex, PoisonError};

use cairn_client_files::room::Reserve;
use cairn_client_files::tree::extent::SPACE_BYTES;
use rustix::fs::{FallocateFlags, fallocate};

/// Size of a slot, in bytes.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// Number of slots that one check of the free space allows.
const SLOTS_PER_CHECK: u32 = 16;

/// The number of a slot.
pub(super) type Slot = u32;

#[derive(Debug)]
pub(super) struct Store {
    file: File,
    pub(super) reserve: Reserve,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    count: u32,
    /// The unused slots that still take space on the disk.
    released: Vec<Slot>,
    /// The other unused slots.
    holes: Vec<Slot>,
    /// The number of slots that may be taken before the next check.
    allowed: u32,
}

fn position(slot: Slot) -> u64 {
    u64::from(slot) * CHUNK_BYTES as u64
}

impl Store {
    pub(super) fn new(file: File) -> Self {
        Self { file, reserve: Reserve::Kept, slots: Mutex::default() }
    }

    /// Returns the number of bytes that the store's file system can still take.
    pub(super) fn room(&self) -> io::Result<u64> {
        self.reserve.room(&self.file)
    }

    /// Returns the number of bytes that the store takes there.
    pub(super) fn used_bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.blocks() * SPACE_BYTES)
    }

    /// Checks that the file system can take `bytes`.
    pub(super) fn check_room(&self, bytes: u64) -> io::Result<()> {
        self.reserve.check(&self.file, bytes)
    }

    /// Takes a slot. Fails before that would touch the reserve.
    pub(super) fn allocate(&self) -> io::Result<Slot> {
        let slots = &mut *self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.allowed == 0 {
            self.check_room(position(SLOTS_PER_CHECK))?;
            slots.allowed = SLOTS_PER_CHECK;
        }
        slots.allowed -= 1;
        Ok(slots.released.pop().or_else(|| slots.holes.pop()).unwrap_or_else(|| {
            slots.count += 1;
            slots.count - 1
        }))
    }

    pub(super) fn release(&mut self, slot: Slot) {
        self.slots.get_mut().unwrap_or_else(PoisonError::into_inner).released.push(slot);
    }

    /// Returns the space of the released slots to the file system. If that fails, they are only used again.
    pub(super) fn trim(&mut self) {
        let slots = self.slots.get_mut().unwrap_or_else(PoisonError::into_inner);
        if slots.released.is_empty() {
            return;
        }
        if slots.released.len() + slots.holes.len() == slots.count as usize && self.file.set_len(0).is_ok() {
            *slots = Slots::default();
            return;
        }
        slots.released.sort_unstable();
        for run in slots.released.chunk_by(|one, next| one + 1 == *next) {
            let (start, length) = (run.first().copied().map_or(0, position), (run.len() * CHUNK_BYTES) as u64);
            let _ = fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, length);
        }
        slots.holes.extend(slots.released.drain(..).rev());
    }

    pub(super) fn write(&self, slot: Slot, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, position(slot) + offset as u64)
    }

    pub(super) fn read(&self, slot: Slot, offset: usize, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, position(slot) + offset as u64)
    }
}
