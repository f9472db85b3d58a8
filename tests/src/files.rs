//! Realistic input files, and helpers to inspect them.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Block size of the data plane and of digests, in bytes.
pub const BLOCK: u64 = 1 << 20;

/// Creates a file of `size` pseudo-random bytes, determined by `seed`.
pub fn random(dir: &Path, name: &str, size: u64, seed: u64) -> PathBuf {
    let path = dir.join(name);
    let mut reader = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
    let mut file = fs::File::create(&path).expect("the file can be created");
    let mut left = size;
    let mut buffer = vec![0; 1 << 16];
    while left > 0 {
        let count = left.min(buffer.len() as u64) as usize;
        reader.fill(&mut buffer[..count]);
        std::io::Write::write_all(&mut file, &buffer[..count]).expect("the file can be written");
        left -= count as u64;
    }
    path
}

/// Creates an SQLite database with `rows` rows, using SQLite itself.
pub fn sqlite(dir: &Path, name: &str, rows: u32) -> PathBuf {
    let path = dir.join(name);
    let mut db = rusqlite::Connection::open(&path).expect("SQLite opens");
    db.execute_batch("CREATE TABLE account (id INTEGER PRIMARY KEY, owner TEXT NOT NULL, balance INTEGER NOT NULL)")
        .expect("the table can be created");
    let insert = db.transaction().expect("a transaction begins");
    for id in 0..rows {
        insert
            .execute("INSERT INTO account VALUES (?1, ?2, ?3)", (id, format!("owner {id}"), id * 17 % 1000))
            .expect("a row can be inserted");
    }
    insert.commit().expect("the rows commit");
    path
}

/// Creates an SQLite database as a killed process would leave it: the last row exists only in the `-wal` file.
pub fn unfinished_sqlite(path: &Path, rows: u32) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let open = sqlite(work.path(), "open", rows - 1);
    let db = rusqlite::Connection::open(&open).expect("SQLite opens");
    db.execute_batch("PRAGMA journal_mode = wal; PRAGMA wal_autocheckpoint = 0").expect("the mode can be set");
    db.execute("INSERT INTO account VALUES (?1, 'last', 0)", [rows]).expect("a row can be inserted");
    for end in ["", "-wal", "-shm"] {
        let [from, to] = [&open, path].map(|path| format!("{}{end}", path.display()));
        fs::copy(from, to).expect("the file can be copied");
    }
}

/// Returns the result of SQLite's integrity check and the number of rows.
pub fn sqlite_check(path: &Path) -> (String, u32) {
    let db = rusqlite::Connection::open_with_flags(path, rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY)
        .expect("SQLite opens");
    let check = db.query_row("PRAGMA integrity_check", [], |row| row.get(0)).expect("the check runs");
    let rows = db.query_row("SELECT count(*) FROM account", [], |row| row.get(0)).expect("the rows can be counted");
    (check, rows)
}

/// Returns the BLAKE3 digest of a file in hex, as `b3sum` prints it.
#[track_caller]
pub fn digest(path: &Path) -> String {
    digest_of(path).unwrap_or_else(|e| panic!("{} cannot be read: {e}", path.display()))
}

/// Like [`digest`], but returns an error if the file cannot be read.
pub fn digest_of(path: &Path) -> std::io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(fs::File::open(path)?)?;
    Ok(hasher.finalize().to_hex().to_string())
}

/// Returns the sorted names of the entries in a directory.
#[track_caller]
pub fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("the directory can be read");
    let name =
        |entry: std::io::Result<fs::DirEntry>| entry.expect("an entry").file_name().to_string_lossy().into_owned();
    let mut names: Vec<String> = entries.map(name).collect();
    names.sort();
    names
}

/// Asserts that two files have the same bytes.
#[track_caller]
pub fn same(a: &Path, b: &Path) {
    assert_eq!(digest(a), digest(b), "{} and {} differ", a.display(), b.display());
}

/// Flips one bit in the byte at offset `at`, after making the file writable.
pub fn flip(path: &Path, at: u64) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    file.sync_all().unwrap();
}
