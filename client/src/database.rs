//! Recognises SQLite databases and their sidecar files. A sidecar belongs to one specific database, and corrupts any
//! other database that it is applied to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use cairn_store::disk::open_regular;

/// Magic bytes of a database, and of its rollback journal once the database file is being modified.
const MAGIC: [u8; 16] = *b"SQLite format 3\0";
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
/// File name suffixes of a database's sidecars: the rollback journal, the write-ahead log and the log's index.
pub(crate) const SIDECARS: [&str; 3] = ["-journal", "-wal", INDEX];
/// Suffix of the index of a write-ahead log, which SQLite can always rebuild.
pub(crate) const INDEX: &str = "-shm";
/// Suffix of a super-journal, which several databases share during a commit. Nine more characters follow it.
const SUPER_JOURNAL: &[u8] = b"-mj";
const SUPER_JOURNAL_CHARS: usize = 9;

/// Returns whether a file is an SQLite database, or one that is being created.
///
/// Returns false for a file with several hard links, because SQLite cannot find a journal that was created under
/// another name. Always returns false without the `sqlite` feature, because no snapshot can be taken.
pub fn is_database(path: &Path, file: &File) -> bool {
    if !cfg!(feature = "sqlite") || !file.metadata().is_ok_and(|there| there.is_file() && there.nlink() == 1) {
        return false;
    }
    // The first transaction may write the first page last.
    begins_with(file, MAGIC) || begins_with(file, [0; MAGIC.len()]) && has_journal(path)
}

/// Returns whether `path` is a database, even if it cannot be snapshotted. Returns false for symbolic links and
/// unreadable files.
pub(crate) fn is_database_at(path: &Path) -> bool {
    open_regular(path).is_ok_and(|file| has_header(&file))
}

/// Returns whether an open file begins like a database.
pub(crate) fn has_header(file: &File) -> bool {
    begins_with(file, MAGIC)
}

/// Returns whether the rollback journal exists and was written by SQLite. SQLite would delete any other file of that
/// name.
fn has_journal(path: &Path) -> bool {
    let [journal, ..] = sidecars(path);
    open_regular(&journal).is_ok_and(|file| begins_with(&file, JOURNAL_MAGIC))
}

/// Returns whether the database is in a commit that spans several databases: its journal ends in the path of a
/// super-journal. To recover from that state, SQLite opens the files that the super-journal lists and then deletes it,
/// wherever they are. Only the application may do that, because the journal can come from any key that saves.
pub fn is_in_joint_commit(database: &Path) -> bool {
    let [journal, ..] = sidecars(database);
    let Ok(journal) = open_regular(&journal) else { return false };
    // The magic bytes follow the path, its length and its checksum.
    let mut end = [0; JOURNAL_MAGIC.len()];
    let at = journal.metadata().ok().and_then(|there| there.len().checked_sub(end.len() as u64));
    at.is_some_and(|at| at > 0 && journal.read_exact_at(&mut end, at).is_ok()) && end == JOURNAL_MAGIC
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

/// Returns `path` with `end` appended to its file name.
pub(crate) fn with_end(path: &Path, end: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(end);
    path.with_file_name(name)
}

/// The databases found in a directory tree, by relative path.
#[derive(Debug, Default)]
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
        let shared = path.len().checked_sub(SUPER_JOURNAL_CHARS).and_then(|end| path.get(..end));
        let shared = shared.and_then(|start| start.strip_suffix(SUPER_JOURNAL));
        owners.any(|owner| self.contains(owner)) || shared.is_some_and(|owner| self.contains(owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(feature = "sqlite")]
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
        assert!(is(&[0; 4096]) && !is(b"") && !is(b"a text of the same program"));
        assert!(is(b"SQLite format 3\0"));
        fs::hard_link(&path, dir.path().join("other")).unwrap();
        assert!(!is(b"SQLite format 3\0"));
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
