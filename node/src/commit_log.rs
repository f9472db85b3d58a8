//! Commit logs, which make an fsync durable with one round trip and one write on each keeper (R25).
//!
//! ```text
//! agent ──record──► writer ─┬─► its files
//!                           └─► each other keeper ─► its files
//! each second:   the writer's records ─► one patch ─► a version        `service::save::fold`
//! any trouble:   seal a keeper ─► its records ─► the last version
//! ```
//!
//! Every keeper confirms every record, so any one of them can close the log. A log never changes its keepers and never
//! resumes. A seal is therefore only a flag in memory, which a restart also sets.
//!
//! On each keeper, [one thread](Env::alone) receives a record, writes it and replies.
//!
//! - [`writer`]: opens a log for an agent, and passes its records on; [`keeper`]: the other end of those connections;
//! - `appending`: writes a record here; `kept`: this node's knowledge of one log;
//! - `settle`: has the keepers fold or close a log, for a request on any node;
//! - `closures`: the notes about logs that have ended without a running keeper; `proof`: the evidence for a takeover;
//! - [`offline`]: reads a log on a stopped node.
//!
//! `background::local::commit_logs` runs the folds, and deletes the files.

mod appending;
mod closures;
pub mod keeper;
mod kept;
pub mod offline;
mod proof;
mod settle;
pub mod writer;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire;
use cairn_client_protocol::wire::WireError;
use cairn_client_protocol::wire::commit_log::LogReply;
use cairn_store::commit_log::LogClosure;
use cairn_store::disk::FoundLog;
use cairn_store::id::{ClusterId, CommitLogId, SegmentId};
use cairn_store::plan::commit_log::Seal;
use cairn_store::segment::Version;
use tokio::io::BufReader;
use tokio::sync::{Semaphore, watch};

use crate::cluster::Cluster;
use crate::env::{Disk, Env, Stream};
use crate::storage::Storage;
use crate::support::limits::Limits;

pub use closures::{ClosureReport, Surplus};
pub use kept::{KeptLog, LogState};
pub use proof::Comparison;

/// Maximum number of logs on one node.
const LOGS_MAX: usize = 1024;
/// Maximum number of deleted logs whose seals are remembered.
const DELETED_MAX: usize = 4096;
/// Maximum number of concurrent folds. Each has its records in memory.
const FOLDS_MAX: usize = 8;
/// Maximum size of the agents' records that are in memory, in bytes.
const RECEIVING_BYTES_MAX: usize = 512 << 20;
/// Time for which a request to close waits for a failure.
const CLOSE_POLL: Duration = Duration::from_millis(500);

/// The logs that this node keeps.
pub struct Logs {
    env: Env,
    limits: Limits,
    cluster: Arc<Cluster>,
    storage: Arc<Storage>,
    kept: Mutex<BTreeMap<CommitLogId, Arc<KeptLog>>>,
    /// The seal of each segment's last deleted log. It proves a later takeover.
    deleted: Mutex<BTreeMap<SegmentId, (CommitLogId, Seal)>>,
    closures: Mutex<BTreeMap<CommitLogId, LogClosure>>,
    /// The last claim of each application that this node owns.
    claims: Mutex<BTreeMap<SegmentId, proof::Claim>>,
    /// The logs that have no background task yet.
    untended: watch::Sender<Vec<Arc<KeptLog>>>,
    /// Permits for the bytes of the agents' records.
    receiving: Semaphore,
    /// Permits for folds. A save may wait for a fold, so the two must not share theirs.
    pub folding: Arc<Semaphore>,
}

impl Logs {
    /// Creates the handle without any log.
    pub fn new(env: Env, limits: Limits, cluster: Arc<Cluster>, storage: Arc<Storage>) -> Self {
        Self {
            env,
            limits,
            cluster,
            storage,
            kept: Mutex::default(),
            deleted: Mutex::default(),
            closures: Mutex::default(),
            claims: Mutex::default(),
            untended: watch::Sender::default(),
            receiving: Semaphore::new(RECEIVING_BYTES_MAX),
            folding: Arc::new(Semaphore::new(FOLDS_MAX)),
        }
    }

    /// Adds the logs of an earlier process, sealed. Call it before the collector starts.
    pub fn recover(&self, Scanned { logs, closures }: Scanned) {
        locked(&self.closures).extend(closures.into_iter().map(|closure| (closure.log, closure)));
        for FoundLog { files, last, damage } in logs {
            let Some(last) = last else { continue };
            if let Some(damage) = damage {
                tracing::warn!(log = %files.log, %damage, "a commit log is damaged, so another keeper must close it");
            }
            let base = self.storage.keep_from_start(last.segment, last.base.version);
            self.insert(KeptLog::new(files, last, base, true).with_damage(damage));
        }
    }

