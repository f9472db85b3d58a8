//! Makes a directory tree durable.
//!
//! `syncfs` needs one call for any number of files, but it also waits for the unwritten data of all other programs,
//! and it does not always report write errors. Small trees are therefore synced file by file. Large trees are synced
//! with `syncfs`, and then file by file wherever `syncfs` could have hidden an error.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::path::Path;
use std::thread;

use cairn_store::disk::FsType;
use cairn_store::proc;
use rustix::fs::{FileType, syncfs};

use crate::tree::walk::walk;

/// Maximum number of entries in a tree that is synced without `syncfs`.
const SMALL_ENTRIES_MAX: usize = 1024;
/// Maximum number of changed entries that are made durable one by one, instead of with their whole tree.
pub const SYNCED_ALONE_MAX: usize = 256;
/// Number of files that are synced concurrently, so that they share a commit of the file system's journal.
const BATCH_FILES: usize = 32;
/// The first Linux release whose `syncfs` reports write errors.
const REPORTS_ERRORS_SINCE: (u32, u32) = (5, 8);
/// The file systems whose `syncfs` does not report the errors of the storage below them.
const STACKED: [FsType; 2] = [FsType::Fuse, FsType::Overlay];

/// Makes the directory at `root` durable, with everything in it. `opened` is that directory; open it before the
/// writes if possible, because `syncfs` reports the errors since then.
///
/// # Errors
/// A write to the disk failed.
pub fn sync_tree(root: &Path, opened: &File) -> io::Result<()> {
    if is_small(root) && sync_each(root)? {
        return sync(opened);
    }
    syncfs(opened)?;
    if !reports_errors(opened) {
        sync_each(root)?;
        sync(opened)?;
    }
    Ok(())
}

fn is_small(root: &Path) -> bool {
    let mut entries = 0;
    let walked = walk(root, &mut |_| {
        entries += 1;
        if entries > SMALL_ENTRIES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    walked.is_ok() && entries <= SMALL_ENTRIES_MAX
}

/// Syncs each file and directory below `root`. Returns false if some of them could not be opened.
fn sync_each(root: &Path) -> io::Result<bool> {
    let mut batch = Vec::new();
    let mut is_complete = true;
    let mut synced = Ok(());
    let walked = walk(root, &mut |found| {
        if matches!(found.kind(), FileType::RegularFile | FileType::Directory) {
            match found.open() {
                Ok(file) => batch.push(file),
                Err(error) => is_complete &= error.kind() == ErrorKind::NotFound,
            }
        }
        if batch.len() == BATCH_FILES {
            synced = sync_concurrently(&batch);
            batch.clear();
        }
        if synced.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    synced?;
    sync_concurrently(&batch)?;
    Ok(is_complete && walked.is_ok())
}

fn sync_concurrently(files: &[File]) -> io::Result<()> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for file in files {
            match thread::Builder::new().spawn_scoped(scope, move || sync(file)) {
                Ok(thread) => threads.push(thread),
                // The process has reached its limit of threads.
                Err(_) => sync(file)?,
            }
        }
        let panicked = |_| Err(io::Error::other("a thread that syncs files failed"));
        threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(panicked))
    })
}

fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        // Some file systems cannot sync a directory.
        Err(error) if error.kind() == ErrorKind::InvalidInput && file.metadata()?.is_dir() => Ok(()),
        synced => synced,
    }
}

/// Returns whether `syncfs` reports write errors on this kernel and on the file system of `file`.
fn reports_errors(file: &File) -> bool {
    let release = proc::read("sys/kernel/osrelease").unwrap_or_default();
    version_of(&release).is_some_and(|version| version >= REPORTS_ERRORS_SINCE)
        && FsType::of(file).is_ok_and(|kind| !STACKED.contains(&kind))
}

/// Parses the first two numbers of a kernel release.
fn version_of(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_release_is_parsed_with_any_suffix() {
        let releases = ["4.18.0-553.el8_10.x86_64\n", "5.10-rc1", "6.1\n", "6", ""];
        assert_eq!(releases.map(version_of), [Some((4, 18)), Some((5, 10)), Some((6, 1)), None, None]);
    }
}
