//! Reading a patched copy, and finding its changes since an earlier version.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, MutexGuard};

use super::layout::{Layout, Prehistory, Source};
use super::record::{PatchRecord, offset_of};
use super::{Position, damaged};
use crate::digest::{BLOCK_BYTES, BlockTable, Digest};
use crate::disk::layout::{Disk, at};
use crate::disk::read::lost;
use crate::disk::{CopyInfo, Holes, ReadAt};
use crate::patch::{EDITS_MAX, Edit, Patch, PatchBuilder};

/// Number of patches that a copy remembers when it moves to a new stack.
pub(super) const PREHISTORY_PATCHES: u32 = 1024;
/// Maximum number of ranges in those patches.
const PREHISTORY_RUNS_MAX: usize = 8 << 10;
/// Unit in which the file of patches is read ahead, in bytes.
const PREFETCH_BYTES: u64 = 128 << 10;

/// The content of a patched copy. It stays readable even if its stack is removed (R13).
#[derive(Clone)]
pub struct PatchedCopy {
    pub(super) base: Arc<dyn ReadAt>,
    pub(super) patches: Arc<dyn ReadAt>,
    pub(super) layout: Arc<Layout>,
}

impl Disk {
    /// Opens the copy at `position`. With `may_be_cached`, its records may come from memory instead of the disk.
    /// The copy's `lock` is released once the files are open, because reading the records may take long.
    pub(in crate::disk) fn open_patched(
        &self,
        info: &CopyInfo,
        position: Position,
        may_be_cached: bool,
        lock: Option<MutexGuard<'_, ()>>,
    ) -> io::Result<PatchedCopy> {
        let (base, path) = (self.open_regular(&self.base(position.stack))?, self.patches(position.stack));
        let (base, patches) = (base.into(), Arc::<dyn ReadAt>::from(self.open_regular(&path)?));
        self.registry.add_reader(info, &base);
        drop(lock);
        let cached = |record| self.registry.layout(Position { record, ..position }).filter(|_| may_be_cached);
        if let Some(layout) = cached(position.record) {
            return Ok(PatchedCopy { base, patches, layout });
        }
        let layout =
            Layout::read(patches.as_ref(), position.record, cached).map_err(unreadable).map_err(at(&path))?;
        let copy = PatchedCopy { base, patches, layout: Arc::new(layout) };
        if (copy.size(), copy.table().digest()) != (info.size, info.digest) {
            return Err(at(&path)(damaged("the records do not match the digest")));
        }
        if may_be_cached {
            self.registry.cache(position.stack, copy.layout.clone());
        }
        Ok(copy)
    }
}

impl PatchedCopy {
    /// Reads the version whose record starts at page `record`. The caller must verify its block table.
    ///
    /// # Errors
    /// `InvalidData` if a record is damaged or missing.
    pub fn read(base: Arc<dyn ReadAt>, patches: Arc<dyn ReadAt>, record: u32) -> io::Result<Self> {
        let layout = Layout::read(patches.as_ref(), record, |_| None).map_err(unreadable)?;
        Ok(Self { base, patches, layout: Arc::new(layout) })
    }

    /// Returns the block table.
    pub fn table(&self) -> &BlockTable {
        &self.layout.table
    }

    /// Returns the patch from the version with the digest `since` to this one, with at most `edits_max` edits. `None`
    /// if that version is not among its recent ancestors in the stack.
    pub fn changes_since(&self, since: Digest, edits_max: usize) -> io::Result<Option<Patch>> {
        self.changes_after(|_, digest| digest == since, edits_max)
    }

    /// Like [`PatchedCopy::changes_since`], from the version at a position in the same stack. Two versions with the same
    /// digest may have their pages in different places.
    pub(in crate::disk) fn changes_since_position(&self, since: Position) -> io::Result<Option<Patch>> {
        self.changes_after(|record, _| record == Some(since.record), EDITS_MAX)
    }

    /// Returns the patch from the nearest ancestor whose record and digest satisfy `is_start`. An ancestor in an
    /// earlier stack has no record.
    fn changes_after(
        &self,
        is_start: impl Fn(Option<u32>, Digest) -> bool,
        edits_max: usize,
    ) -> io::Result<Option<Patch>> {
        let mut patch = PatchBuilder::new(self.size(), edits_max);
        let Some(mut changed) = self.pages_after(is_start).map_err(unreadable)? else { return Ok(None) };
        changed.sort_unstable_by_key(|pages| pages.start);
        let mut done = 0;
        for pages in changed {
            let bytes = offset_of(pages.start).max(done)..offset_of(pages.end).min(self.size());
            done = done.max(bytes.end);
            for (bytes, source) in self.layout.extents(bytes) {
                patch.push(Edit { bytes, is_hole: source == Source::Hole });
            }
        }
        Ok(Some(patch.finish()))
    }

