//! Merges the patches of one copy into its base, which yields a new base without the room for a second one.
//!
//! A copy never reads the pages of the base that its patches have replaced, and neither do its descendants. If the stack
//! has no other copies, those pages can be overwritten, and a crash at any moment leaves all copies intact.
//!
//! The merged pages are not verified. The block table stays, so any damage in them is still found.

use std::io::{self, ErrorKind};
use std::ops::Range;

use super::Position;
use super::content::{PatchedCopy, unreadable};
use super::layout::Source;
use crate::digest::{BLOCK_BYTES, Digest};
use crate::disk::layout::{Disk, at};
use crate::disk::{Editor, ReadAt, Toc};
use crate::id::{CopyId, StackId};

/// Number of bytes after which a merge checks the free space again. Some file systems allocate for each overwrite.
const STEP_BYTES: u64 = 8 << 20;

impl Disk {
    /// Writes the patches of `copy` into its base, and links that as the synced and unpublished copy `written`. Returns
    /// the `.toc` of `copy`. No other process may be reading the stack.
    ///
    /// # Errors
    /// `ResourceBusy` if another copy may need the former bytes, `StorageFull` if fewer than `spare` bytes would stay
    /// free, `InvalidData` if the stack is damaged, or a failed write.
    pub fn merge_patches(&self, copy: CopyId, written: CopyId, spare: u64) -> io::Result<Toc> {
        let opened = self.open_to_verify(copy)?;
        let (position, content) = opened.patched.ok_or(ErrorKind::NotFound)?;
        self.check_superseded(position, content.table().digest())?;
        let check_room =
            |bytes| (self.space()?.free >= spare.saturating_add(bytes)).ok_or_else(|| ErrorKind::StorageFull.into());
        check_room(content.growth())?;
        let path = self.base(position.stack);
        let mut base = self.files.edit(&path).map_err(at(&path))?;
        content.merge_into(base.as_mut(), || check_room(0)).map_err(at(&path))?;
        let (merged, seg) = (self.open_regular(&path)?, self.seg(written));
        if let Some(copied) = self.files.share(merged.as_ref(), &seg, spare).map_err(at(&seg))? {
            copied.sync().map_err(at(&seg))?;
        }
        Ok(opened.toc)
    }

    /// Returns whether the base of a stack has another name, as it has until all copies have moved after a merge.
    pub fn shares_base(&self, stack: StackId) -> io::Result<bool> {
        let path = self.base(stack);
        Ok(self.files.links(&path).map_err(at(&path))? > 1)
    }

    /// Checks that no copy, whether published or only open, reads the pages that the version at `merged` has replaced.
    fn check_superseded(&self, merged: Position, digest: Digest) -> io::Result<()> {
        let needed = || io::Error::new(ErrorKind::ResourceBusy, "another copy still needs the base");
        if self.shares_base(merged.stack)? {
            return Err(needed());
        }
        let mut positions = Vec::new();
        for copy in self.registry.copies(merged.stack) {
            // A copy in quarantine cannot be opened.
            let (position, content) = self.open_copy(copy).ok().and_then(|copy| copy.patched).ok_or_else(needed)?;
            if position.stack != merged.stack || content.changes_since_position(merged)?.is_none() {
                return Err(needed());
            }
            positions.push(position);
        }
        if positions.contains(&merged) && self.registry.is_only_read_as(digest, &positions) {
            Ok(())
        } else {
            Err(needed())
        }
    }
}

impl PatchedCopy {
    /// Returns the number of patched bytes for which the base has no space.
    pub(super) fn growth(&self) -> u64 {
        let holes = self.base.holes();
        let patched = self.layout.extents(0..self.size()).filter(|(_, source)| matches!(source, Source::Patches(_)));
        patched.map(|(bytes, _)| bytes.end - bytes.start - holes.data_bytes(self.in_base(&bytes))).sum()
    }

    /// Returns the part of `bytes` that is within the base.
    fn in_base(&self, bytes: &Range<u64>) -> Range<u64> {
        bytes.start.min(self.base.size())..bytes.end.min(self.base.size())
    }

    fn merge_into(&self, base: &mut dyn Editor, check_room: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let holes = self.base.holes();
        let mut buffer = vec![0; BLOCK_BYTES];
        let mut unchecked = 0;
        base.resize(self.size())?;
        for (bytes, source) in self.layout.extents(0..self.size()) {
            match source {
                Source::Base => {}
                Source::Hole => holes.data(self.in_base(&bytes)).try_for_each(|data| base.clear(data))?,
                Source::Patches(offset) => {
                    // Such an extent is in one block.
                    let pages = buffer.get_mut(..bytes.clone().count()).ok_or(ErrorKind::InvalidData)?;
                    self.patches.read_exact_at(pages, offset).map_err(unreadable)?;
                    base.write_at(pages, bytes.start)?;
                    unchecked += bytes.end - bytes.start;
                }
            }
            if unchecked >= STEP_BYTES {
                base.sync()?;
                check_room()?;
                unchecked = 0;
            }
        }
        base.sync()
    }
}
