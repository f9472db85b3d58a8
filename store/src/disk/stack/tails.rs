//! The tails of a running node, and the copies that have only a note.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::tail::Tail;
use crate::disk::CopyInfo;
use crate::id::{CopyId, StackId};

/// The tails of all stacks.
#[derive(Debug, Default)]
pub(in crate::disk) struct Tails {
    table: Mutex<TailTable>,
    files: Mutex<()>,
}

#[derive(Debug, Default)]
pub(super) struct TailTable {
    /// The tails whose files are durable.
    pub(super) stacks: BTreeMap<StackId, Tail>,
    /// The stacks that have or have had a tail.
    pub(super) graced: BTreeSet<StackId>,
    pub(super) copies: BTreeMap<CopyId, NotedCopy>,
}

/// A copy without a `.toc`.
#[derive(Debug)]
pub(super) struct NotedCopy {
    pub(super) info: CopyInfo,
    /// Whether it has outlived one shortening of the tails.
    pub(super) is_old: bool,
}

impl Tails {
    pub(super) fn lock(&self) -> MutexGuard<'_, TailTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps other threads from replacing or removing any `.tail` file.
    pub(super) fn lock_files(&self) -> MutexGuard<'_, ()> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::disk) fn of(&self, stack: StackId) -> Option<Tail> {
        self.lock().stacks.get(&stack).copied()
    }

    pub(super) fn set(&self, stack: StackId, tail: Tail) {
        let mut table = self.lock();
        table.stacks.insert(stack, tail);
        table.graced.insert(stack);
    }

    pub(super) fn add(&self, info: CopyInfo) {
        self.lock().copies.insert(info.copy, NotedCopy { info, is_old: false });
    }

    pub(in crate::disk) fn info(&self, copy: CopyId) -> Option<CopyInfo> {
        self.lock().copies.get(&copy).map(|noted| noted.info.clone())
    }

    /// Forgets a copy, and returns whether it had only a note.
    pub(in crate::disk) fn remove(&self, copy: CopyId) -> bool {
        self.lock().copies.remove(&copy).is_some()
    }
}