    fn pages_after(&self, is_start: impl Fn(Option<u32>, Digest) -> bool) -> io::Result<Option<Vec<Range<u32>>>> {
        let (mut changed, mut page) = (Vec::new(), self.layout.record);
        if is_start(Some(page), self.table().digest()) {
            return Ok(Some(changed));
        }
        let prehistory = self.layout.prehistory.as_deref();
        for _ in 0..=self.layout.depth {
            if let Some(Prehistory { patches, .. }) = prehistory.filter(|prehistory| prehistory.record == page)
                && let Some(last) = patches.iter().position(|(parent, _)| is_start(None, *parent))
            {
                changed.extend(patches.iter().take(last + 1).flat_map(|(_, pages)| pages.iter().cloned()));
                return Ok(Some(changed));
            }
            if page == 0 || changed.len() > EDITS_MAX {
                break;
            }
            let record = PatchRecord::read(self.patches.as_ref(), page)?;
            changed.extend(record.runs.into_iter().map(|run| run.pages));
            if is_start(Some(record.parent), record.applies_to) {
                return Ok(Some(changed));
            }
            page = record.parent;
        }
        Ok(None)
    }

    /// Requests the patched pages among `bytes` all at once, together with their neighbours in the file of patches, which
    /// belong to later blocks. Scattered pages would otherwise be read from the disk one after another.
    fn prefetch_patches(&self, bytes: Range<u64>) {
        for (bytes, source) in self.layout.extents(bytes) {
            if let Source::Patches(offset) = source {
                let end = offset + (bytes.end - bytes.start);
                self.patches.prefetch(offset - offset % PREFETCH_BYTES..end.next_multiple_of(PREFETCH_BYTES));
            }
        }
    }

    /// Returns the version's last patches, for its twin at `record` in a new stack.
    pub(super) fn prehistory(&self, record: u32) -> Prehistory {
        let read = |page| (page != 0).then(|| PatchRecord::read(self.patches.as_ref(), page).ok()).flatten();
        let records = std::iter::successors(read(self.layout.record), |child| read(child.parent));
        let mut runs = 0;
        let fitting = records.take(PREHISTORY_PATCHES as usize).take_while(|record| {
            runs += record.runs.len();
            runs <= PREHISTORY_RUNS_MAX
        });
        let patch = |record: PatchRecord| (record.applies_to, record.runs.into_iter().map(|run| run.pages).collect());
        Prehistory { record, patches: fitting.map(patch).collect() }
    }
}

/// Maps a file that is too short, or that the disk cannot read, to `InvalidData`.
pub(super) fn unreadable(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::UnexpectedEof { damaged("a file of its stack is too short") } else { lost(error) }
}

impl ReadAt for PatchedCopy {
    fn size(&self) -> u64 {
        self.table().size()
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let end = offset.checked_add(buffer.len() as u64).filter(|end| *end <= self.size());
        let wanted = offset..end.ok_or(ErrorKind::UnexpectedEof)?;
        if buffer.len() >= BLOCK_BYTES {
            self.prefetch_patches(wanted.clone());
        }
        for (bytes, source) in self.layout.extents(wanted) {
            let length = usize::try_from(bytes.end - bytes.start).unwrap_or(usize::MAX);
            let part = buffer.split_off_mut(..length).ok_or(ErrorKind::UnexpectedEof)?;
            match source {
                Source::Base => self.base.read_exact_at(part, bytes.start)?,
                Source::Hole => part.fill(0),
                Source::Patches(offset) => self.patches.read_exact_at(part, offset)?,
            }
        }
        Ok(())
    }

    fn unchanged(&self) -> io::Result<bool> {
        self.base.unchanged()
    }

    fn file(&self) -> Option<&File> {
        None
    }

    fn holes(&self) -> Holes {
        let in_base = self.base.holes();
        let holes = self.layout.extents(0..self.size()).flat_map(|(bytes, source)| match source {
            Source::Base => in_base.within(bytes).collect(),
            Source::Hole => vec![bytes],
            Source::Patches(_) => Vec::new(),
        });
        Holes::joined(holes)
    }

    fn prefetch(&self, bytes: Range<u64>) {
        for (bytes, source) in self.layout.extents(bytes) {
            match source {
                Source::Base => self.base.prefetch(bytes),
                Source::Hole => {}
                Source::Patches(offset) => self.patches.prefetch(offset..offset + (bytes.end - bytes.start)),
            }
        }
    }

    fn forget_cached(&self) {
        self.base.forget_cached();
        self.patches.forget_cached();
    }
}
