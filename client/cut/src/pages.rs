//! The pages of one mirrored file. The mirror has a hash of each, and the bytes of some in its [`Store`].
//!
//! A page without bytes is *absent*. That is the normal case, because a patch needs only the unsaved pages. A reader takes
//! an absent page from the program's file, and checks its hash.

use std::io::{self, Read};
use std::ops::Range;

use cairn_client_files::page_hashes::{PageHash, PageHashes, hash_page, secret_hasher};
use cairn_client_files::tree::image::{PAGE, Run};
use cairn_store::patch::PAGE_BYTES;
use rangemap::RangeSet;

use super::store::{CHUNK_BYTES, Slot, Store};

const CHUNK_PAGES: usize = CHUNK_BYTES / PAGE_BYTES;

/// The pages whose bytes a read copies into the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Copying {
    /// None, because no program runs and the files hold still.
    Nothing,
    Changed,
    /// The absent ones too.
    All,
}

/// The pages of one file. Holes have none.
#[derive(Debug, Default)]
pub(super) struct Pages(Vec<Chunk>);

/// A part of a file, and the unit of space in the store. Its hashes and its place take 0.5 % of its size.
#[derive(Debug)]
pub(super) struct Chunk {
    /// The position in its file.
    index: u32,
    /// `None` if all pages are absent.
    slot: Option<Slot>,
    /// The hash of each page. A small file has few.
    hashes: Box<[PageHash]>,
    /// A bit for each page that has changed since [`Pages::take_changes`].
    changed: u16,
    /// A bit for each page whose bytes are in the slot.
    present: u16,
}

fn position(chunk: u32) -> u64 {
    u64::from(chunk) * CHUNK_BYTES as u64
}

fn bits(pages: impl Iterator<Item = usize>) -> u16 {
    pages.fold(0, |bits, page| bits | 1 << page)
}

impl Chunk {
    fn new(index: u32) -> Self {
        Self { index, slot: None, hashes: Box::default(), changed: 0, present: 0 }
    }

    /// Returns the place of the chunk in a file of `size` bytes.
    fn bytes(&self, size: u64) -> Range<u64> {
        position(self.index)..size.clamp(position(self.index), position(self.index) + CHUNK_BYTES as u64)
    }

    fn count_pages(&self, size: u64) -> usize {
        let Range { start, end } = self.bytes(size);
        (end - start).div_ceil(PAGE) as usize
    }

    fn has(&self, page: usize) -> bool {
        self.present >> page & 1 == 1
    }

    /// Returns the bytes to read from a file of `size` bytes, in which only the `written` ones can have changed, if those
    /// are known. They begin with a page.
    pub(super) fn span(&self, size: u64, written: Option<&RangeSet<u64>>) -> Option<Range<u64>> {
        let whole = self.bytes(size);
        let Some(written) = written.filter(|_| self.hashes.len() == self.count_pages(size)) else {
            return Some(whole);
        };
        // The file may have lost the end of its last page.
        let pages = whole.start..whole.end.next_multiple_of(PAGE);
        let (first, last) = (written.overlapping(&pages).next()?, written.overlapping(&pages).next_back()?);
        Some((first.start - first.start % PAGE).max(whole.start)..last.end.next_multiple_of(PAGE).min(whole.end))
    }

    /// Records the pages that a file of `size` bytes has in a [`Chunk::span`] from `offset`. The last one is padded with
    /// zeros. Returns the number of the file's bytes in the pages that have changed.
    pub(super) fn update(
        &mut self,
        store: &Store,
        (offset, pages): (u64, &[u8]),
        size: u64,
        copying: Copying,
    ) -> io::Result<u64> {
        self.resize(size);
        let first = ((offset - position(self.index)) / PAGE) as usize;
        let hashes: Vec<PageHash> = pages.chunks(PAGE_BYTES).map(hash_page).collect();
        let span = first..first + hashes.len();
        let is_new = |page: &usize| self.hashes.get(*page) != hashes.get(page - first);
        let length = |page: usize| PAGE.min(size - (position(self.index) + (page * PAGE_BYTES) as u64));
        let (changed, bytes) = (bits(span.clone().filter(is_new)), span.clone().filter(is_new).map(length).sum());
        self.hashes.get_mut(span.clone()).unwrap_or_default().copy_from_slice(&hashes);
        self.changed |= changed;
        // After a failed write, a changed page is absent.
        self.present &= !changed;
        let wanted = match copying {
            Copying::Nothing => 0,
            Copying::Changed => changed,
            Copying::All => bits(span) & !self.present,
        };
        self.copy(store, wanted, first, pages).map(|()| bytes)
    }

    fn resize(&mut self, size: u64) {
        let count = self.count_pages(size);
        if count != self.hashes.len() {
            self.hashes = (0..count).map(|page| self.hashes.get(page).copied().unwrap_or_default()).collect();
            self.present &= bits(0..count);
        }
    }

    /// Writes the `wanted` pages into the store. `pages` begins with the one of number `first`.
    fn copy(&mut self, store: &Store, mut wanted: u16, first: usize, pages: &[u8]) -> io::Result<()> {
        while wanted != 0 {
            let slot = self.slot.map_or_else(|| store.allocate(), Ok)?;
            self.slot = Some(slot);
            let start = wanted.trailing_zeros() as usize;
            let run = start..start + (wanted >> start).trailing_ones() as usize;
            let bytes = pages.get((run.start - first) * PAGE_BYTES..(run.end - first) * PAGE_BYTES);
            store.write(slot, start * PAGE_BYTES, bytes.ok_or(io::ErrorKind::UnexpectedEof)?)?;
            self.present |= bits(run);
            wanted &= !self.present;
        }
        Ok(())
    }

