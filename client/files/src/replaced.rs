//! Backup copies that are kept next to a path when its content is replaced.
//!
//! The copies are named `PATH.replaced`, `PATH.replaced-2` and so on.
//!
//! | function | when the copy is removed |
//! |---|---|
//! | [`put_aside`] | oldest first, beyond 9 copies or when [`make_room`] needs the space |
//! | [`keep_aside`] | never: a hidden file next to the copy, `.NAME.replaced.keep`, protects it |
//!
//! A copy of an SQLite database includes the `-wal`, `-journal` and `-shm` files (see [`sqlite`]), so it opens as
//! the original did. Symbolic links are never followed: the link itself is moved or removed. The removal of a copy is
//! logged as a warning.

pub(crate) mod content;
mod previous;
mod relocate;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::FileFault;
use rustix::fs::syncfs;

use crate::annex::{self, folder_beside};
use crate::room::Reserve;
use crate::sibling::{sibling, sibling_with_room};
use crate::temporary::{discard, part_path};
use crate::tree::walk::walk;
use crate::tree::{check_unmounted, remove};
use crate::{rename_new, sqlite, torn};

pub use crate::{sync_folder_of, taken};
pub use previous::Replaced;
pub(crate) use relocate::{copy_metadata, path_through, relocate};

/// File name suffix of a copy.
const REPLACED: &str = ".replaced";
/// File name suffix of the marker that protects a copy.
const KEEP: &str = ".keep";
/// Maximum number of unprotected copies of one path.
const REPLACED_MAX: usize = 9;
/// Unit in which a file's disk space is counted, in bytes.
const BLOCK_BYTES: u64 = 512;
/// Maximum total number of copies of one path. Bounds the search for a free name.
const COPIES_MAX: u32 = 1000;
/// Maximum attempts to find a free name when racing with other processes.
const TRIES: u32 = 16;

/// Moves `path` to the first free name among `PATH.replaced`, `PATH.replaced-2` … and returns that name. If there are
/// nine unprotected copies, the oldest is removed first.
///
/// Returns `None` if `path` does not exist, or is an empty directory, which is removed. The change is durable on
/// return. If the process is killed, the content is complete under either the old or the new name. A directory with an
/// annex stays, and is torn while its entries move.
///
/// # Errors
/// `path` cannot be moved, for example because a file system is mounted there.
pub fn put_aside(path: &Path) -> Result<Option<PathBuf>, FileFault> {
    move_aside(path, free_replaced)
}

/// Works like [`put_aside`], but protects the copy from automatic removal.
///
/// # Errors
/// As for [`put_aside`].
pub fn keep_aside(path: &Path) -> Result<Option<PathBuf>, FileFault> {
    move_aside(path, protected_name)
}

/// Durably deletes the content of a torn path.
pub fn delete_torn(path: &Path) -> Result<(), FileFault> {
    let deleted = match annex::of(path).map(|_| part_path(path)) {
        Some(part) => {
            check_unmounted(path).and_then(|()| content::move_out(path, &part)).and_then(|()| remove(&part))
        }
        None => discard(path),
    };
    deleted.map_err(|error| FileFault::new("remove", path, &error))?;
    sync_folder_of(path)?;
    torn::unmark(path)
}

/// Durably turns the directory `from` into a protected copy of `path`, and returns its name.
pub(crate) fn keep_as_copy(from: &Path, path: &Path) -> io::Result<PathBuf> {
    let aside = protected_name(path)?;
    move_all(from, &aside, &[]).map(|()| aside)
}

/// Returns a free name for a copy of `path`. Its marker is created first, so that the copy is never unprotected.
fn protected_name(path: &Path) -> io::Result<PathBuf> {
    let free = free_name(path)?;
    File::create_new(protection(&free))?.sync_all()?;
    Ok(free)
}

/// Removes unprotected copies of `path`, oldest first, until its file system has `bytes` free. Removes nothing if
/// that cannot free enough space. Returns the removed copies.
///
/// All but the newest copy also give way to the program's reserve. The newest may have the only unsaved writes.
///
/// # Errors
/// The free space is unknown, or a copy cannot be removed.
pub fn make_room(path: &Path, bytes: u64) -> Result<Vec<PathBuf>, FileFault> {
    let folder = &folder_beside(path);
    let failed = |error: io::Error| FileFault::new("make room in", folder, &error);
    let opened = File::open(folder).map_err(failed)?;
    let (free, reserve) = Reserve::Kept.measure(&opened).map_err(failed)?;
    if bytes == 0 || free.saturating_sub(reserve) >= bytes {
        return Ok(Vec::new());
    }
    give_way(path, bytes, reserve, &|| {
        // Some file systems release the space of removed files only after a sync.
        syncfs(&opened).map_err(|error| failed(error.into()))?;
        Ok(Reserve::Kept.measure(&opened).map_err(failed)?.0)
    })
}

