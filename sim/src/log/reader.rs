//! Reads the log concurrently with its writer.

use std::fmt;
use std::io;
use std::ops::RangeBounds;

use cairn_node::raft::Types;
use cairn_node::raft::types::{LogEntry, Vote};
use futures::stream::{self, Stream};
use openraft::{OptionalSend, RaftLogReader};

use super::LogStore;

/// Most entries in one bounded read. Small, so that the simulation reaches the limit.
const READ_MAX: usize = 64;

/// A reader of the in-memory log.
#[derive(Clone)]
pub struct MemReader(LogStore);

impl fmt::Debug for MemReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemReader").finish_non_exhaustive()
    }
}

impl MemReader {
    pub(super) fn new(store: LogStore) -> Self {
        Self(store)
    }

    fn read(&self, range: impl RangeBounds<u64>, limit: usize) -> Vec<LogEntry> {
        let inner = self.0.lock();
        let entries = inner.live.entries.iter();
        entries.filter(|(index, _)| range.contains(index)).take(limit).map(|(_, entry)| entry.clone()).collect()
    }
}

impl RaftLogReader<Types> for MemReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<LogEntry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend,
    {
        Ok(self.read(range, usize::MAX))
    }

    /// Returns no entries if `start` has been purged, like the real log.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        let entries = self.read(start..end, READ_MAX);
        Ok(if entries.first().is_some_and(|first| first.log_id.index == start) { entries } else { Vec::new() })
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend,
    {
        stream::iter(self.read(range, usize::MAX).into_iter().map(Ok))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.lock().live.vote)
    }
}
