//! Writes the records of a commit log to this node's disk. The writer and the other keepers do that alike.

use std::io;
use std::io::ErrorKind;
use std::sync::Arc;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire::commit_log::{KeepLog, LogRecord};
use cairn_store::disk::{LogFiles, LogHeader, LogWriter};

use super::{KeptLog, LOGS_MAX, Logs};
use crate::env::Disk;
use crate::storage::Storage;

/// Size of the records after which a fold is due at once, in bytes.
const FOLD_BYTES: u64 = 16 << 20;

/// The only right to append to a log. Dropping it seals the log.
pub(super) struct Appending {
    logs: Arc<Logs>,
    pub(super) log: Arc<KeptLog>,
    /// `None` during a write, and after a failed one.
    writer: Option<LogWriter>,
    /// The bytes that were appended since the background task was last woken.
    fresh_bytes: u64,
}

impl Appending {
    /// Durably creates an empty log, if this node has its base.
    pub(super) async fn create(logs: &Arc<Logs>, KeepLog { log, segment, base }: KeepLog) -> Result<Self, Error> {
        let Logs { env, limits, cluster, storage, .. } = &**logs;
        if logs.lock().len() >= LOGS_MAX {
            return Err(Error::unavailable(format!("this node has reached its limit of {LOGS_MAX} commit logs")));
        }
        if logs.get(log).is_some() {
            return Err(Error::new(Code::Conflict, format!("this node already keeps the commit log {log}")));
        }
        let hold = storage.keep(segment, base.version).await;
        if storage.find_copy(segment, base.version, base.digest).await.is_none() {
            return Err(Error::unavailable(format!("this node has no copy of version {}", base.version)));
        }
        let first = LogHeader { log, cluster: cluster.id(), segment, position: 0, base };
        let (part_bytes, spare) = (limits.log_part_bytes, storage.space.reserve());
        let create = move |disk: &Disk| {
            LogWriter::create(disk, first, part_bytes, spare).inspect_err(|error| {
                // After a repeated request, the file belongs to the first one.
                if error.kind() != ErrorKind::AlreadyExists {
                    // If the removal fails too, the next start finds the file.
                    drop(disk.remove_log(LogFiles { log, parts: 1 }));
                }
            })
        };
        let writer = env.on_disk(create).await.map_err(|error| refused(storage, &error))?;
        let log = logs.insert(KeptLog::new(writer.files(), first, hold, false));
        Ok(Self { logs: logs.clone(), log, writer: Some(writer), fresh_bytes: 0 })
    }

    /// Makes a record durable, and returns its position. Fails if the log is sealed by then.
    pub(super) async fn append(&mut self, record: Arc<LogRecord>) -> Result<u64, Error> {
        let Logs { env, storage, .. } = &*self.logs;
        let writing = self.log.writing.clone().lock_owned().await;
        let mut writer = self.writer.take().filter(|_| !self.log.is_sealed()).ok_or_else(sealed)?;
        let base = self.log.state().next_base.clone();
        let length = record.patch_file().len() as u64;
        // A confirmed record must have room for its fold.
        if storage.space.is_low() || !storage.has_capacity(writer.bytes_after(base.0.position) + length).await {
            return Err(Error::unavailable("no space is left for the commit log"));
        }
        let (log, disk, shared) = (self.log.clone(), env.disk.clone(), storage.clone());
        let write = move || {
            let _writing = writing;
            writer
                .append(&disk, record.patch_file(), base.0, shared.space.reserve())
                .map_err(|error| refused(&shared, &error))?;
            log.record_write(&writer, base).then_some(writer).ok_or_else(sealed)
        };
        let writer = env.blocking(write).await.map_err(|error| refused(storage, &error))??;
        self.fresh_bytes += length;
        if self.fresh_bytes >= FOLD_BYTES {
            self.fresh_bytes = 0;
            self.log.wake.notify_one();
        }
        Ok(self.writer.insert(writer).last().position)
    }

    /// Returns the size of the records after `position`, in bytes.
    pub(super) fn bytes_after(&self, position: u64) -> u64 {
        self.writer.as_ref().map_or(0, |writer| writer.bytes_after(position))
    }
}

impl Drop for Appending {
    fn drop(&mut self) {
        self.log.seal();
    }
}

pub(super) fn sealed() -> Error {
    Error::unavailable("a request or a change of the members has ended the commit log")
}

/// Converts the error of a write. A fault of the disk stops the node.
fn refused(storage: &Storage, error: &io::Error) -> Error {
    match error.kind() {
        ErrorKind::InvalidData => Error::new(Code::Invalid, format!("the patch is invalid: {error}")),
        ErrorKind::StorageFull => Error::unavailable(error.to_string()),
        _ => storage.storage_failed(error, ""),
    }
}
