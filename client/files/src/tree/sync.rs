//! Makes a directory tree durable.
//!
//! `syncfs` needs one call for any number of files, but it also waits for the unwritten data of all other programs,
//! and it does not always report write errors. Small trees are therefore synced file by file. Large trees are synced
//! with `syncfs`, and then file by file wherever `syncfs` could have hidden an error.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, OnceLock};
use std::{iter, thread};

use cairn_store::disk::FsType;
use cairn_store::proc;
use rustix::fs::{FileType, syncfs};

use crate::tree::walk::walk;

/// Maximum number of entries in a tree that is synced without `syncfs`.
const SMALL_ENTRIES_MAX: usize = 1024;
/// Maximum number of changed entries that are made durable one by one, instead of with their whole tree.
pub const SYNCED_ALONE_MAX: usize = 256;
/// Number of files that are synced concurrently, so that they share a commit of the file system's journal. As many
/// more wait in a queue, each with a descriptor.
const THREADS_MAX: usize = 32;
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
    if is_small(root) && sync_each(root, sync)? {
        return sync(opened);
    }
    syncfs(opened)?;
    if !reports_errors(opened) {
        sync_each(root, sync)?;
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

/// Applies `sync` to each file and directory below `root`. Returns false if some of them could not be opened.
///
/// The threads are reused, because starting one takes longer than the sync of a file that is durable already.
fn sync_each(root: &Path, sync: impl Fn(&File) -> io::Result<()> + Sync) -> io::Result<bool> {
    let failure = OnceLock::new();
    let sync = |file: File| {
        if let Err(error) = sync(&file) {
            failure.get_or_init(|| error);
        }
    };
    let (sender, receiver) = sync_channel(THREADS_MAX);
    let receiver = Mutex::new(receiver);
    let sync_received = || iter::from_fn(|| receiver.lock().ok()?.recv().ok()).for_each(sync);
    let is_complete = thread::scope(|scope| {
        let mut threads = 0;
        let mut is_complete = true;
        let walked = walk(root, &mut |found| {
            if !matches!(found.kind(), FileType::RegularFile | FileType::Directory) {
                return ControlFlow::Continue(());
            }
            if threads < THREADS_MAX && thread::Builder::new().spawn_scoped(scope, sync_received).is_ok() {
                threads += 1;
            }
            match found.open() {
                // The process has reached its limit of threads.
                Ok(file) if threads == 0 => sync(file),
                Ok(file) => is_complete &= sender.send(file).is_ok(),
                Err(error) => is_complete &= error.kind() == ErrorKind::NotFound,
            }
            if failure.get().is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        // The threads end once the queue is closed and empty.
        drop(sender);
        is_complete && walked.is_ok()
    });
    failure.into_inner().map_or(Ok(is_complete), Err)
}

/// Makes a file durable, or the entries of a directory.
pub(crate) fn sync(file: &File) -> io::Result<()> {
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
    use std::collections::HashSet;
    use std::fs;

    use super::*;

    /// Returns a directory with more files than the threads and their queue take. Each has its number as its size.
    fn many_files() -> (tempfile::TempDir, u64) {
        let root = tempfile::tempdir().unwrap();
        let count = 4 * THREADS_MAX;
        (0..count).for_each(|size| fs::write(root.path().join(format!("{size:03}")), vec![0; size]).unwrap());
        (root, count as u64)
    }

    #[test]
    fn each_file_is_synced_once_by_a_bounded_number_of_threads() {
        let (root, count) = many_files();
        let synced = Mutex::new(Vec::new());
        let record = |file: &File| {
            synced.lock().unwrap().push((file.metadata()?.len(), thread::current().id()));
            Ok(())
        };
        assert!(sync_each(root.path(), record).unwrap());
        let (mut sizes, threads): (Vec<u64>, HashSet<_>) = synced.into_inner().unwrap().into_iter().unzip();
        sizes.sort_unstable();
        assert_eq!(sizes, Vec::from_iter(0..count));
        assert!(threads.len() <= THREADS_MAX);
    }

    #[test]
    fn error_of_the_first_or_the_last_file_fails_the_tree() {
        let (root, count) = many_files();
        for failing in [0, count - 1] {
            let sync = |file: &File| match file.metadata()?.len() {
                size if size == failing => Err(ErrorKind::StorageFull.into()),
                _ => Ok(()),
            };
            assert_eq!(sync_each(root.path(), sync).unwrap_err().kind(), ErrorKind::StorageFull);
        }
    }

    #[test]
    fn kernel_release_is_parsed_with_any_suffix() {
        let releases = ["4.18.0-553.el8_10.x86_64\n", "5.10-rc1", "6.1\n", "6", ""];
        assert_eq!(releases.map(version_of), [Some((4, 18)), Some((5, 10)), Some((6, 1)), None, None]);
    }
}
