//! This node's knowledge of one commit log. Its connection, its background task and other members' requests share it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_client_protocol::api::Error;
use cairn_store::commit_log::LogBase;
use cairn_store::disk::{LogDamage, LogFiles, LogHeader, LogWriter};
use cairn_store::id::{CommitLogId, NodeId, SegmentId};
use cairn_store::plan::commit_log::Seal;
use tokio::sync::{Notify, watch};

use crate::storage::in_use::Hold;

/// A log on this node.
pub struct KeptLog {
    /// The log's id.
    pub id: CommitLogId,
    /// Its segment.
    pub segment: SegmentId,
    /// Wakes its background task before the next regular fold.
    pub wake: Notify,
    /// Locked while a thread writes its files.
    pub(super) writing: Arc<tokio::sync::Mutex<()>>,
    /// The damage that the start has found. Such a log is never closed here.
    pub(super) damage: Option<LogDamage>,
    is_recovered: bool,
    /// It changes only while `state` is locked.
    is_sealed: watch::Sender<bool>,
    state: Mutex<LogState>,
    /// The reason why the last close has failed.
    failure: watch::Sender<Option<Error>>,
}

/// The progress of a log on this node.
#[derive(Clone)]
pub struct LogState {
    /// Its files.
    pub files: LogFiles,
    /// The last record that became durable here before the seal.
    pub written: u64,
    /// The last record that all keepers have. Only the writer knows it.
    pub confirmed: u64,
    /// The base that the last record names, and the protection of its copy.
    pub base: (LogBase, Arc<Hold>),
    /// The same for the next record.
    pub next_base: (LogBase, Arc<Hold>),
    /// The keepers that did not confirm the last record. No fold waits for them.
    pub silent: Vec<NodeId>,
    /// Whether a member has chosen this keeper for the close, since its last attempt began.
    pub is_close_requested: bool,
    /// The number of records beyond the end of the closed log. An operator must delete a log that has some.
    pub surplus: u64,
}

impl KeptLog {
    pub(super) fn new(files: LogFiles, last: LogHeader, base: Hold, is_recovered: bool) -> Self {
        let base = (last.base, Arc::new(base));
        let state = LogState {
            files,
            written: last.position,
            confirmed: 0,
            next_base: base.clone(),
            base,
            silent: Vec::new(),
            is_close_requested: false,
            surplus: 0,
        };
        Self {
            id: last.log,
            segment: last.segment,
            wake: Notify::new(),
            writing: Arc::default(),
            damage: None,
            is_recovered,
            is_sealed: watch::Sender::new(is_recovered),
            state: Mutex::new(state),
            failure: watch::Sender::default(),
        }
    }

    pub(super) fn with_damage(self, damage: Option<LogDamage>) -> Self {
        Self { damage, ..self }
    }

    /// Locks the log's progress.
    pub fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Seals the log. A write in progress is never confirmed, so a hung disk cannot delay this.
    pub fn seal(&self) -> Seal {
        let state = self.state();
        self.is_sealed.send_replace(true);
        Seal { position: state.written, is_recovered: self.is_recovered }
    }

    /// Returns whether the log is sealed.
    pub fn is_sealed(&self) -> bool {
        *self.is_sealed.borrow()
    }

    /// Waits until the log is sealed.
    pub async fn until_sealed(&self) {
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.is_sealed.subscribe().wait_for(|is_sealed| *is_sealed).await;
    }

    /// Records a durable write. Returns whether it may be confirmed.
    pub(super) fn record_write(&self, writer: &LogWriter, base: (LogBase, Arc<Hold>)) -> bool {
        let mut state = self.state();
        state.files = writer.files();
        state.base = base;
        if self.is_sealed() {
            return false;
        }
        state.written = writer.last().position;
        true
    }

    /// Asks the background task to close the log, and waits until an attempt fails.
    pub(super) async fn request_close(&self) -> Option<Error> {
        let mut failure = self.failure.subscribe();
        self.state().is_close_requested = true;
        self.wake.notify_one();
        let _ = failure.changed().await;
        failure.borrow().clone()
    }

    /// Reports why a close has failed.
    pub fn fail_close(&self, reason: Error) {
        self.failure.send_replace(Some(reason));
    }
}
