//! The space that stacks take.

use std::io;

use super::PatchedCopy;
use crate::disk::layout::Disk;
use crate::disk::{Allocation, ReadAt};
use crate::id::{CopyId, StackId};
use crate::plan::patch::needs_compaction;

/// The space of one stack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackUsage {
    /// The copies that share it.
    pub copies: Vec<CopyId>,
    /// The length of its base and its patches, in bytes. That includes holes.
    pub bytes: u64,
}

/// The space of one copy. Holes do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyUsage {
    /// The size of its data, in bytes.
    pub bytes: u64,
    /// Its stack. `None` if it is plain.
    pub stack: Option<StackId>,
    /// The size of that stack's patches, and of the data by which its base exceeds the copy.
    pub excess: u64,
    /// The bytes by which a merge would enlarge that base.
    pub growth: u64,
    /// Whether that stack is due for compaction on any disk.
    pub is_due: bool,
}

impl Disk {
    /// Measures one copy.
    pub fn copy_usage(&self, copy: CopyId) -> io::Result<CopyUsage> {
        let data = |file: &dyn ReadAt| Allocation::Known(file.holes()).bytes(file.size());
        let opened = self.open_copy(copy)?;
        let bytes = data(opened.content.as_ref());
        let Some((position, content)) = opened.patched else {
            return Ok(CopyUsage { bytes, stack: None, excess: 0, growth: 0, is_due: false });
        };
        let PatchedCopy { base, patches, layout } = &content;
        let excess = patches.size() + data(base.as_ref()).saturating_sub(bytes);
        let is_due = needs_compaction(patches.size(), layout.depth, base.size(), layout.table.size());
        Ok(CopyUsage { bytes, stack: Some(position.stack), excess, growth: content.growth(), is_due })
    }

    /// Returns whether any copy is patched. This call does not block.
    pub fn has_stacks(&self) -> bool {
        self.registry.has_copies()
    }

    /// Measures each stack that has a copy.
    pub fn stack_usage(&self) -> io::Result<Vec<StackUsage>> {
        let measure = |(stack, copies)| {
            let bytes = self.size_of(&self.base(stack))?.saturating_add(self.size_of(&self.patches(stack))?);
            Ok(StackUsage { copies, bytes })
        };
        self.registry.all_copies().into_iter().map(measure).collect()
    }
}
