//! The layout of one version in a stack: its block table, and the place of each page.

use std::io;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use imbl::OrdMap;

use super::damaged;
use super::record::{PageRun, PatchRecord, Record, offset_of, pages_in};
use crate::digest::{BLOCK_BYTES, BlockTable, Digest, block_count, table_len};
use crate::disk::ReadAt;
use crate::patch::PAGE_BYTES;
use crate::segment::SIZE_MAX;

/// Number of pages in a block.
pub(super) const BLOCK_PAGES: u32 = (BLOCK_BYTES / PAGE_BYTES) as u32;
/// Maximum memory for the records that a replay keeps between its two passes, in bytes. It reads the others again.
const REPLAY_BYTES_MAX: usize = 8 << 20;
/// Memory for the entry of one block in the map of places, in bytes.
const ENTRY_BYTES: usize = 48;

/// The place of a page that is in the base. In the file of patches, that page has the first record.
const IN_BASE: u32 = 0;
/// The place of a page that is a hole.
const IN_HOLE: u32 = u32::MAX;

/// For each page of a block: [`IN_BASE`], [`IN_HOLE`], or its page in the file of patches.
type Places = [u32; BLOCK_PAGES as usize];

static ALL_HOLE: LazyLock<Arc<Places>> = LazyLock::new(|| Arc::new([IN_HOLE; BLOCK_PAGES as usize]));

/// The source of consecutive bytes of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The base, at the same offset.
    Base,
    Hole,
    /// The file of patches, from this offset on.
    Patches(u64),
}

/// The last patches of a version before it has moved to a new stack. A receiver that is a few versions behind then still
/// gets pages instead of blocks.
#[derive(Debug)]
pub(super) struct Prehistory {
    /// The record of that version in the new stack.
    pub(super) record: u32,
    /// The parent's digest and the changed pages of each patch, the newest first.
    pub(super) patches: Vec<(Digest, Vec<Range<u32>>)>,
}

/// One version. A clone shares the places of all blocks.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The page at which the version's record starts.
    pub(super) record: u32,
    /// The number of patches since the base.
    pub(super) depth: u32,
    pub(super) table: BlockTable,
    /// The record of the layout with which this one shares memory, and the bytes that it takes beyond that one's.
    pub(super) derived: Option<(u32, usize)>,
    pub(super) prehistory: Option<Arc<Prehistory>>,
    /// The blocks that are not wholly in the base, by index.
    places: OrdMap<u32, Arc<Places>>,
}

impl Layout {
    /// Returns the layout of the base itself.
    pub(super) fn of_base(table: BlockTable) -> Self {
        Self { record: 0, depth: 0, table, derived: None, prehistory: None, places: OrdMap::new() }
    }

    /// Replays the records up to the one at page `record`, from the nearest ancestor that is `cached` or from the base.
    /// The caller must verify the block table.
    pub(super) fn read(
        patches: &dyn ReadAt,
        record: u32,
        cached: impl Fn(u32) -> Option<Arc<Self>>,
    ) -> io::Result<Self> {
        let (mut later, mut memory, mut page) = (Vec::new(), 0, record);
        let mut ancestor = None;
        while page != 0 && ancestor.is_none() {
            let record = PatchRecord::read(patches, page)?;
            memory += size_of_val(&record) + size_of_val(&*record.runs) + size_of_val(&*record.checksums);
            let parent = record.parent;
            later.push((page, (memory <= REPLAY_BYTES_MAX).then(|| Box::new(record))));
            page = parent;
            ancestor = cached(page);
        }
        let mut layout = match ancestor {
            Some(ancestor) => Self { derived: None, ..Self::clone(&ancestor) },
            None => Self::read_base(patches)?,
        };
        for (page, kept) in later.into_iter().rev() {
            layout.apply(page, &kept.map_or_else(|| PatchRecord::read(patches, page), |record| Ok(*record))?)?;
        }
        Ok(layout)
    }

    fn read_base(patches: &dyn ReadAt) -> io::Result<Self> {
        match Record::read(patches, 0)? {
            Record::Base(table) if table.as_bytes().len() as u64 == table_len(table.size()) => {
                Ok(Self::of_base(table))
            }
            _ => Err(damaged("the first record of its patches does not describe a base")),
        }
    }

