//! The size and the modification time of a file around the mount's own writes.
//!
//! Each of those writes gives the file new times, which would hide an earlier write of another process. The mount
//! therefore checks that each write finds the file as the previous one has left it.

use crate::stamp::FileStamp;

/// The mount's writes to one file since the last cut.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trace {
    /// The stamps before the first write, and after the last.
    first: FileStamp,
    last: FileStamp,
    /// The number of writes in progress.
    pending: usize,
    /// Whether the file has changed between two writes.
    has_gap: bool,
}

impl Trace {
    pub(super) fn new(first: FileStamp) -> Self {
        Self { first, last: first, pending: 0, has_gap: false }
    }

    pub(super) fn begin_write(&mut self, found: FileStamp) {
        self.has_gap |= self.pending == 0 && found.is_written_since(&self.last);
        self.pending += 1;
    }

    pub(super) fn end_write(&mut self, left: FileStamp) {
        self.pending = self.pending.saturating_sub(1);
        self.last = left;
    }

    /// Returns whether these writes alone lead from the file of one cut to that of the next.
    pub(super) fn explains(&self, before: &FileStamp, after: &FileStamp) -> bool {
        !(self.first.is_written_since(before) || self.has_gap || after.is_written_since(&self.last))
    }
}
