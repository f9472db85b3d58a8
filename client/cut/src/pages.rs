//! The bytes of the mirrored files. They share one file on the disk, and only a hash of each page is in memory.
//!
//! A page that is still as it was loaded is *absent*: the mirror has its hash, and only the program's file has its bytes.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use cairn_client_files::check_room;
use cairn_client_files::page_hashes::{PageHash, PageHashes, hash_page, secret_hasher};
use cairn_client_files::tree::image::{PAGE, Run};
use rangemap::RangeSet;

/// The unit that is compared and copied, in bytes.
const PAGE_BYTES: usize = 4096;
/// The unit that is read and allocated. Its hashes and its place take 0.5 % of its size.
pub(super) const CHUNK_BYTES: usize = CHUNK_PAGES * PAGE_BYTES;
const CHUNK_PAGES: usize = 16;

/// The file with all pages, as an array of chunks.
#[derive(Debug)]
pub(super) struct Store {
    file: File,
    slots: u32,
    free: Vec<u32>,
    /// The number of bytes of data in all files.
    bytes: u64,
}

impl Store {
    pub(super) fn new(file: File) -> Self {
        Self { file, slots: 0, free: Vec::new(), bytes: 0 }
    }

    /// Checks that the file system has room for a version with all data and `more` bytes.
    pub(super) fn check_room(&self, more: u64) -> io::Result<()> {
        check_room(&self.file, self.bytes.saturating_add(more))
    }

    /// Records that the data of a file changes from `before` to `after` bytes. Fails if the store and a version would
    /// then not both fit, so the store never fills the disk that it shares with the node.
    pub(super) fn resize(&mut self, before: u64, after: u64) -> io::Result<()> {
        if after > before {
            self.check_room((after - before).saturating_mul(2))?;
        }
        self.bytes = self.bytes - before + after;
        Ok(())
    }

    fn allocate(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            self.slots += 1;
            self.slots - 1
        })
    }
}

/// The pages of one file. Holes have none.
#[derive(Debug, Default)]
pub(super) struct Pages(Vec<Chunk>);

/// A part of a file.
#[derive(Debug)]
pub(super) struct Chunk {
    /// The position in its file, and that in the store.
    index: u32,
    slot: u32,
    /// The hash of each page. A small file has few.
    hashes: Box<[PageHash]>,
    /// A bit for each page that was copied since [`Pages::take_changes`].
    changed: u16,
    /// A bit for each absent page.
    absent: u16,
}

fn position(chunk: u32) -> u64 {
    u64::from(chunk) * CHUNK_BYTES as u64
}

impl Chunk {
    /// Returns the place of the chunk in its file, which may end earlier.
    pub(super) fn bytes(&self) -> Range<u64> {
        position(self.index)..position(self.index) + CHUNK_BYTES as u64
    }

    /// Copies the pages that differ from `bytes`, the chunk's content. Returns the number of bytes copied.
    pub(super) fn update(&mut self, store: &Store, bytes: &[u8]) -> io::Result<usize> {
        let hashes: Box<[PageHash]> = bytes.chunks(PAGE_BYTES).map(hash_page).collect();
        if hashes == self.hashes {
            return Ok(0);
        }
        // A failed write leaves the chunk in an unknown state.
        let before = std::mem::take(&mut self.hashes);
        let differs: [bool; CHUNK_PAGES] = std::array::from_fn(|page| hashes.get(page) != before.get(page));
        let bits = differs.iter().rfold(0, |bits, differs| bits << 1 | u16::from(*differs));
        self.changed |= bits;
        self.absent &= !bits;
        let (mut start, mut copied) = (0, 0);
        for run in differs.chunk_by(|one, other| one == other) {
            let end = bytes.len().min(start + run.len() * PAGE_BYTES);
            if let (Some(true), Some(changed)) = (run.first(), bytes.get(start..end)) {
                store.file.write_all_at(changed, position(self.slot) + start as u64)?;
                copied += changed.len();
            }
            start = end;
        }
        self.hashes = hashes;
        Ok(copied)
    }
}

