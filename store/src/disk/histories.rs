//! The files in which a node remembers its earlier runs for the histories in global storage (R26).

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::layout::{Disk, at};

/// Maximum size of a record, in bytes. A name's restart needs about 80, and so does a part of an upload.
const RECORD_BYTES_MAX: u64 = 128 << 20;

impl Disk {
    /// Returns the record of the writers that a restart has ended, or `None` if there is none.
    pub fn read_restarts(&self) -> io::Result<Option<Vec<u8>>> {
        self.read_record(&self.restarts())
    }

    /// Replaces that record atomically and durably.
    pub fn write_restarts(&self, bytes: &[u8]) -> io::Result<()> {
        self.replace(&self.restarts(), &self.restarts().with_extension("tmp"), |file| file.append(bytes))
    }

    /// Returns the record of the unfinished uploads, or `None` if there is none.
    pub fn read_history_uploads(&self) -> io::Result<Option<Vec<u8>>> {
        self.read_record(&self.history_uploads())
    }

    /// Replaces that record atomically and durably.
    pub fn write_history_uploads(&self, bytes: &[u8]) -> io::Result<()> {
        let path = self.history_uploads();
        self.replace(&path, &path.with_extension("tmp"), |file| file.append(bytes))
    }

    /// Returns whether an outage of global storage is recorded.
    pub fn has_outage_mark(&self) -> io::Result<bool> {
        self.exists(&self.outage_mark())
    }

    /// Durably records an outage of global storage.
    pub fn mark_outage(&self) -> io::Result<()> {
        self.replace(&self.outage_mark(), &self.outage_mark().with_extension("tmp"), |_| Ok(()))
    }

    /// Removes the record of an outage. A crash may bring it back.
    pub fn remove_outage_mark(&self) -> io::Result<()> {
        self.remove(&self.outage_mark()).map(drop)
    }

    /// Returns whether the node has stood by for another machine's lease on a history.
    pub fn has_standby_mark(&self) -> io::Result<bool> {
        self.exists(&self.standby_mark())
    }

    /// Durably records that, unless it is recorded.
    pub fn mark_standby(&self) -> io::Result<()> {
        let path = self.standby_mark();
        if self.exists(&path)? { Ok(()) } else { self.replace(&path, &path.with_extension("tmp"), |_| Ok(())) }
    }

    fn standby_mark(&self) -> PathBuf {
        self.dir().join("history-standby")
    }

    fn read_record(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match self.files.read(path, RECORD_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(at(path)),
        }
    }

    fn history_uploads(&self) -> PathBuf {
        self.dir().join("history-uploads")
    }

    fn restarts(&self) -> PathBuf {
        self.dir().join("history-restarts")
    }

    fn outage_mark(&self) -> PathBuf {
        self.dir().join("history-outage")
    }
}