    /// Makes the pages with these bits absent.
    fn release(&mut self, store: &mut Store, pages: u16) {
        self.present &= !pages;
        if let Some(slot) = self.slot.take_if(|_| self.present == 0) {
            store.release(slot);
        }
    }
}

impl Pages {
    /// Returns the absent pages of a file of `size` bytes that has these ascending runs in a version.
    pub(super) fn of_runs(size: u64, runs: &[Run], version: &PageHashes) -> Self {
        let mut chunks: Vec<Chunk> = Vec::new();
        let hole = hash_page(&[]);
        for (page, at) in runs.iter().flat_map(|run| (run.page..).zip(run.at..run.at + run.count)) {
            let Ok(index) = u32::try_from(page / CHUNK_PAGES as u64) else { break };
            if chunks.last().is_none_or(|last| last.index != index) {
                let hashes = vec![hole; Chunk::new(index).count_pages(size)].into();
                chunks.push(Chunk { hashes, changed: u16::MAX, ..Chunk::new(index) });
            }
            if let Some(hash) = chunks.last_mut().and_then(|chunk| chunk.hashes.get_mut(page as usize % CHUNK_PAGES))
            {
                *hash = version.get(at);
            }
        }
        Self(chunks)
    }

    /// Keeps only the chunks in `wanted`, which is sorted, and adds the missing ones.
    pub(super) fn arrange(&mut self, store: &mut Store, wanted: &[u32]) {
        let unwanted = self.0.extract_if(.., |chunk| wanted.binary_search(&chunk.index).is_err());
        unwanted.for_each(|mut chunk| chunk.release(store, u16::MAX));
        let kept = self.0.len();
        self.0.reserve_exact(wanted.len() - kept);
        for index in wanted.iter().copied() {
            if self.0.get(..kept).unwrap_or_default().binary_search_by_key(&index, |chunk| chunk.index).is_err() {
                self.0.push(Chunk::new(index));
            }
        }
        self.0.sort_unstable_by_key(|chunk| chunk.index);
        self.0.shrink_to_fit();
    }

    pub(super) fn chunks(&mut self) -> &mut [Chunk] {
        &mut self.0
    }

    /// Returns the number of bytes in the absent pages.
    pub(super) fn absent_bytes(&self) -> u64 {
        self.0.iter().map(|chunk| (chunk.hashes.len() as u64 - u64::from(chunk.present.count_ones())) * PAGE).sum()
    }

    /// Makes the pages absent that lie within `bytes`.
    pub(super) fn release(&mut self, store: &mut Store, bytes: Range<u64>) {
        let first = self.0.partition_point(|chunk| chunk.bytes(u64::MAX).end <= bytes.start);
        let chunks = self.0.iter_mut().skip(first).take_while(|chunk| position(chunk.index) < bytes.end);
        for chunk in chunks.filter(|chunk| chunk.slot.is_some()) {
            let start_of = |page: usize| position(chunk.index) + (page * PAGE_BYTES) as u64;
            let is_within = |page: &usize| bytes.start <= start_of(*page) && start_of(page + 1) <= bytes.end;
            chunk.release(store, bits((0..CHUNK_PAGES).filter(is_within)));
        }
    }

    /// Returns the bytes of the pages that have changed since the last call.
    pub(super) fn take_changes(&mut self) -> RangeSet<u64> {
        let mut changes = Vec::new();
        for chunk in self.0.iter_mut().filter(|chunk| chunk.changed != 0) {
            let changed = std::mem::take(&mut chunk.changed);
            let pages = (0..u16::BITS).filter(|page| changed >> page & 1 == 1);
            let starts = pages.map(|page| position(chunk.index) + u64::from(page) * PAGE);
            for start in starts {
                let bytes = changes.pop_if(|last: &mut Range<u64>| last.end == start).unwrap_or(start..start);
                changes.push(bytes.start..start + PAGE);
            }
        }
        changes.into_iter().collect()
    }

    /// Fills `buffer` from this offset of the file. The range must be within the file. `read_absent` returns the pages
    /// that begin at an offset and have some hashes.
    pub(super) fn read(
        &self,
        store: &Store,
        (mut buffer, mut offset): (&mut [u8], u64),
        mut read_absent: impl FnMut(u64, &[PageHash]) -> io::Result<Vec<u8>>,
    ) -> io::Result<()> {
        while !buffer.is_empty() {
            let (chunk, skipped) = (self.chunk_at(offset), (offset % CHUNK_BYTES as u64) as usize);
            let first = skipped / PAGE_BYTES;
            let is_alike = |page: &usize| chunk.is_none_or(|chunk| chunk.has(*page) == chunk.has(first));
            let end = (first + (first..CHUNK_PAGES).take_while(is_alike).count()) * PAGE_BYTES;
            let (part, rest) = buffer.split_at_mut(buffer.len().min(end - skipped));
            match chunk {
                Some(chunk @ &Chunk { slot: Some(slot), .. }) if chunk.has(first) => {
                    store.read(slot, skipped, part)?
                }
                Some(chunk) => {
                    let hashes = chunk.hashes.get(first..(skipped + part.len()).div_ceil(PAGE_BYTES));
                    let pages = read_absent(offset - offset % PAGE, hashes.unwrap_or_default())?;
                    pages.get(skipped % PAGE_BYTES..).unwrap_or_default().read_exact(part)?;
                }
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
