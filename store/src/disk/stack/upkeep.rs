//! The files of the stacks, and the background work that they need: compaction, checks for damage, and removal.

use std::io;
use std::path::PathBuf;

use super::Damage;
use crate::crash_point;
use crate::disk::layout::{Disk, at};
use crate::id::{CopyId, StackId};

/// Extension of a stack's base.
const BASE: &str = "base";
/// Extension of a stack's patches.
const PATCHES: &str = "patches";
/// Extension of the checksums of its base's units.
const UNITS: &str = "units";
/// Extension of such a file that is being written.
const UNITS_DRAFT: &str = "units.tmp";
/// Extension of the file that marks a stack's tail.
const TAIL: &str = "tail";
/// Extension of such a file that is being written.
const TAIL_DRAFT: &str = "tail.tmp";

impl Disk {
    /// Returns the path of a stack's base.
    pub fn base(&self, stack: StackId) -> PathBuf {
        self.segments().join(format!("{stack}.{BASE}"))
    }

    /// Returns the path of a stack's patches.
    pub fn patches(&self, stack: StackId) -> PathBuf {
        self.segments().join(format!("{stack}.{PATCHES}"))
    }

    pub(super) fn units(&self, stack: StackId) -> PathBuf {
        self.segments().join(format!("{stack}.{UNITS}"))
    }

    pub(super) fn units_draft(&self, stack: StackId) -> PathBuf {
        self.segments().join(format!("{stack}.{UNITS_DRAFT}"))
    }

    /// Returns the path of the file that marks a stack's tail.
    pub fn tail(&self, stack: StackId) -> PathBuf {
        self.segments().join(format!("{stack}.{TAIL}"))
    }

    fn tail_draft(&self, stack: StackId) -> PathBuf {
        self.segments().join(format!("{stack}.{TAIL_DRAFT}"))
    }

    /// Returns the stacks that have a file, in ascending order.
    pub fn stacks(&self) -> io::Result<Vec<StackId>> {
        let folder = self.segments();
        let mut stacks = Vec::new();
        for name in self.files.list(&folder).map_err(at(&folder))? {
            let name = name.map_err(at(&folder))?;
            let Some((id, BASE | PATCHES | UNITS | UNITS_DRAFT | TAIL | TAIL_DRAFT)) =
                name.to_str().and_then(|name| name.split_once('.'))
            else {
                continue;
            };
            stacks.extend(id.parse::<StackId>().ok().filter(|stack| stack.to_string() == id));
        }
        stacks.sort_unstable();
        stacks.dedup();
        Ok(stacks)
    }

    /// Returns whether [`Disk::sweep_stacks`] may find anything. This call does not block.
    pub fn has_released_stacks(&self) -> bool {
        self.registry.has_released()
    }

    /// Removes the stacks that no copy uses any more.
    pub fn sweep_stacks(&self) -> io::Result<()> {
        while let Some(stack) = self.registry.next_unused() {
            self.remove_tail(stack)?;
            self.remove(&self.units_draft(stack))?;
            self.remove(&self.units(stack))?;
            self.remove(&self.patches(stack))?;
            crash_point!("stack.half-removed");
            self.remove(&self.base(stack))?;
            self.registry.remove(stack);
        }
        Ok(())
    }

    pub(super) fn remove_tail(&self, stack: StackId) -> io::Result<()> {
        [self.tail_draft(stack), self.tail(stack)].iter().try_for_each(|path| self.remove(path).map(drop))
    }

    /// Exempts stacks of up to this many bytes from compaction. A tiny state would be compacted after every patch.
    pub fn set_compaction_grace(&self, bytes: u64) {
        self.registry.set_grace(bytes);
    }

    /// Takes a stack whose patches are due for compaction. A stack becomes due only by a new patch, which may
    /// have failed.
    pub fn next_to_compact(&self) -> Option<StackId> {
        self.registry.take_due()
    }

    /// Returns the number of such stacks.
    pub fn count_to_compact(&self) -> usize {
        self.registry.count_due()
    }

    /// Returns the copies of a stack, the newest first, or none if it is damaged.
    pub fn copies_in(&self, stack: StackId) -> Vec<CopyId> {
        self.registry.copies(stack)
    }

    /// Closes a stack for patches, because a block or the records of one of its copies are damaged.
    pub fn report_damage(&self, stack: StackId, block: Option<u64>) {
        self.registry.report_damage(stack, |damage| damage.blocks.extend(block));
    }

    /// Takes the damage that was found in one stack. Its other copies probably share it. Call [`Disk::end_check`]
    /// when they have been checked.
    pub fn next_damage(&self) -> Option<Damage> {
        self.registry.take_damage()
    }

    /// Records that the copies of a stack have been checked for the damage that was taken.
    pub fn end_check(&self, stack: StackId) {
        self.registry.end_check(stack);
    }

    /// Releases the stacks of a copy whose `.toc` was removed, unless the copy is in quarantine.
    pub(in crate::disk) fn release_stacks(&self, copy: CopyId) -> io::Result<()> {
        if !self.registry.kept_by(copy).is_empty() && !self.is_quarantined(copy)? {
            self.registry.release(copy, None);
        }
        Ok(())
    }

    pub(in crate::disk) fn has_stack(&self, stack: StackId) -> io::Result<bool> {
        Ok(self.exists(&self.base(stack))? && self.exists(&self.patches(stack))?)
    }
}
