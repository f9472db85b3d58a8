//! Notices a backup that was copied over the files of a crash.
//!
//! No fingerprint describes such files, and the mark beside them still proves their descent. But backup tools restore
//! modification times, and cannot restore change times. A restored file thus seems to have been modified before the last
//! mark, although it has changed after it. Renaming or linking an old file, or changing its owner, has the same
//! effect, so this is only a hint.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_client_files::sibling;
use cairn_client_files::synced::MARK_SUFFIX;
use cairn_client_files::tree::{Selection, walk_selected};
use rustix::fs::{FileType, Stat, lstat};

/// A time of the state's file system, in seconds and nanoseconds.
type FileTime = (i128, i128);

/// The time of the last mark before this agent's start. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct FormerMark(Arc<Mutex<Option<FileTime>>>);

impl FormerMark {
    /// Reads the time of the mark beside `state`. That must precede the agent's own writes, also those of an import.
    pub(super) fn of(state: &Path) -> Self {
        let marked_at = lstat(sibling(state, ".", MARK_SUFFIX)).ok().as_ref().map(modified_at);
        Self(Arc::new(Mutex::new(marked_at)))
    }

    /// Ends the checks, because a command runs on the files.
    pub(super) fn forget(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Returns whether the state has a file that was backdated after that mark. Blocks.
    pub(super) fn has_backdated_file(&self, state: &Path, selection: &Selection) -> bool {
        let Some(marked_at) = *self.0.lock().unwrap_or_else(PoisonError::into_inner) else { return false };
        let is_backdated = |stat: &Stat| {
            let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
            is_file && modified_at(stat) < marked_at && marked_at < changed_at(stat)
        };
        if !state.is_dir() {
            return lstat(state).is_ok_and(|stat| is_backdated(&stat));
        }
        let mut is_found = false;
        let walked = walk_selected(state, selection, &mut |found| {
            is_found = is_backdated(&found.stat);
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        is_found || walked.is_err()
    }
}

fn modified_at(stat: &Stat) -> FileTime {
    (stat.st_mtime.into(), stat.st_mtime_nsec.into())
}

fn changed_at(stat: &Stat) -> FileTime {
    (stat.st_ctime.into(), stat.st_ctime_nsec.into())
}