impl Pages {
    /// Returns the absent pages of a file that has these ascending runs in a loaded version.
    pub(super) fn of_loaded(store: &mut Store, runs: &[Run], loaded: &PageHashes) -> Self {
        let mut chunks: Vec<Chunk> = Vec::new();
        for (page, at) in runs.iter().flat_map(|run| (run.page..).zip(run.at..run.at + run.count)) {
            let Ok(index) = u32::try_from(page / CHUNK_PAGES as u64) else { break };
            if chunks.last().is_none_or(|last| last.index != index) {
                let hashes = [PageHash::default(); CHUNK_PAGES].into();
                chunks.push(Chunk { index, slot: store.allocate(), hashes, changed: u16::MAX, absent: u16::MAX });
            }
            if let Some(hash) = chunks.last_mut().and_then(|chunk| chunk.hashes.get_mut(page as usize % CHUNK_PAGES))
            {
                *hash = loaded.get(at);
            }
        }
        Self(chunks)
    }

    /// Keeps only the chunks in `wanted`, which is sorted, and adds the missing ones.
    pub(super) fn arrange(&mut self, store: &mut Store, wanted: &[u32]) {
        let unwanted = self.0.extract_if(.., |chunk| wanted.binary_search(&chunk.index).is_err());
        store.free.extend(unwanted.map(|chunk| chunk.slot));
        let kept = self.0.len();
        self.0.reserve_exact(wanted.len() - kept);
        for index in wanted.iter().copied() {
            if self.0.get(..kept).unwrap_or_default().binary_search_by_key(&index, |chunk| chunk.index).is_err() {
                self.0.push(Chunk { index, slot: store.allocate(), hashes: Box::default(), changed: 0, absent: 0 });
            }
        }
        self.0.sort_unstable_by_key(|chunk| chunk.index);
        self.0.shrink_to_fit();
    }

    pub(super) fn chunks(&mut self) -> &mut [Chunk] {
        &mut self.0
    }

    /// Returns the bytes of the pages that were copied since the last call.
    pub(super) fn take_changes(&mut self) -> RangeSet<u64> {
        let mut changes = Vec::new();
        for chunk in self.0.iter_mut().filter(|chunk| chunk.changed != 0) {
            let changed = std::mem::take(&mut chunk.changed);
            let pages = (0..u16::BITS).filter(|page| changed >> page & 1 == 1);
            let starts = pages.map(|page| position(chunk.index) + u64::from(page) * PAGE_BYTES as u64);
            for start in starts {
                let bytes = changes.pop_if(|last: &mut Range<u64>| last.end == start).unwrap_or(start..start);
                changes.push(bytes.start..start + PAGE_BYTES as u64);
            }
        }
        changes.into_iter().collect()
    }

    /// Fills `buffer` from this offset of the file. The range must be within the file. `read_absent` returns the page with
    /// an offset and a hash.
    pub(super) fn read(
        &self,
        store: &Store,
        (mut buffer, mut offset): (&mut [u8], u64),
        mut read_absent: impl FnMut(u64, PageHash) -> io::Result<Vec<u8>>,
    ) -> io::Result<()> {
        while !buffer.is_empty() {
            let chunk = self.chunk_at(offset);
            let skipped = (offset % CHUNK_BYTES as u64) as usize;
            let unit = if chunk.is_some_and(|chunk| chunk.absent != 0) { PAGE_BYTES } else { CHUNK_BYTES };
            let (part, rest) = buffer.split_at_mut(buffer.len().min(unit - skipped % unit));
            match chunk {
                Some(chunk) if chunk.absent >> (skipped / PAGE_BYTES) & 1 == 1 => {
                    let page = read_absent(offset - offset % PAGE, self.hash_at(offset).unwrap_or_default())?;
                    page.get(skipped % PAGE_BYTES..).unwrap_or_default().read_exact(part)?;
                }
                Some(chunk) => store.file.read_exact_at(part, position(chunk.slot) + skipped as u64)?,
                None => part.fill(0),
            }
            offset += part.len() as u64;
            buffer = rest;
        }
        Ok(())
    }

    /// Returns the hash of the page that has this offset.
    pub(super) fn hash_at(&self, offset: u64) -> Option<PageHash> {
        self.chunk_at(offset)?.hashes.get((offset / PAGE) as usize % CHUNK_PAGES).copied()
    }

    fn chunk_at(&self, offset: u64) -> Option<&Chunk> {
        self.0.get(self.0.binary_search_by_key(&(offset / CHUNK_BYTES as u64), |chunk| chunk.index.into()).ok()?)
    }

    /// Returns a hash of all pages and their positions.
    pub(super) fn hash(&self) -> u128 {
        let mut hasher = secret_hasher();
        for chunk in &self.0 {
            hasher.update(&chunk.index.to_le_bytes());
            hasher.update(chunk.hashes.as_flattened());
        }
        hasher.digest128()
    }
}
