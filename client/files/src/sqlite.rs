//! Recognises SQLite databases and their sidecar files. A sidecar belongs to one specific database, and corrupts any
//! other database that it is applied to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use cairn_store::disk::open_regular;
use rustix::process::{Flock, FlockType, fcntl_getlk};

/// Magic bytes of a database.
const MAGIC: [u8; 16] = *b"SQLite format 3\0";
/// Magic bytes of a rollback journal, once the database file is being modified.
pub const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
/// Magic bytes of a write-ahead log with little-endian checksums.
pub const LOG_MAGIC_LITTLE_ENDIAN: [u8; 4] = [0x37, 0x7f, 0x06, 0x82];
/// Magic bytes of a write-ahead log with big-endian checksums.
pub const LOG_MAGIC_BIG_ENDIAN: [u8; 4] = [0x37, 0x7f, 0x06, 0x83];
/// Format version of a write-ahead log. The log's index begins with the same number, in the machine's byte order.
pub const LOG_VERSION: u32 = 3_007_000;
/// Smallest size of a page, in bytes. A page size is a power of two.
const PAGE_BYTES_MIN: u32 = 512;
/// Largest size of a page, in bytes.
pub const PAGE_BYTES_MAX: u32 = 1 << 16;
/// Offset of the page size in a database's header.
const PAGE_SIZE_OFFSET: u64 = 16;
/// Offset of the byte that a writer locks while it waits for readers to finish.
pub const PENDING_BYTE: u32 = 1 << 30;
/// Offset of the byte that is locked during a transaction with a rollback journal.
pub const RESERVED_BYTE: u32 = PENDING_BYTE + 1;
/// Bytes that readers lock for reading. A writer locks them for writing before it changes the database file.
pub const SHARED_BYTES: Range<u32> = PENDING_BYTE + 2..PENDING_BYTE + 512;
/// File name suffixes of a database's sidecars: the rollback journal, the write-ahead log and the log's index.
pub(crate) const SIDECARS: [&str; 3] = [JOURNAL, LOG, INDEX];
/// Suffix of a rollback journal.
pub const JOURNAL: &str = "-journal";
/// Suffix of a write-ahead log.
pub const LOG: &str = "-wal";
/// Suffix of the index of a write-ahead log, which SQLite can always rebuild.
pub const INDEX: &str = "-shm";
/// Suffix of a super-journal, which several databases share during a commit. Nine more characters follow it.
const SUPER_JOURNAL: &[u8] = b"-mj";
const SUPER_JOURNAL_CHARS: usize = 9;

/// Returns whether a file is an SQLite database, or one that is being created.
///
/// An encrypted database has no magic bytes, and the first transaction may write the first page last. Such a file is
/// recognised only while its journal or log has SQLite's magic bytes.
pub fn is_database(path: &Path, file: &File) -> bool {
    if !file.metadata().is_ok_and(|there| there.is_file() && there.len() > 0) {
        return false;
    }
    has_header(file) || [JOURNAL, LOG].into_iter().any(|end| has_magic(path, end))
}

/// Returns whether another process holds SQLite's exclusive lock on a database that has neither a journal nor a log.
/// With `journal_mode` `OFF` or `MEMORY`, the file may then hold half a transaction that nothing can roll back.
///
/// Other modes are in this state briefly, for example between the removal of the journal and the release of the lock.
/// With `locking_mode=EXCLUSIVE` and no journal, the state lasts until the database is closed. Takes no lock.
pub fn is_in_unjournaled_write(path: &Path, file: &File) -> bool {
    let exists = |end| fs::symlink_metadata(with_end(path, end)).is_ok();
    is_locked(file, SHARED_BYTES, FlockType::ReadLock) && !exists(JOURNAL) && !exists(LOG)
}

/// Returns whether another process holds a lock that conflicts with a lock of this `kind` on `bytes`. Takes no lock.
pub fn is_locked(file: &File, bytes: Range<u32>, kind: FlockType) -> bool {
    let lock = Flock { start: bytes.start.into(), length: bytes.len() as u64, ..kind.into() };
    fcntl_getlk(file, &lock).is_ok_and(|conflict| conflict.is_some())
}

