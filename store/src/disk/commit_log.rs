//! A keeper's files of a [commit log](crate::commit_log).
//!
//! ```text
//! <log>.<n>.commits   header, patch file, padding │ header, patch file, padding │ zeros or older records
//! <log>.closed        the note that the log was ended without a running keeper
//! ```
//!
//! Each file is a *part*. It is filled with zeros once, and overwritten whenever the base contains all its records. An
//! append thus changes no metadata of the file system. Records are padded to pages, so no write touches a confirmed one.
//! Record 0 has no patch, and distinguishes an empty log from a missing one.
//!
//! - `format`: one record; `writer`: appends records; `reader`: finds the logs at a start, and reads them for a fold;
//! - `closure`: the notes.

mod closure;
mod format;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::path::PathBuf;

use super::Disk;
use crate::id::CommitLogId;

pub use format::{LOG_RECORD_KIND, LogHeader, log_records};
pub use reader::{FoundLog, LogDamage};
pub use writer::LogWriter;

/// Extension of a part.
const PART: &str = "commits";
/// Maximum number of parts of one log.
const PARTS_MAX: usize = 1024;

/// The files of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFiles {
    /// The log.
    pub log: CommitLogId,
    /// The number of its parts.
    pub parts: usize,
}

impl Disk {
    /// Returns the path of a part of a log.
    pub fn log_part(&self, log: CommitLogId, number: usize) -> PathBuf {
        self.segments().join(format!("{log}.{number}.{PART}"))
    }

    /// Returns whether the first part of a log exists.
    pub fn has_log(&self, log: CommitLogId) -> io::Result<bool> {
        self.exists(&self.log_part(log, 0))
    }

    /// Returns a shell pattern for all files of a log.
    pub fn log_pattern(&self, log: CommitLogId) -> PathBuf {
        self.segments().join(format!("{log}.*"))
    }

    /// Deletes a log. Its first part goes first, so that an interrupted deletion never leaves a shorter log.
    pub fn remove_log(&self, LogFiles { log, parts }: LogFiles) -> io::Result<()> {
        self.remove(&self.log_part(log, 0))?;
        self.sync_folder(&self.segments())?;
        // A failed append may have begun another part.
        (1..=parts).try_for_each(|number| self.remove(&self.log_part(log, number)).map(drop))
    }
}
