//! Locks the databases of a directory together, so that their snapshots have all or nothing of a joint commit.

use std::cmp::Reverse;
use std::fs::File;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::sqlite::{is_database, sidecars};
use cairn_client_files::tree::{Selection, walk_selected};
use cairn_client_protocol::fault::FileFault;

use super::{LOCKED_MAX, locks, stayed_locked, until};

/// Number of databases that are locked together. One connection of SQLite has at most 126.
const DATABASES_MAX: usize = 128;
/// Longest wait for one lock while others are held. A joint commit may be waiting for those.
const DEADLOCK_AFTER: Duration = Duration::from_millis(100);

/// Returns the most recently changed databases that can be part of a joint commit, if there are several. No commit
/// reaches a database until its file is dropped.
pub(crate) fn lock_together(root: &Path, selection: &Selection) -> Result<Vec<(PathBuf, File)>, FileFault> {
    let mut databases = find(root, selection);
    let is_held = until(LOCKED_MAX, || {
        let is_busy = |(_, file): &(PathBuf, File)| !until(DEADLOCK_AFTER, || locks::hold_database(file));
        let Some(busy) = databases.iter().position(is_busy) else { return true };
        databases.iter().for_each(|(_, file)| locks::release_database(file));
        databases.rotate_left(busy);
        false
    });
    match databases.first() {
        Some((busy, _)) if !is_held => Err(stayed_locked(busy)),
        _ => Ok(databases),
    }
}

fn find(root: &Path, selection: &Selection) -> Vec<(PathBuf, File)> {
    let mut databases = Vec::new();
    // Packing reports the entries that cannot be read.
    let _ = walk_selected(root, selection, &mut |found| {
        let path = root.join(found.relative());
        let [_, log, _] = sidecars(&path);
        // With a write-ahead log, SQLite commits each database on its own.
        if found.kind().is_file()
            && let Ok(file) = found.open()
            && is_database(&path, &file)
            && !log.exists()
        {
            databases.push((Reverse(file.metadata().and_then(|there| there.modified()).ok()), path, file));
            databases.sort_by_key(|(changed, ..)| *changed);
            databases.truncate(DATABASES_MAX);
        }
        ControlFlow::Continue(())
    });
    let are_several = databases.len() > 1;
    databases.into_iter().filter(|_| are_several).map(|(_, path, file)| (path, file)).collect()
}
