//! Checks and repairs of the log's files before and after raft-log opens them.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use codeq::Decode;
use raft_log::RaftLogRecord;
use rustix::fs::{Advice, fadvise};

use super::types::{Wal, invalid};

/// Extension of raft-log's chunk files. Their names sort in log order.
const WAL: &str = "wal";
/// Bytes to read to detect whether a file was ever written: its first record starts with a record kind.
const BEGIN_BYTES: u64 = 8;
/// Smallest unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;

/// The files of a log, oldest first, with their lengths.
pub(super) struct Files(Vec<(PathBuf, u64)>);

impl Files {
    /// Lists the chunk files in `dir`. Fails if a written file follows an empty one, which would make raft-log panic.
    ///
    /// raft-log writes to a file only after the previous one is complete. After a crash, the last files may all be
    /// empty or contain only zeros.
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == WAL) {
                let length = fs::metadata(&path)?.len();
                files.push((path, length));
            }
        }
        files.sort();
        let mut empty: Option<&Path> = None;
        for (path, length) in &files {
            match empty {
                None if *length == 0 => empty = Some(path),
                Some(empty) if written(path)? => {
                    return Err(invalid(format!("{} is empty, but {} is not", empty.display(), path.display())));
                }
                _ => {}
            }
        }
        Ok(Self(files))
    }

    /// Syncs the files and drops them from the page cache, so that later reads return only durable data. The previous
    /// process may have been killed between a write and its fsync, and after a failed fsync the kernel treats
    /// unwritten pages as clean.
    pub(super) fn settle(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|(path, _)| {
            let file = File::open(path)?;
            file.sync_all()?;
            Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
        })
    }

    /// Truncates a record of which only the first sectors reached the disk before a power cut. Returns whether there
    /// was one.
    ///
    /// Such a file has its new length, with zeros in place of the unwritten sectors. raft-log treats that as damage
    /// unless the whole record is zeros. A record ends with its checksum, so one that ends in zeros was never
    /// complete and never acknowledged. Zeros followed by other data still count as damage: a power cut can cause
    /// them too, but they cannot be distinguished from a lost sector.
    pub(super) fn cut_torn(&self) -> io::Result<bool> {
        let Some((path, _)) = self.0.last() else { return Ok(false) };
        let bytes = fs::read(path)?;
        let Some(begin) = first_bad(&bytes) else { return Ok(false) };
        let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        // Zeros in the last written sector may be part of the record.
        let end = written.next_multiple_of(SECTOR);
        let Some(mut begun) = bytes.get(begin..end).filter(|_| end < bytes.len()) else { return Ok(false) };
        if !RaftLogRecord::<Wal>::decode(&mut begun).is_err_and(|e| e.kind() == io::ErrorKind::UnexpectedEof) {
            return Ok(false);
        }
        let file = File::options().write(true).open(path)?;
        file.set_len(begin as u64)?;
        file.sync_all()?;
        Ok(true)
    }

    /// Logs each file that was truncated while the log was opened.
    pub(super) fn log_truncations(&self) {
        for (path, length) in &self.0 {
            let left = fs::metadata(path).map_or(0, |found| found.len());
            let cut = length.saturating_sub(left);
            if cut > 0 {
                let file = path.display();
                tracing::warn!(%file, cut, "truncated a write that never finished at the end of the log");
            }
        }
    }
}

/// Returns the offset of the first unreadable record.
fn first_bad(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let begin = bytes.len() - rest.len();
        if RaftLogRecord::<Wal>::decode(&mut rest).is_err() {
            return Some(begin);
        }
    }
    None
}

fn written(path: &Path) -> io::Result<bool> {
    let mut begin = Vec::new();
    File::open(path)?.take(BEGIN_BYTES).read_to_end(&mut begin)?;
    Ok(begin.iter().any(|byte| *byte != 0))
}
