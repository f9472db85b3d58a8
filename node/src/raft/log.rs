//! The on-disk Raft log and vote. The simulation substitutes its own log.
//!
//! The `raft-log` crate keeps a write-ahead log in chunks. This module adds the safeguards around it:
//! - `types`: log ids and votes as tagged, fixed-size records;
//! - `payload`: entries, with a checksum over their length;
//! - `callback`: notifies a waiter that its write is durable, or that it has failed;
//! - `reader`: bounded reads that detect a missing entry;
//! - `inspect`: reads the whole log of a stopped node;
//! - `rotation`: crash points at chunk rotation;
//! - `ballast`: reserved space that is released to open the log on a full disk;
//! - `files`: syncs the previous process's writes before they are read, and truncates and logs a torn tail.
//!
//! An append goes into raft-log's buffer and is readable immediately. raft-log's thread then writes and syncs the
//! batch and calls back. Any error is a local fault: the node stops and recovers at its next start.
//!
//! A record counts as torn only if the file ends within it or its last sectors are zeros. Opening the log drops a
//! torn record. Any other damage makes opening fail and is never truncated.

#![allow(clippy::disallowed_methods, reason = "the real log: the simulation has its own")]

mod ballast;
mod callback;
mod files;
mod inspect;
mod payload;
mod reader;
mod rotation;
#[cfg(test)]
mod tests;
mod types;

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cairn_store::crash_point;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Config, RaftLog};

pub use self::inspect::LogExtent;
pub use self::reader::WalReader;

use self::callback::Done;
use self::files::Files;
use self::payload::Payload;
use self::rotation::Rotation;
use self::types::{StoredId, StoredVote, Wal, invalid};
use super::types::{LogEntry, LogId, Types, Vote};

/// Memory, disk and timing parameters of the log.
#[derive(Clone, Copy, Debug)]
pub struct LogTuning {
    /// Size at which a chunk file is closed, in bytes. The open chunk is also held in memory.
    pub chunk_bytes: usize,
    /// Size of the cache for entries of closed chunks, in bytes.
    pub cache_bytes: usize,
    /// Size of the buffer for reading chunks when the log is opened, in bytes.
    pub read_buffer_bytes: usize,
    /// Time that a sync waits for further writes. Zero disables group commit.
    pub flush_wait: Duration,
    /// Space reserved for opening the log on a full disk, in bytes. 0 disables it.
    pub ballast_bytes: u64,
}

impl Default for LogTuning {
    fn default() -> Self {
        Self {
            chunk_bytes: 16 << 20,
            cache_bytes: 32 << 20,
            read_buffer_bytes: 2 << 20,
            flush_wait: Duration::from_micros(15),
            ballast_bytes: 16 << 20,
        }
    }
}

/// The log and the vote of one node. The directory stays locked until this and every [`WalReader`] are dropped.
pub struct WalLog {
    shared: SharedLog,
}

impl fmt::Debug for WalLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalLog").finish_non_exhaustive()
    }
}

impl WalLog {
    /// Opens the log in `dir`, creating the directory if necessary. Blocks while the whole log is read.
    ///
    /// Fails with `InvalidData` if a record is damaged or has an unknown version, and with `WouldBlock` if another
    /// process has the log open.
    pub fn open(dir: &Path, tuning: LogTuning) -> io::Result<Self> {
        let at = |e: io::Error| io::Error::new(e.kind(), format!("the raft log in {}: {e}", dir.display()));
        make_durable_dir(dir).map_err(at)?;
        // Opening may need the space.
        ballast::release_unless_locked(dir).map_err(at)?;
        let files = Files::of(dir).map_err(at)?;
        files.settle().map_err(at)?;
        let config = Arc::new(config(dir, tuning)?);
        let open = || guarded(|| RaftLog::open(config.clone()));
        // List the files again: raft-log may have removed empty files after the torn one.
        let cut_torn = || guarded(|| Files::of(dir)?.cut_torn());
        let log = match open() {
            Err(e) if e.kind() == io::ErrorKind::InvalidData && cut_torn().map_err(at)? => open(),
            opened => opened,
        };
        let log = log.map_err(at)?;
        files.log_truncations();
        ballast::keep(dir, tuning.ballast_bytes);
        sync_dir(dir).map_err(at)?;
        Ok(Self { shared: SharedLog(Arc::new(Mutex::new(log))) })
    }
}

/// Reports two more failures as `InvalidData`: a panic of raft-log on damaged files, and a truncated file that is not
/// the last one.
fn guarded<T>(open: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let opened = catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| Err(invalid("raft-log panicked")));
    opened.map_err(|e| match e.kind() {
        io::ErrorKind::UnexpectedEof => invalid(e.to_string()),
        _ => e,
    })
}

