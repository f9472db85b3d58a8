//! The file of a [`LogClosure`].

use std::io;
use std::path::PathBuf;

use crate::commit_log::LogClosure;
use crate::disk::layout::at;
use crate::disk::{Disk, is_unreadable};
use crate::id::CommitLogId;
use crate::record;

const KIND: record::Kind = record::Kind { tag: *b"CEND", version: 1 };
/// Extension of the file.
const CLOSED: &str = "closed";
/// Maximum size of the file, in bytes.
const BYTES_MAX: u64 = 4096;

impl Disk {
    /// Writes a closure durably. It replaces an earlier one of the same log.
    pub fn write_log_closure(&self, closure: &LogClosure) -> io::Result<()> {
        let bytes = record::encode(KIND, closure).map_err(io::Error::other)?;
        let path = self.log_closure(closure.log);
        self.replace(&path, &path.with_extension("closing"), |file| file.append(&bytes))
    }

    /// Deletes the closure of a log, if there is one.
    pub fn remove_log_closure(&self, log: CommitLogId) -> io::Result<()> {
        self.remove(&self.log_closure(log)).map(drop)
    }

    /// Returns the intact closures.
    pub fn find_log_closures(&self) -> io::Result<Vec<LogClosure>> {
        let folder = self.segments();
        let mut found = Vec::new();
        for name in self.files.list(&folder).map_err(at(&folder))? {
            let path = folder.join(name.map_err(at(&folder))?);
            if path.extension().is_none_or(|extension| extension != CLOSED) {
                continue;
            }
            match self.files.read(&path, BYTES_MAX) {
                Ok(bytes) => {
                    found.extend(record::decode::<LogClosure>(KIND, &bytes).ok().map(|(closure, _)| closure))
                }
                Err(error) if is_unreadable(&error) => {}
                Err(error) => return Err(at(&path)(error)),
            }
        }
        Ok(found)
    }

    fn log_closure(&self, log: CommitLogId) -> PathBuf {
        self.segments().join(format!("{log}.{CLOSED}"))
    }
}
