//! The copies of former clusters on this node, and the progress of their adoption (R12). `background::local::adopt` adopts them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_client_protocol::api::{Adopted, LEFTOVERS_MAX, Leftover};
use cairn_store::id::CopyId;

/// The copies of former clusters on this node.
#[derive(Debug, Default)]
pub struct ForeignCopies(Mutex<ForeignTable>);

#[derive(Debug, Default)]
struct ForeignTable {
    waiting: VecDeque<CopyId>,
    /// Waiting copies whose `.toc` may have been rewritten but that are not confirmed yet, possibly since before a
    /// restart.
    unfinished: BTreeSet<CopyId>,
    /// Whether the catalogue has been scanned for unfinished copies.
    scanned: bool,
    /// Copies that have passed verification since the node started.
    verified: BTreeSet<CopyId>,
    progress: Adopted,
}

/// The result of trying to adopt a copy.
pub(crate) enum Done {
    /// The copy could not be read or confirmed, and is retried later.
    Later,
    Adopted,
    Spare,
    Gone,
    Left(Leftover),
}

impl ForeignCopies {
    /// Queues the foreign copies that were found when the node started.
    pub fn new(foreign: Vec<CopyId>) -> Self {
        Self(Mutex::new(ForeignTable { waiting: foreign.into(), ..ForeignTable::default() }))
    }

    /// Returns the progress of the adoption.
    pub fn report(&self) -> Adopted {
        let inner = self.lock();
        Adopted { waiting: u64::try_from(inner.waiting.len()).unwrap_or(u64::MAX), ..inner.progress.clone() }
    }

    /// Returns whether a copy may have a rewritten `.toc` but no confirmation yet. Such a copy looks orphaned.
    pub fn is_unfinished(&self, copy: CopyId) -> bool {
        let inner = self.lock();
        !inner.scanned || inner.unfinished.contains(&copy)
    }

    /// Records that a verified copy's `.toc` is about to be rewritten. It looks orphaned until it is confirmed.
    pub(crate) fn begin(&self, copy: CopyId) {
        let mut inner = self.lock();
        inner.verified.insert(copy);
        inner.unfinished.insert(copy);
    }

    /// Whether the copy passed verification in an earlier try that failed to rewrite or confirm it.
    pub(crate) fn is_verified(&self, copy: CopyId) -> bool {
        self.lock().verified.contains(&copy)
    }

    /// Whether the catalogue has been scanned for unfinished copies.
    pub(crate) fn is_scanned(&self) -> bool {
        self.lock().scanned
    }

    /// Queues the unfinished copies that the scan of the catalogue found.
    pub(crate) fn record_scan(&self, unfinished: BTreeSet<CopyId>) {
        let mut inner = self.lock();
        inner.waiting.extend(&unfinished);
        inner.unfinished = unfinished;
        inner.scanned = true;
    }

    fn lock(&self) -> MutexGuard<'_, ForeignTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Returns the next copy. It stays queued until it is settled, so that reports always count it.
    pub(crate) fn next(&self) -> Option<CopyId> {
        self.lock().waiting.front().copied()
    }

    pub(crate) fn settle(&self, done: Done) {
        let mut inner = self.lock();
        let copy = inner.waiting.pop_front();
        match done {
            Done::Later => {
                inner.waiting.extend(copy);
                return;
            }
            Done::Adopted => inner.progress.adopted += 1,
            Done::Spare => inner.progress.spare += 1,
            Done::Gone => {}
            Done::Left(leftover) => {
                let Leftover { path, why, .. } = &leftover;
                tracing::warn!(path = %path.display(), %why, "did not adopt a copy from a former cluster");
                inner.progress.left += 1;
                if inner.progress.leftovers.len() < LEFTOVERS_MAX {
                    inner.progress.leftovers.push(leftover);
                }
            }
        }
        if let Some(copy) = copy {
            inner.unfinished.remove(&copy);
            inner.verified.remove(&copy);
        }
    }
}
