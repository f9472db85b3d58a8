//! The space that stacks take.

use std::io;

use crate::disk::layout::Disk;
use crate::disk::{Allocation, ReadAt};
use crate::id::{CopyId, StackId};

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
    /// The bytes of that stack that it does not use.
    pub waste: u64,
}

impl Disk {
    /// Measures one copy.
    pub fn copy_usage(&self, copy: CopyId) -> io::Result<CopyUsage> {
        let data = |file: &dyn ReadAt| Allocation::Known(file.holes()).bytes(file.size());
        let opened = self.open_copy(copy)?;
        let bytes = data(opened.content.as_ref());
        let stored = opened.patched.as_ref().map_or(0, |(_, it)| data(it.base.as_ref()) + it.patches.size());
        let stack = opened.patched.map(|(position, _)| position.stack);
        Ok(CopyUsage { bytes, stack, waste: stored.saturating_sub(bytes) })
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
