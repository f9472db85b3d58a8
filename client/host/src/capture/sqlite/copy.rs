//! Copies a database and then its sidecars, and checks that the copies fit together.
//!
//! An application with dot-file locks, or with none, writes while the files are read. The copies fit in two cases:
//!
//! - The log had the same header from before the first read until after the last. It then holds every page that a
//!   checkpoint wrote meanwhile.
//! - The database file did not change, and each sidecar kept its header while it was copied.
//!
//! SQLite gives a sidecar a new random header before it overwrites the content.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use cairn_client_files::sqlite::{JOURNAL_MAGIC, LOG_MAGIC_BIG_ENDIAN, LOG_MAGIC_LITTLE_ENDIAN, sidecars};
use cairn_client_protocol::fault::Cause;
use cairn_store::disk::open_regular;

use super::locks;

/// Number of leading bytes that cover the header of a journal or log.
const HEADER_BYTES: usize = 32;
/// Minimum age at which a file's timestamps reveal the next write. Some file systems count whole seconds.
const SETTLED: Duration = Duration::from_secs(2);
/// Size of each of the two buffers for comparing files, in bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// Byte offset of the format versions in a database header, and their values in write-ahead-log mode.
const VERSIONS_OFFSET: u64 = 18;
const WITH_LOG: [u8; 2] = [2, 2];

/// Copies of the sidecars that hold part of a database's content. They have no names.
pub(super) struct Copies {
    pub(super) journal: Option<File>,
    pub(super) log: Option<File>,
}

/// Copies `database`, which is open at `path`, over `target`, and its sidecars into `spool`.
/// Returns `None` if the copies may not fit together.
pub(super) fn copy(path: &Path, database: &File, target: &File, spool: &Path) -> io::Result<Option<Copies>> {
    let [journal_path, log_path, _index] = sidecars(path);
    let open_log = || Sidecar::open(&log_path, &[&LOG_MAGIC_LITTLE_ENDIAN, &LOG_MAGIC_BIG_ENDIAN]);
    let first_header = open_log()?.map(|log| log.header);
    let before = database.metadata()?;
    let is_settled = is_settled(&before);
    if before.nlink() > 1 && is_open_with_log(database) && !log_path.try_exists()? {
        let why = "its write-ahead log is beside another hard link; name the path that the application opens";
        return Err(io::Error::other(why));
    }
    overwrite(target, database, before.len())?;

    let journal = Sidecar::open(&journal_path, &[&JOURNAL_MAGIC])?.filter(|_| !locks::is_reserved(database));
    let log = open_log()?;
    let copy = |sidecar: &Option<Sidecar>| sidecar.as_ref().map(|sidecar| sidecar.copy(spool)).transpose();
    let copies = Copies { journal: copy(&journal)?, log: copy(&log)? };
    for sidecar in journal.iter().chain(&log) {
        if read_header(&sidecar.file)? != Some(sidecar.header) {
            return Ok(None);
        }
    }

    let is_covered_by_log = journal.is_none() && log.is_some_and(|log| Some(log.header) == first_header);
    let fits = is_covered_by_log
        || ((is_settled || is_equal(database, target, before.len())?)
            && stamp(&database.metadata()?) == stamp(&before));
    // The sidecars are those of another database if the file was replaced.
    let now = fs::symlink_metadata(path)?;
    Ok((fits && (now.dev(), now.ino()) == (before.dev(), before.ino())).then_some(copies))
}

/// A journal or log, and the header that it had when it was opened.
struct Sidecar {
    file: File,
    header: [u8; HEADER_BYTES],
}

impl Sidecar {
    /// Returns `None` if the file is missing or begins with none of the `magics`.
    fn open(path: &Path, magics: &[&[u8]]) -> io::Result<Option<Self>> {
        let file = match open_regular(path) {
            Ok(file) => file,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidFilename) => {
                return Ok(None);
            }
            Err(error) => return Err(io::Error::other(format!("cannot read {}: {}", path.display(), Cause(&error)))),
        };
        let header = read_header(&file)?.filter(|header| magics.iter().any(|magic| header.starts_with(magic)));
        Ok(header.map(|header| Self { file, header }))
    }

    /// Copies the bytes that the file has now, and none that are appended meanwhile.
    fn copy(&self, spool: &Path) -> io::Result<File> {
        let copy = tempfile::tempfile_in(spool)?;
        overwrite(&copy, &self.file, self.file.metadata()?.len())?;
        Ok(copy)
    }
}

/// Replaces the content of `target` with at most `length` bytes from the start of `source`.
fn overwrite(mut target: &File, mut source: &File, length: u64) -> io::Result<()> {
    target.set_len(0)?;
    target.rewind()?;
    source.rewind()?;
    io::copy(&mut source.take(length), &mut target).map(drop)
}

fn read_header(file: &File) -> io::Result<Option<[u8; HEADER_BYTES]>> {
    let mut header = [0; HEADER_BYTES];
    Ok(read(file, &mut header, 0)?.then_some(header))
}

/// Fills `buffer` from `offset`. Returns false if the file ends before the buffer is full.
fn read(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(buffer, offset) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

/// Returns whether another process has the database open in write-ahead-log mode.
fn is_open_with_log(database: &File) -> bool {
    let mut versions = [0; WITH_LOG.len()];
    database.read_exact_at(&mut versions, VERSIONS_OFFSET).is_ok()
        && versions == WITH_LOG
        && locks::is_shared(database)
}

/// Returns the size and the change time. Two writes in one tick of the file system's clock have the same time.
fn stamp(there: &Metadata) -> (u64, i64, i64) {
    (there.len(), there.ctime(), there.ctime_nsec())
}

fn is_settled(there: &Metadata) -> bool {
    let changed = Duration::new(there.ctime().try_into().unwrap_or(0), there.ctime_nsec().try_into().unwrap_or(0));
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).is_ok_and(|now| changed.saturating_add(SETTLED) < now)
}

/// Returns whether both files have the same first `length` bytes.
fn is_equal(original: &File, copy: &File, length: u64) -> io::Result<bool> {
    let mut ours = vec![0; BUFFER_BYTES];
    let mut theirs = vec![0; BUFFER_BYTES];
    for offset in (0..length).step_by(BUFFER_BYTES) {
        let left = usize::try_from(length - offset).unwrap_or(usize::MAX);
        ours.truncate(left);
        theirs.truncate(left);
        if !read(original, &mut theirs, offset)? || !read(copy, &mut ours, offset)? || ours != theirs {
            return Ok(false);
        }
    }
    Ok(true)
}