fn config(dir: &Path, tuning: LogTuning) -> io::Result<Config> {
    let name = dir.to_str().ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("the path {} is not UTF-8", dir.display()))
    })?;
    let mut config = Config::new(name);
    config.wal.chunk_max_size = Some(tuning.chunk_bytes);
    config.wal.read_buffer_size = Some(tuning.read_buffer_bytes);
    config.wal.flush_batch_wait = Some(tuning.flush_wait);
    // This drops only a record that the file ends within, or trailing zeros. Such a write was never acknowledged.
    config.wal.truncate_incomplete_record = Some(true);
    config.log_cache_capacity = Some(tuning.cache_bytes);
    Ok(config)
}

fn make_durable_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    sync_dir(dir)?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => Ok(()),
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The handle that the log shares with its readers.
#[derive(Clone)]
struct SharedLog(Arc<Mutex<RaftLog<Wal>>>);

impl SharedLog {
    fn lock(&self) -> io::Result<MutexGuard<'_, RaftLog<Wal>>> {
        // After a panic in raft-log its state is unknown, so the node must restart.
        self.0.lock().map_err(|_| io::Error::other("raft log: a thread panicked while holding the lock"))
    }

    /// Applies a change to the log and waits until it is durable.
    async fn durably<T>(
        &self,
        what: &str,
        change: impl FnOnce(&mut RaftLog<Wal>) -> io::Result<T>,
    ) -> io::Result<()> {
        let (tx, durable) = Types::oneshot();
        {
            let mut log = self.lock()?;
            change(&mut log).map_err(failed(what))?;
            log.flush(true, Some(Done::new(IOFlushed::signal(tx)))).map_err(failed(what))?;
        }
        let written = durable.await.unwrap_or_else(|_| Err(io::Error::other("the write was never confirmed")));
        written.map_err(failed(what))
    }
}

/// Returns a function that adds the failed operation to an error.
fn failed(what: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |e| io::Error::new(e.kind(), format!("raft log: cannot {what}: {e}"))
}

impl RaftLogStorage<Types> for WalLog {
    type LogReader = WalReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let log = self.shared.lock()?;
        let state = log.log_state();
        Ok(LogState {
            last_purged_log_id: state.purged().copied().map(LogId::from),
            last_log_id: state.last().copied().map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> WalReader {
        WalReader::new(self.shared.clone())
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        crash_point!("vote.save");
        self.shared.durably("save the vote", |log| log.save_vote(StoredVote::from(vote))).await?;
        crash_point!("vote.durable");
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut log = self.shared.lock()?;
        let state = log.log_state();
        let Some(committed) = committed.as_ref().map(StoredId::from) else { return Ok(()) };
        // raft-log refuses to lower the commit id or to commit entries that it lacks. Neither is an error for Raft.
        if Some(&committed) <= state.committed() || Some(&committed) > state.last() {
            return Ok(());
        }
        log.commit(committed).map_err(failed("save the committed id"))?;
        // No sync: the commit id only saves work at the next start. It survives a kill, but a power cut may lose it.
        log.flush(false, None).map_err(failed("write the committed id"))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.lock()?.log_state().committed().copied().map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let done = Done::new(callback);
        let records = entries
            .into_iter()
            .map(|entry| Ok((StoredId::from(&entry.log_id), Payload::encode_entry(&entry.payload)?)))
            .collect::<io::Result<Vec<_>>>()
            .map_err(failed("encode an entry"))?;
        let mut log = self.shared.lock()?;
        crash_point!("log.append");
        let rotation = Rotation::watch(&log);
        log.append(records).map_err(failed("append"))?;
        rotation.pass(&log);
        crash_point!("log.buffered");
        log.flush(true, Some(done)).map_err(failed("flush the appended entries"))?;
        crash_point!("log.queued");
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(StoredId::from);
        if last.as_ref() >= self.shared.lock()?.log_state().last() {
            return Ok(());
        }
        let first_gone = last.map_or(0, |id| id.index.saturating_add(1));
        // A snapshot may replace the truncated entries, so they must not reappear after a power cut.
        self.shared.durably("truncate", |log| log.truncate(first_gone)).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let mut log = self.shared.lock()?;
        crash_point!("log.purge");
        log.purge(StoredId::from(&upto)).map_err(failed("purge"))?;
        // raft-log removes chunks only after a sync.
        log.flush(true, None).map_err(failed("flush the purge"))?;
        crash_point!("log.purged");
        Ok(())
    }
}
