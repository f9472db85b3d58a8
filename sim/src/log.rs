//! An in-memory Raft log. Records are readable immediately and durable a little later, and a crash can lose those
//! that are not durable yet.
//!
//! Like the real one, it is a write-ahead log with a single sequence of records: entries, votes, truncations and
//! purges. A background task batches the pending records, waits as long as a disk would, and calls back. A crash
//! keeps a prefix of the records that were not durable. A torn record counts as lost, because the real log's
//! checksums end the log there.

mod image;
mod reader;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_node::env::Env;
use cairn_node::raft::Types;
use cairn_node::raft::types::{LogEntry, LogId, Vote};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use tokio::sync::Notify;

use crate::files::Loss;
use crate::rng::SplitMix;
use image::{Image, Record};
pub use reader::MemReader;

/// Longest duration of an fsync on a fast, a typical and a slow disk, in microseconds.
const FSYNC_US_MAX: [u64; 3] = [500, 3_000, 40_000];
/// The kernel's error number for a device error.
const EIO: i32 = 5;

/// A machine's log device. Clones share the same device, which survives crashes.
#[derive(Clone, Default)]
pub struct LogStore(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    live: Image,
    durable: Image,
    pending: Vec<Record>,
    waiting: Vec<IOFlushed<Types>>,
    /// Number of flushes until the one that fails.
    failing: Option<u32>,
    /// Whether a flush has failed. All later flushes then fail until a restart.
    failed: bool,
    /// Factor by which flushes are slowed down. 0 is treated as 1.
    slowness: u32,
    /// Number of batches of entries that were appended.
    batches: u64,
}

impl LogStore {
    /// Simulates a power failure, and clears past and planned failures.
    pub fn crash(&self, rng: &SplitMix) -> Loss {
        let mut inner = self.lock();
        let kept = rng.index(inner.pending.len() + 1);
        let pending = std::mem::take(&mut inner.pending);
        let lost = u32::try_from(pending.len() - kept).unwrap_or(u32::MAX);
        pending.into_iter().take(kept).for_each(|record| inner.durable.take(record));
        *inner = Inner {
            live: inner.durable.clone(),
            durable: std::mem::take(&mut inner.durable),
            slowness: inner.slowness,
            ..Inner::default()
        };
        Loss { lost, torn: 0 }
    }

    /// Replaces the device with an empty one. The machine must be off.
    pub fn wipe(&self) {
        let mut inner = self.lock();
        *inner = Inner { slowness: inner.slowness, ..Inner::default() };
    }

    /// Returns another device, on which all records so far are durable.
    pub fn snapshot(&self) -> Self {
        let live = self.lock().live.clone();
        Self(Arc::new(Inner { durable: live.clone(), live, ..Inner::default() }.into()))
    }

    /// Replaces the contents with those of a snapshot. The machine must be off.
    pub fn restore(&self, snapshot: Self) {
        *self.lock() = std::mem::take(&mut snapshot.lock());
    }

    /// Makes the n-th flush from now fail, and every later one until the next crash. Its waiters get an error, and
    /// the node must stop.
    pub fn fail_after(&self, flushes: u32) {
        self.lock().failing = Some(flushes.max(1));
    }

    /// Cancels a planned failure. A log that has already failed stays failed.
    pub fn clear_failures(&self) {
        self.lock().failing = None;
    }

    /// Whether a flush has failed since the last crash.
    pub fn failed(&self) -> bool {
        self.lock().failed
    }

    /// Makes flushes take `factor` times as long as usual. 0 is treated as 1.
    pub fn slow(&self, factor: u32) {
        self.lock().slowness = factor;
    }

    /// Returns the entry at `index`, or `None` if it was purged or never appended.
    pub fn entry(&self, index: u64) -> Option<LogEntry> {
        self.lock().live.entries.get(&index).cloned()
    }

    /// Returns the number of batches in which entries were appended.
    pub fn batches(&self) -> u64 {
        self.lock().batches
    }

    fn write(&self, record: Record) {
        let mut inner = self.lock();
        inner.live.take(record.clone());
        inner.pending.push(record);
    }

    fn flush(&self) {
        let mut inner = self.lock();
        let waiting = std::mem::take(&mut inner.waiting);
        let (records, last) = (inner.pending.len(), inner.live.last());
        if inner.fails() {
            // It is unknown how many of the records were written, but they form a prefix without gaps.
            tracing::trace!(target: "cairn_sim::log", records, ?last, "fsync failed");
            drop(inner);
            let error = || Err(io::Error::from_raw_os_error(EIO));
            waiting.into_iter().for_each(|waiter| waiter.io_completed(error()));
            return;
        }
        tracing::trace!(target: "cairn_sim::log", records, ?last, "fsync");
        std::mem::take(&mut inner.pending).into_iter().for_each(|record| inner.durable.take(record));
        drop(inner);
        waiting.into_iter().for_each(|waiter| waiter.io_completed(Ok(())));
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Counts a flush and returns whether it fails.
    fn fails(&mut self) -> bool {
        if let Some(left) = &mut self.failing {
            *left -= 1;
            if *left == 0 {
                (self.failing, self.failed) = (None, true);
            }
        }
        self.failed
    }
}

/// The log of one running node.
pub struct MemLog {
    store: LogStore,
    wake: Arc<Notify>,
}

impl fmt::Debug for MemLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemLog").finish_non_exhaustive()
    }
}

impl MemLog {
    /// Opens the device. Must be called on the device's machine.
    pub fn open(store: LogStore, env: &Env, rng: SplitMix) -> Self {
        let wake = Arc::new(Notify::new());
        let (device, due, clock) = (store.clone(), wake.clone(), env.clock.clone());
        let slowest = FSYNC_US_MAX.get(rng.index(FSYNC_US_MAX.len())).copied().unwrap_or_default();
        env.spawn(async move {
            loop {
                due.notified().await;
                let slowness = device.lock().slowness.max(1);
                clock.sleep(Duration::from_micros(rng.below(slowest)) * slowness).await;
                device.flush();
            }
        });
        Self { store, wake }
    }

    fn when_durable(&self, waiter: IOFlushed<Types>) {
        self.store.lock().waiting.push(waiter);
        self.wake.notify_one();
    }

    /// Waits until all written records are durable.
    async fn durable(&self) -> io::Result<()> {
        let (sender, durable) = Types::oneshot();
        self.when_durable(IOFlushed::signal(sender));
        durable.await.map_err(|_| io::Error::other("the machine crashed"))?
    }
}

impl RaftLogStorage<Types> for MemLog {
    type LogReader = MemReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let inner = self.store.lock();
        Ok(LogState { last_purged_log_id: inner.live.purged, last_log_id: inner.live.last() })
    }

    async fn get_log_reader(&mut self) -> MemReader {
        MemReader::new(self.store.clone())
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.store.write(Record::Vote(*vote));
        self.durable().await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let last = self.store.lock().live.last();
        if let Some(committed) = committed.filter(|committed| Some(*committed) <= last) {
            self.store.write(Record::Commit(committed));
            self.wake.notify_one();
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.store.lock().live.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.store.lock().batches += 1;
        entries.into_iter().for_each(|entry| self.store.write(Record::Append(Box::new(entry))));
        self.when_durable(callback);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let index = |id: &Option<LogId>| id.as_ref().map(|id| id.index);
        if index(&last) < index(&self.store.lock().live.committed) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "cannot truncate committed entries"));
        }
        self.store.write(Record::Truncate(last));
        self.durable().await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.store.write(Record::Purge(upto));
        self.wake.notify_one();
        Ok(())
    }
}
