//! The fingerprint of a state, which shows a change without reading the files.

use std::fs::{self, DirEntry, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cairn_client_agent::machine::Print;
use cairn_client_files::annex::is_left_out;
use cairn_client_files::sqlite::is_database;
use cairn_client_files::tree::{ENTRIES_MAX, Selection, open_root};
use cairn_store::disk::open_regular;

use super::{selected, sidecars};

/// Allowance for the file system's coarse clock. A file written more recently can be written again without its
/// timestamps changing.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// Computes a fingerprint from the sizes, timestamps and inodes of everything under `root`.
pub(super) fn print(
    root: &Path,
    selection: &Selection,
    on_file: &mut dyn FnMut(&[u8], &Metadata),
) -> io::Result<Print> {
    let mut hasher = blake3::Hasher::new();
    let there = fs::symlink_metadata(root)?;
    let file = number(blake3::Hasher::new().update(&there.dev().to_le_bytes()).update(&there.ino().to_le_bytes()));
    if there.is_dir() && !selection.is_default() {
        return selected::print(root, selection, file);
    }
    let (mut count, mut newest) = (0_usize, Duration::ZERO);
    let mut pending: Vec<(PathBuf, Option<DirEntry>)> =
        sidecars(root).into_iter().chain([root.to_owned()]).map(|path| (path, None)).collect();
    while let Some((path, entry)) = pending.pop() {
        // An entry spares the kernel the look-up of its directory.
        let there = match entry.map_or_else(|| fs::symlink_metadata(&path), |entry| entry.metadata()) {
            // The entry was deleted during the scan, which changes the fingerprint.
            Err(error) if error.kind() == ErrorKind::NotFound && path != root => continue,
            there => there?,
        };
        add(&mut hasher, &path, &there);
        if let (true, Some([b'/', inside @ ..])) =
            (there.is_file(), path.as_os_str().as_bytes().get(root.as_os_str().len()..))
        {
            on_file(inside, &there);
        }
        let (seconds, nanos) = (u64::try_from(there.ctime()), u32::try_from(there.ctime_nsec()));
        newest = newest.max(Duration::new(seconds.unwrap_or(0), nanos.unwrap_or(0)));
        count += 1;
        if count > ENTRIES_MAX {
            return Err(io::Error::other(format!("more than {ENTRIES_MAX} entries: changes cannot be detected")));
        }
        if there.is_dir() {
            let inside = fs::read_dir(&path)?.map(|entry| entry.map(|entry| (entry.path(), Some(entry))));
            let mut inside = inside.collect::<io::Result<Vec<_>>>()?;
            let top = (path == root).then(|| open_root(root)).transpose()?;
            let is_left_out =
                |path: &Path| top.as_ref().zip(path.file_name()).is_some_and(|(top, name)| is_left_out(top, name));
            inside.retain(|(path, _)| !is_index(path) && !is_left_out(path));
            inside.sort_unstable_by(|(one, _), (other, _)| one.as_os_str().cmp(other.as_os_str()));
            pending.append(&mut inside);
        }
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Ok(Print { file, content: number(&hasher), sure: newest.saturating_add(TICK) < now })
}

/// Returns whether `path` is the shared-memory index of an SQLite database. Snapshots modify it, and it holds no data
/// of its own.
pub(super) fn is_index(path: &Path) -> bool {
    let database = path.to_str().and_then(|path| path.strip_suffix("-shm")).map(Path::new);
    database.is_some_and(|database| open_regular(database).is_ok_and(|file| is_database(database, &file)))
}

pub(super) fn add(hasher: &mut blake3::Hasher, path: &Path, there: &Metadata) {
    let name = path.as_os_str().as_bytes();
    hasher.update(&name.len().to_le_bytes()).update(name);
    for number in [there.dev(), there.ino(), u64::from(there.mode()), there.len()] {
        hasher.update(&number.to_le_bytes());
    }
    for number in [there.mtime(), there.mtime_nsec(), there.ctime(), there.ctime_nsec()] {
        hasher.update(&number.to_le_bytes());
    }
}

/// Returns the first eight bytes of the hash as a number.
pub(super) fn number(hasher: &blake3::Hasher) -> u64 {
    let hash = hasher.finalize();
    hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Returns a number that changes when the directory is replaced, or `None` if `path` is no directory. The number of its
/// device may change at a boot, and that of its inode may be reused.
pub(super) fn directory_id(path: &Path) -> Option<u64> {
    let there = fs::symlink_metadata(path).ok().filter(Metadata::is_dir)?;
    let born = there.created().ok().and_then(|born| born.duration_since(SystemTime::UNIX_EPOCH).ok());
    let born = born.unwrap_or_default().as_nanos();
    Some(number(blake3::Hasher::new().update(&there.ino().to_le_bytes()).update(&born.to_le_bytes())))
}