/// Returns whether a file has a database's magic bytes, but no valid page size after them.
pub fn has_false_header(file: &File) -> bool {
    let mut size = [0; 2];
    let is_read = file.read_exact_at(&mut size, PAGE_SIZE_OFFSET).is_ok();
    // The value 1 stands for 65536.
    let size = u16::from_be_bytes(size);
    has_header(file) && !(is_read && (size == 1 || is_page_size(size.into())))
}

/// Returns whether SQLite allows pages of this many bytes.
pub fn is_page_size(bytes: u32) -> bool {
    bytes.is_power_of_two() && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&bytes)
}

/// Returns whether the file at `path` begins like a database. Returns false for symbolic links and unreadable files.
pub(crate) fn is_database_at(path: &Path) -> bool {
    open_regular(path).is_ok_and(|file| has_header(&file))
}

/// Returns whether an open file begins like a database.
pub fn has_header(file: &File) -> bool {
    begins_with(file, MAGIC)
}

/// Returns whether the sidecar with the suffix `end` begins with SQLite's magic bytes, which are never encrypted.
fn has_magic(database: &Path, end: &str) -> bool {
    open_regular(&with_end(database, end)).is_ok_and(|file| match end {
        JOURNAL => begins_with(&file, JOURNAL_MAGIC),
        LOG => begins_with(&file, LOG_MAGIC_LITTLE_ENDIAN) || begins_with(&file, LOG_MAGIC_BIG_ENDIAN),
        _ => begins_with(&file, LOG_VERSION.to_ne_bytes()),
    })
}

/// Returns whether the database is in a commit that spans several databases: its journal ends in the path of a
/// super-journal. Only that file shows whether the commit is complete. It must not be opened, because the journal can
/// come from any key that saves.
pub fn is_in_joint_commit(database: &Path) -> bool {
    let [journal, ..] = sidecars(database);
    let Ok(journal) = open_regular(&journal) else { return false };
    // The magic bytes follow the path, its length and its checksum.
    let mut end = [0; JOURNAL_MAGIC.len()];
    let at = journal.metadata().ok().and_then(|there| there.len().checked_sub(end.len() as u64));
    at.is_some_and(|at| at > 0 && journal.read_exact_at(&mut end, at).is_ok()) && end == JOURNAL_MAGIC
}

/// Returns the path of the super-journal that the last bytes of a journal name.
pub fn super_journal_in(tail: &[u8]) -> Option<&[u8]> {
    let (rest, _checksum) = tail.strip_suffix(&JOURNAL_MAGIC)?.split_last_chunk::<4>()?;
    let (rest, length) = rest.split_last_chunk()?;
    rest.get(rest.len().checked_sub(u32::from_be_bytes(*length) as usize)?..)
}

/// Returns the path of the main database, if `path` is named like a super-journal.
pub fn database_of_super_journal(path: &[u8]) -> Option<&[u8]> {
    path.get(..path.len().checked_sub(SUPER_JOURNAL_CHARS)?)?.strip_suffix(SUPER_JOURNAL)
}

fn begins_with<const N: usize>(file: &File, magic: [u8; N]) -> bool {
    let mut start = [0; N];
    file.read_exact_at(&mut start, 0).is_ok() && start == magic
}

/// Returns the paths of a database's possible sidecars: the rollback journal, the write-ahead log and the log's
/// index. After a crash, the first two hold part of the content.
pub fn sidecars(database: &Path) -> [PathBuf; SIDECARS.len()] {
    SIDECARS.map(|end| with_end(database, end))
}

/// Returns the [`SIDECARS`] that exist for a database.
pub(crate) fn beside(database: &Path) -> Vec<&'static str> {
    SIDECARS.into_iter().filter(|end| fs::symlink_metadata(with_end(database, end)).is_ok()).collect()
}