    fn insert(&self, log: KeptLog) -> Arc<KeptLog> {
        let log = Arc::new(log);
        self.lock().insert(log.id, log.clone());
        self.untended.send_modify(|untended| untended.push(log.clone()));
        log
    }

    /// Waits for logs that no earlier call has returned.
    pub async fn until_new(&self) -> Vec<Arc<KeptLog>> {
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.untended.subscribe().wait_for(|untended| !untended.is_empty()).await;
        self.untended.send_replace(Vec::new())
    }

    /// Deletes a log, once its last write has ended.
    pub async fn delete(&self, log: &KeptLog) -> io::Result<()> {
        let seal = log.seal();
        let _writing = log.writing.lock().await;
        let files = log.state().files;
        self.env.on_disk(move |disk| disk.remove_log(files)).await?;
        if log.damage.is_none() && log.state().surplus == 0 {
            let mut deleted = locked(&self.deleted);
            if deleted.len() >= DELETED_MAX {
                deleted.pop_first();
            }
            deleted.insert(log.segment, (log.id, seal));
        }
        self.lock().remove(&log.id);
        Ok(())
    }

    /// Starts a fold, and returns the last confirmed record. `None` if the log is sealed or missing.
    pub fn fold_here(&self, id: CommitLogId) -> Option<u64> {
        let log = self.get(id)?;
        log.wake.notify_one();
        (!log.is_sealed()).then_some(log.state().confirmed)
    }

    /// Seals a log. `None` if it is damaged or missing here; other keepers may still have its records.
    pub fn seal_here(&self, id: CommitLogId) -> Option<Seal> {
        match self.get(id) {
            Some(log) => log.damage.is_none().then(|| log.seal()),
            None => locked(&self.deleted).values().find(|(log, _)| *log == id).map(|(_, seal)| *seal),
        }
    }

    /// Starts or continues to close a log. The replicated state shows a success.
    ///
    /// # Errors
    /// The reason why an attempt has just failed.
    pub async fn close_here(&self, id: CommitLogId) -> Result<(), Error> {
        let log = self.get(id).ok_or_else(|| Error::new(Code::NotFound, "its log is missing"))?;
        if let Some(damage) = log.damage {
            return Err(Error::new(Code::Corrupt, damage.to_string()));
        }
        self.env.timeout(CLOSE_POLL, log.request_close()).await.flatten().map_or(Ok(()), Err)
    }

    fn get(&self, id: CommitLogId) -> Option<Arc<KeptLog>> {
        self.lock().get(&id).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<CommitLogId, Arc<KeptLog>>> {
        locked(&self.kept)
    }

    /// Runs an operation on a connection of a log.
    async fn within<T>(
        &self,
        limit: Duration,
        operation: impl Future<Output = Result<T, WireError>>,
    ) -> Result<T, Error> {
        let late = || Error::unavailable(format!("no message has arrived for {limit:?}"));
        self.env.timeout(limit, operation).await.ok_or_else(late)?.map_err(|error| match error {
            WireError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Error::unavailable("the other side has closed the connection")
            }
            error => Error::unavailable(error.to_string()),
        })
    }

    async fn reply(&self, connection: &mut Connection, reply: Result<Version, Error>) -> Result<(), Error> {
        self.within(self.limits.idle, wire::send(connection, &LogReply(reply))).await
    }
}

/// A connection of a log. With the buffer, a small record takes one read.
type Connection = BufReader<Box<dyn Stream>>;
/// Size of that buffer, in bytes.
const BUFFER_BYTES: usize = 32 << 10;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The files that an earlier process has left.
pub struct Scanned {
    logs: Vec<FoundLog>,
    closures: Vec<LogClosure>,
}

/// Returns the logs of `cluster` that an earlier process has left, and deletes those of unknown length. This call blocks.
pub fn scan(disk: &Disk, cluster: ClusterId, part_bytes: usize) -> io::Result<Scanned> {
    let mut logs = Vec::new();
    for found in disk.find_logs(part_bytes)? {
        match found.last {
            Some(last) => logs.extend((last.cluster == cluster).then_some(found)),
            None => {
                tracing::warn!(log = %found.files.log, "deleting an incomplete commit log");
                disk.remove_log(found.files)?;
            }
        }
    }
    Ok(Scanned { logs, closures: disk.find_log_closures()? })
}
