//! Marker files in the data directory. Each records a fact about the incarnation that it names.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::layout::Disk;
use crate::id::Incarnation;

/// Name of the marker that is written when the Raft log is started.
pub(super) const LOG_MARK: &str = "log-begun";
/// Name of the marker that is written when the node is removed from its cluster.
pub(super) const REMOVED_MARK: &str = "removed";

impl Disk {
    /// Returns whether this incarnation has started a Raft log here. A damaged marker counts as yes.
    pub fn log_was_begun(&self, incarnation: Incarnation) -> io::Result<bool> {
        match self.read_text(&self.log_mark()) {
            // Only the marker of another incarnation is ignored. A wiped data directory may still have one.
            Ok(text) => Ok(!text.trim().parse::<Incarnation>().is_ok_and(|marked| marked != incarnation)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) if error.kind() == ErrorKind::InvalidData => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Durably records that this incarnation has started a Raft log here.
    pub fn mark_log_begun(&self, incarnation: Incarnation) -> io::Result<()> {
        self.mark(&self.log_mark(), incarnation)
    }

    /// Returns whether this incarnation has recorded its removal from the cluster. A damaged marker, or that of
    /// another incarnation, is ignored.
    pub fn was_removed(&self, incarnation: Incarnation) -> io::Result<bool> {
        match self.read_text(&self.removed_mark()) {
            Ok(text) => Ok(text.trim().parse::<Incarnation>().is_ok_and(|marked| marked == incarnation)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Durably records that this incarnation was removed, so that it never starts again.
    pub fn mark_removed(&self, incarnation: Incarnation) -> io::Result<()> {
        self.mark(&self.removed_mark(), incarnation)
    }

    /// Returns the path of the marker for a started Raft log.
    pub fn log_mark(&self) -> PathBuf {
        self.dir().join(LOG_MARK)
    }

    /// Returns the path of the marker for a removed node.
    pub fn removed_mark(&self) -> PathBuf {
        self.dir().join(REMOVED_MARK)
    }

    fn mark(&self, path: &Path, incarnation: Incarnation) -> io::Result<()> {
        self.replace(path, &path.with_extension("tmp"), |file| file.append(format!("{incarnation}\n").as_bytes()))
    }
}