/// Returns the [`SIDECARS`] that have SQLite's magic bytes, and the index of such a log. The database itself may be
/// encrypted or missing.
pub(crate) fn marked(database: &Path) -> Vec<&'static str> {
    let mut ends = beside(database);
    ends.retain(|end| has_magic(database, end) || *end == INDEX && has_magic(database, LOG));
    ends
}

/// Returns the [`SIDECARS`] that must move with `path`: all of them if it begins like a database, and the [`marked`]
/// ones if it is any other regular file.
pub(crate) fn belonging_to(path: &Path) -> Vec<&'static str> {
    if is_database_at(path) {
        return beside(path);
    }
    if fs::symlink_metadata(path).is_ok_and(|there| there.is_file()) { marked(path) } else { Vec::new() }
}

/// Returns `path` with `end` appended to its file name.
pub(crate) fn with_end(path: &Path, end: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(end);
    path.with_file_name(name)
}

/// The databases found in a directory tree, by relative path.
#[derive(Clone, Debug, Default)]
pub struct Databases {
    paths: BTreeSet<Vec<u8>>,
}

impl Databases {
    /// Adds a database.
    pub fn insert(&mut self, path: &[u8]) {
        self.paths.insert(path.to_vec());
    }

    /// Returns whether a database was found at `path`.
    pub fn contains(&self, path: &[u8]) -> bool {
        self.paths.contains(path)
    }

    /// Returns whether a file is a sidecar of a known database. In name order, databases come before their sidecars.
    pub fn own(&self, path: &[u8]) -> bool {
        let mut owners = SIDECARS.iter().filter_map(|end| path.strip_suffix(end.as_bytes()));
        let shared = database_of_super_journal(path);
        owners.any(|owner| self.contains(owner)) || shared.is_some_and(|owner| self.contains(owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_distinguished_from_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let is = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            is_database(&path, &File::open(&path).unwrap())
        };
        assert!(is(b"SQLite format 3\0\x10\0"));
        for other in [&b""[..], b"SQLite format 3", b"SQLite format 4\0", &[0; 4096]] {
            assert!(!is(other), "{other:?}");
        }
        let journal = dir.path().join("state-journal");
        fs::write(&journal, "another program's journal").unwrap();
        assert!(!is(&[0; 4096]));
        fs::write(&journal, JOURNAL_MAGIC).unwrap();
        assert!(is(&[0; 4096]) && is(b"encrypted") && !is(b""));
        fs::remove_file(&journal).unwrap();
        for magic in [LOG_MAGIC_LITTLE_ENDIAN, LOG_MAGIC_BIG_ENDIAN, *b"mine"] {
            fs::write(dir.path().join("state-wal"), magic).unwrap();
            assert_eq!(is(b"encrypted"), magic != *b"mine");
        }
        fs::hard_link(&path, dir.path().join("other")).unwrap();
        assert!(is(b"SQLite format 3\0"));
        assert!(!is_database(dir.path(), &File::open(dir.path()).unwrap()));
    }

    #[test]
    fn journal_that_names_a_super_journal_is_in_a_joint_commit() {
        let dir = tempfile::tempdir().unwrap();
        let is_joint = |trailer: &[u8]| {
            fs::write(dir.path().join("one.db-journal"), [&JOURNAL_MAGIC[..], &[0; 512], trailer].concat()).unwrap();
            is_in_joint_commit(&dir.path().join("one.db"))
        };
        assert!(!is_joint(b""));
        assert!(is_joint(&[&b"/srv/precious"[..], &13_u32.to_be_bytes(), &[0; 4], &JOURNAL_MAGIC].concat()));
    }

    #[test]
    fn sidecars_belong_to_their_database() {
        let mut databases = Databases::default();
        databases.insert(b"a/one.db");
        for own in ["a/one.db-wal", "a/one.db-shm", "a/one.db-journal", "a/one.db-mj0A1B2C9D4"] {
            assert!(databases.own(own.as_bytes()), "{own}");
        }
        for other in ["a/one.db", "a/one.db-wal2", "one.db-wal", "a/one.db-mj01", "a/two.db-wal"] {
            assert!(!databases.own(other.as_bytes()), "{other}");
        }
    }
}
