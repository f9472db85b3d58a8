//! The space that stacks take.

use std::io;

use crate::disk::layout::Disk;
use crate::id::CopyId;

/// The space of one stack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackUsage {
    /// The copies that share it.
    pub copies: Vec<CopyId>,
    /// The length of its base and its patches, in bytes. That includes holes.
    pub bytes: u64,
}

impl Disk {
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