/// Works like [`make_room`] on a file system whose free bytes `free` returns.
fn give_way(
    path: &Path,
    bytes: u64,
    reserve: u64,
    free: &dyn Fn() -> Result<u64, FileFault>,
) -> Result<Vec<PathBuf>, FileFault> {
    let copies = replaced(path);
    let held = copies.iter().fold(0, |sum: u64, copy| sum.saturating_add(disk_bytes(copy)));
    let mut removed = Vec::new();
    if copies.is_empty() || free()?.saturating_add(held) < bytes {
        return Ok(removed);
    }
    for copy in &copies {
        let (free, is_newest) = (free()?, copies.last() == Some(copy));
        match free.checked_sub(bytes) {
            Some(left) if left >= reserve => break,
            Some(left) if is_newest => {
                let (left, copy) = (left >> 20, copy.display());
                tracing::warn!("the load leaves only {left} MiB free; check {copy}, and then remove it");
            }
            _ => {
                remove_copy(copy).map_err(|error| FileFault::new("remove", copy, &error))?;
                tracing::warn!("removed {} to make room for {bytes} bytes", copy.display());
                removed.push(copy.clone());
            }
        }
    }
    Ok(removed)
}

/// Returns a free name for a copy of `path`. If there are too many copies, the oldest is removed.
pub(crate) fn free_replaced(path: &Path) -> io::Result<PathBuf> {
    let copies = replaced(path);
    match copies.first().filter(|_| copies.len() >= REPLACED_MAX) {
        Some(oldest) => {
            remove_copy(oldest)?;
            tracing::warn!("removed {}: only the newest {REPLACED_MAX} replaced copies are kept", oldest.display());
            Ok(oldest.clone())
        }
        None => free_name(path),
    }
}

/// Works like [`free_replaced`], but allows a tenth copy, for content that is about to be removed.
pub(crate) fn spare_name(path: &Path) -> io::Result<PathBuf> {
    if replaced(path).len() > REPLACED_MAX { free_replaced(path) } else { free_name(path) }
}

/// Moves an SQLite database, which may be missing, and its `sidecars` to a backup name, and returns that name.
pub(crate) fn move_database(path: &Path, sidecars: &[&str]) -> io::Result<PathBuf> {
    let aside = spare_name(path)?;
    move_all(path, &aside, sidecars)?;
    Ok(aside)
}

/// Moves a file or directory to the name that `choose` returns.
fn move_aside(path: &Path, choose: impl Fn(&Path) -> io::Result<PathBuf>) -> Result<Option<PathBuf>, FileFault> {
    // Strip a trailing slash, which would follow a symbolic link.
    let path: &Path = &path.components().collect::<PathBuf>();
    let failed =
        |error: io::Error| FileFault::new("put aside", path, &error).hint("move it manually, or choose another path");
    if annex::of(path).is_some() {
        let empty = || {
            check_unmounted(path)?;
            content::move_aside(path, choose)
        };
        let aside = content::is_there(path).then(empty).transpose().map_err(failed)?;
        return torn::unmark(path).map(|()| aside);
    }
    // This call removes only empty directories.
    if fs::remove_dir(path).is_ok() {
        return sync_folder_of(path).map(|()| None);
    }
    for _ in 0..TRIES {
        match check_unmounted(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            unmounted => unmounted.map_err(failed)?,
        }
        let aside = choose(path).map_err(failed)?;
        match move_all(path, &aside, &sqlite::belonging_to(path)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            moved => return moved.map_err(failed).map(|()| Some(aside)),
        }
    }
    Err(failed(io::Error::other("other processes keep taking the free names")))
}

