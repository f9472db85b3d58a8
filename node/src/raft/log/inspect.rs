//! Sequential read of the whole log, for checking a stopped node.

use std::io;

use super::reader::READ_BYTES_MAX;
use super::{WalLog, WalReader};
use crate::raft::types::{LogEntry, LogId, Vote};

/// The vote and the key positions of a log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogExtent {
    /// The vote.
    pub vote: Option<Vote>,
    /// The last entry that was purged behind a snapshot.
    pub purged: Option<LogId>,
    /// The newest entry that is known to be committed.
    pub committed: Option<LogId>,
    /// The last entry.
    pub last: Option<LogId>,
}

impl WalLog {
    /// Returns the log's vote and positions.
    pub fn span(&self) -> io::Result<LogExtent> {
        let log = self.shared.lock()?;
        let state = log.log_state();
        let id = |id: Option<&super::StoredId>| id.copied().map(LogId::from);
        Ok(LogExtent {
            vote: state.vote().copied().map(Vote::from),
            purged: id(state.purged()),
            committed: id(state.committed()),
            last: id(state.last()),
        })
    }

    /// Calls `show` for every entry, in order and in bounded memory.
    pub fn read_through(&self, show: &mut dyn FnMut(LogEntry)) -> io::Result<()> {
        let reader = WalReader::new(self.shared.clone());
        let mut from = 0;
        loop {
            let entries = reader.read(from, u64::MAX, READ_BYTES_MAX)?;
            let Some(last) = entries.last() else { return Ok(()) };
            from = last.log_id.index.saturating_add(1);
            entries.into_iter().for_each(&mut *show);
        }
    }
}
