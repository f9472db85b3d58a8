//! Notices a backup that was copied over the files of a crash.
//!
//! No fingerprint describes such files, and the mark beside them still proves their descent. Two signs remain:
//!
//! - A backup tool restores modification times, and cannot restore change times. A restored file thus seems to have been
//!   modified before the last mark, although it has changed after it.
//! - A plain copy replaces every file, whereas a program leaves some of its files alone between two saves.
//!
//! A rename, a change of the owner, or a program with few files can look the same, so both are only hints.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use cairn_client_files::sibling;
use cairn_client_files::synced::MARK_SUFFIX;
use cairn_client_files::tree::{Selection, walk_selected};
use rustix::fs::{FileType, Stat, lstat};

/// Largest number of files that a program is expected to modify between two saves, if it has no others.
const BUSY_FILES_MAX: u64 = 3;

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

    /// Returns whether the state shows a sign of a restore after that mark. Blocks.
    pub(super) fn seems_restored(&self, state: &Path, selection: &Selection) -> bool {
        let Some(marked_at) = *self.0.lock().unwrap_or_else(PoisonError::into_inner) else { return false };
        let is_backdated =
            |stat: &Stat| is_file(stat) && modified_at(stat) < marked_at && marked_at < changed_at(stat);
        if !state.is_dir() {
            return lstat(state).is_ok_and(|stat| is_backdated(&stat));
        }
        let mut has_backdated_file = false;
        let mut census = Census::default();
        let walked = walk_selected(state, selection, &mut |found| {
            has_backdated_file = is_backdated(&found.stat);
            if is_file(&found.stat) && census.untouched == 0 {
                let is_new = || found.open().ok().as_ref().and_then(born_at).is_some_and(|born| marked_at < born);
                match marked_at < modified_at(&found.stat) {
                    true if is_new() => census.created += 1,
                    true => census.modified += 1,
                    false => census.untouched += 1,
                }
            }
            if has_backdated_file { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        has_backdated_file || census.is_wholly_replaced() || walked.is_err()
    }
}

/// The numbers of a directory's files by their fate since the mark, up to the first untouched one.
#[derive(Clone, Copy, Debug, Default)]
struct Census {
    created: u64,
    modified: u64,
    untouched: u64,
}

impl Census {
    /// A program may well rename a new checkpoint into place, or write to a database and its side files.
    fn is_wholly_replaced(self) -> bool {
        let Self { created, modified, untouched } = self;
        untouched == 0 && (modified == 0 && created != 1 || created + modified > BUSY_FILES_MAX)
    }
}

fn is_file(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
}

fn born_at(file: &File) -> Option<FileTime> {
    let born = file.metadata().ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some((born.as_secs().into(), born.subsec_nanos().into()))
}

fn modified_at(stat: &Stat) -> FileTime {
    (stat.st_mtime.into(), stat.st_mtime_nsec.into())
}

fn changed_at(stat: &Stat) -> FileTime {
    (stat.st_ctime.into(), stat.st_ctime_nsec.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_replaced_if_none_of_several_files_is_left_alone() {
        for (created, modified, untouched, expected) in
            [(0, 0, 0, true), (1, 0, 0, false), (2, 0, 0, true), (1, 2, 0, false), (0, 4, 0, true), (9, 9, 1, false)]
        {
            let census = Census { created, modified, untouched };
            assert_eq!(census.is_wholly_replaced(), expected, "{census:?}");
        }
    }
}