/// Durably moves `from` and its sidecars, whose suffixes are in `beside`, to unused names.
///
/// Several files cannot be renamed atomically. The sidecars are therefore hard-linked to their new names first, and
/// renaming the database is the commit point. Old names that remain after it are harmless: SQLite ignores a journal
/// without a database.
fn move_all(from: &Path, to: &Path, beside: &[&str]) -> io::Result<()> {
    let sync = || sync_folder_of(to).map_err(|fault| io::Error::other(fault.message));
    let rename_main = || match relocate(from, to) {
        Err(error) if error.kind() == ErrorKind::NotFound && !beside.is_empty() => Ok(()),
        renamed => renamed,
    };
    let pairs = beside.iter().map(|end| (sqlite::with_end(from, end), sqlite::with_end(to, end)));
    let pairs: Vec<(PathBuf, PathBuf)> = pairs.collect();
    let undo = |count: usize| pairs.iter().take(count).for_each(|(_, new)| drop(fs::remove_file(new)));
    for (at, (old, new)) in pairs.iter().enumerate() {
        if let Err(error) = fs::hard_link(old, new) {
            undo(at);
            if error.kind() == ErrorKind::AlreadyExists {
                return Err(error);
            }
            // Some file systems have no hard links, and some kernels refuse them for files of other users.
            rename_main()?;
            pairs.iter().try_for_each(|(old, new)| rename_new(old, new))?;
            return sync();
        }
    }
    if !pairs.is_empty() {
        sync()?;
    }
    rename_main().inspect_err(|_| undo(pairs.len()))?;
    pairs.iter().try_for_each(|(old, _)| fs::remove_file(old))?;
    sync()
}

/// Returns the disk space of a copy, in bytes. Files that cannot be read count as 0.
fn disk_bytes(copy: &Path) -> u64 {
    let mut blocks = files_of(copy).iter().fold(0, |sum: u64, (_, there)| sum.saturating_add(there.blocks()));
    if copy.is_dir() {
        let _ = walk(copy, &mut |found| {
            blocks = blocks.saturating_add(u64::try_from(found.stat.st_blocks).unwrap_or(0));
            ControlFlow::Continue(())
        });
    }
    // A symbolic link has no block, but takes an inode.
    blocks.max(1).saturating_mul(BLOCK_BYTES)
}

/// Returns the unprotected copies of a path, the oldest first.
fn replaced(path: &Path) -> Vec<PathBuf> {
    // A rename or a new hard link updates the ctime.
    let age = |there: &Metadata| (there.ctime(), there.ctime_nsec());
    let is_protected = |copy: &PathBuf| fs::symlink_metadata(protection(copy)).is_ok();
    let all = copies(path).into_iter().filter(|copy| !is_protected(copy));
    let mut dated: Vec<_> =
        all.filter_map(|copy| Some((files_of(&copy).first().map(|(_, there)| age(there))?, copy))).collect();
    dated.sort();
    dated.into_iter().map(|(_, copy)| copy).collect()
}

/// Removes a copy with all its files.
pub(crate) fn remove_copy(copy: &Path) -> io::Result<()> {
    files_of(copy).iter().try_for_each(|(file, _)| discard(file))
}

/// Returns the files of a copy: the file or directory itself, and any database sidecars.
fn files_of(copy: &Path) -> Vec<(PathBuf, Metadata)> {
    let names =
        std::iter::once(copy.to_owned()).chain(sqlite::SIDECARS.iter().map(|end| sqlite::with_end(copy, end)));
    names.filter_map(|name| fs::symlink_metadata(&name).ok().map(|there| (name, there))).collect()
}

/// Returns the first free name for a copy, and removes any protection marker that an earlier copy left there.
fn free_name(path: &Path) -> io::Result<PathBuf> {
    let free = (1..=COPIES_MAX).map(|number| named(path, number)).find(|name| files_of(name).is_empty());
    let free =
        free.ok_or_else(|| io::Error::other(format!("the limit of {COPIES_MAX} replaced copies has been reached")))?;
    match fs::remove_file(protection(&free)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(free),
    }
}

/// Returns the names of the copies of a path that exist, in any order.
#[doc(hidden)]
pub fn copies(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder_beside(path)).into_iter().flatten().flatten();
    let names: BTreeSet<OsString> = entries.map(|entry| entry.file_name()).collect();
    let exists = |copy: &PathBuf| {
        let of_database = sqlite::SIDECARS.iter().map(|end| sqlite::with_end(copy, end));
        std::iter::once(copy.clone())
            .chain(of_database)
            .any(|file| names.contains(file.file_name().unwrap_or_default()))
    };
    (1..=COPIES_MAX).map(|number| named(path, number)).filter(exists).collect()
}

/// Returns the name of the file that protects a copy.
fn protection(copy: &Path) -> PathBuf {
    sibling(copy, ".", KEEP)
}

/// Returns the name of a copy. The first copy has no number.
fn named(path: &Path, number: u32) -> PathBuf {
    let suffix = if number > 1 { format!("{REPLACED}-{number}") } else { REPLACED.into() };
    sibling_with_room(path, "", &suffix, sqlite::JOURNAL.len())
}
