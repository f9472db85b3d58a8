//! Notices a backup that was copied over the files of a crash.
//!
//! No fingerprint describes such files, and the mark beside them still proves their descent. But backup tools restore
//! modification times, and cannot restore change times. A restored file thus seems to have been modified before the last
//! mark, although it has changed after it. A command that renames an old file has the same effect, so this is only a hint.

use std::ops::ControlFlow;

use cairn_client_files::tree::walk_selected;
use rustix::fs::{FileType, Stat, lstat};

use super::StatePath;

/// A time of the state's file system, in seconds and nanoseconds.
pub(crate) type FileTime = (i128, i128);

/// Returns the time of the mark's last write.
pub(crate) fn marked_at(state: &StatePath) -> Option<FileTime> {
    lstat(state.mark_path()).ok().as_ref().map(modified_at)
}

/// Returns whether the state has a file that was backdated after `marked_at`. Blocks.
pub(crate) fn exists(state: &StatePath, marked_at: FileTime) -> bool {
    let is_backdated = |stat: &Stat| {
        let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        is_file && modified_at(stat) < marked_at && marked_at < changed_at(stat)
    };
    if !state.path.is_dir() {
        return lstat(&state.path).is_ok_and(|stat| is_backdated(&stat));
    }
    let mut is_found = false;
    let walked = walk_selected(&state.path, &state.selection, &mut |found| {
        is_found = is_backdated(&found.stat);
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    is_found || walked.is_err()
}

fn modified_at(stat: &Stat) -> FileTime {
    (stat.st_mtime.into(), stat.st_mtime_nsec.into())
}

fn changed_at(stat: &Stat) -> FileTime {
    (stat.st_ctime.into(), stat.st_ctime_nsec.into())
}