    /// Returns the layout of a child, whose record starts at `page`.
    pub(super) fn child(&self, page: u32, record: &PatchRecord) -> io::Result<Self> {
        let mut child = self.clone();
        child.apply(page, record)?;
        // A changed block has new places, and new nodes of the map that are about as large.
        let places = (2 * record.checksums.len() * size_of::<Places>()).min(child.places_memory());
        child.derived = Some((self.record, size_of::<Self>() + child.table.as_bytes().len() + places));
        Ok(child)
    }

    /// Returns an estimate of the layout's memory, in bytes.
    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + self.table.as_bytes().len() + self.places_memory()
    }

    fn places_memory(&self) -> usize {
        self.places.len() * (size_of::<Places>() + ENTRY_BYTES)
    }

    fn apply(&mut self, page: u32, record: &PatchRecord) -> io::Result<()> {
        let invalid = || damaged(format!("the record at page {page} of its patches is inconsistent"));
        let (pages, mut end, mut data) = (pages_in(record.size)?, 0, 0);
        for PageRun { pages: run, is_hole } in &record.runs {
            if run.start < end || run.is_empty() || run.end > pages {
                return Err(invalid());
            }
            end = run.end;
            data += if *is_hole { 0 } else { run.end - run.start };
        }
        let first = page.checked_sub(data).filter(|first| *first > record.parent && record.size <= SIZE_MAX);
        let mut next = first.ok_or_else(invalid)?;
        self.table.amend(record.size, &record.checksums).map_err(|_| invalid())?;
        for PageRun { pages: run, is_hole } in &record.runs {
            for (block, within) in by_block(run.clone()) {
                if *is_hole && within.len() == BLOCK_PAGES as usize {
                    self.places.insert(block, ALL_HOLE.clone());
                    continue;
                }
                let places = self.places.entry(block).or_insert_with(|| Arc::new([IN_BASE; BLOCK_PAGES as usize]));
                for place in Arc::make_mut(places).get_mut(within).unwrap_or_default() {
                    *place = if *is_hole { IN_HOLE } else { next };
                    next += u32::from(!*is_hole);
                }
            }
        }
        while self.places.get_max().is_some_and(|(block, _)| u64::from(*block) >= block_count(record.size)) {
            self.places = self.places.without_max().1;
        }
        self.record = page;
        self.depth += 1;
        Ok(())
    }

    /// Divides `bytes`, which are within the version, into ranges that each have one source.
    pub(super) fn extents(&self, bytes: Range<u64>) -> impl Iterator<Item = (Range<u64>, Source)> {
        let mut at = bytes.start;
        std::iter::from_fn(move || {
            let (end, source) = (at < bytes.end).then(|| self.extent_at(at))?;
            let start = std::mem::replace(&mut at, end.min(bytes.end));
            Some((start..at, source))
        })
    }

    /// Returns the source of the byte at offset `at`, and an offset up to which that source continues.
    fn extent_at(&self, at: u64) -> (u64, Source) {
        let page = u32::try_from(at / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let (block, first) = (page / BLOCK_PAGES, page % BLOCK_PAGES);
        let places = match self.places.get_next(&block) {
            Some((patched, places)) if *patched == block => places.get(first as usize..).unwrap_or_default(),
            Some((patched, _)) => return (offset_of(patched * BLOCK_PAGES), Source::Base),
            None => return (u64::MAX, Source::Base),
        };
        let place = places.first().copied().unwrap_or(IN_BASE);
        let (source, step) = match place {
            IN_BASE => (Source::Base, 0),
            IN_HOLE => (Source::Hole, 0),
            place => (Source::Patches(offset_of(place) + at % PAGE_BYTES as u64), 1),
        };
        let continues = |(nth, found): &(u64, &u32)| u64::from(**found) == u64::from(place) + nth * step;
        let count = (0..).zip(places).take_while(continues).count();
        (offset_of(page) + (count * PAGE_BYTES) as u64, source)
    }
}

/// Divides pages among their blocks. Returns the index of each block, and the pages within it.
fn by_block(pages: Range<u32>) -> impl Iterator<Item = (u32, Range<usize>)> {
    (pages.start / BLOCK_PAGES..pages.end.div_ceil(BLOCK_PAGES)).map(move |block| {
        let first = block * BLOCK_PAGES;
        (block, pages.start.saturating_sub(first) as usize..(pages.end - first).min(BLOCK_PAGES) as usize)
    })
}
