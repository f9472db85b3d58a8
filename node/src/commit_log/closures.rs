//! This node's [`LogClosure`]s, and its report of them to the other members.
//!
//! A keeper that has restarted cannot know whether its disk has lost the last records, and a rollback abandons all that
//! are not folded. Either writes a closure before it ends the log. `background::local::surplus` acts on them.

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::commit_log::{CommitLog, LogClosure};
use cairn_store::id::{CommitLogId, NodeId, SegmentId};
use serde::{Deserialize, Serialize};

use super::{Logs, locked};
use crate::raft::rpc::{MemberStatus, PeerClient, context};

/// Maximum number of closures that a node reports.
const CLOSURES_MAX: usize = 1024;
/// Maximum length of a report's JSON, in bytes.
const REPORT_BYTES_MAX: usize = 16 << 10;
/// Time-out of the request for a member's closures.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// A closure in a [`MemberStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosureReport {
    /// The closure.
    pub closure: LogClosure,
    /// The later records that this member keeps.
    pub surplus: Option<Surplus>,
}

/// The records of a log that no version has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surplus {
    /// Their number.
    pub records: u64,
    /// The keeper's data directory.
    pub dir: String,
    /// A shell pattern for the log's files.
    pub files: String,
}

impl ClosureReport {
    /// Returns the valid reports in a member's status.
    pub fn all_in(status: &MemberStatus) -> impl Iterator<Item = Self> {
        let last = status.agents.iter().rev().take(CLOSURES_MAX);
        last.map_while(|json| Self::from_json(json))
    }

    fn from_json(json: &str) -> Option<Self> {
        let mut report: Self =
            serde_json::from_str(Some(json).filter(|json| json.len() <= REPORT_BYTES_MAX)?).ok()?;
        for path in report.surplus.iter_mut().flat_map(|surplus| [&mut surplus.dir, &mut surplus.files]) {
            path.retain(|character| !character.is_control());
        }
        Some(report)
    }
}

impl Logs {
    /// Durably records a closure.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub async fn add_closure(&self, closure: LogClosure) -> Result<(), Error> {
        if locked(&self.closures).get(&closure.log) != Some(&closure) {
            let written = closure.clone();
            let write = self.env.on_disk(move |disk| disk.write_log_closure(&written));
            write.await.map_err(|error| self.storage.storage_failed(&error, ""))?;
            locked(&self.closures).insert(closure.log, closure);
        }
        Ok(())
    }

    /// Records that a segment's log is about to end at `position`. A full disk must not prevent that end.
    pub async fn note_end(&self, segment: SegmentId, log: &CommitLog, position: u64) {
        let closure = LogClosure { log: log.id, segment, position, keepers: log.keepers.clone() };
        if let Err(error) = self.add_closure(closure).await {
            tracing::warn!(log = %log.id, %error, "failed to record the end of a commit log; later records will be deleted");
        }
    }

    /// Deletes a closure. After a failure, the next start finds it again.
    pub async fn remove_closure(&self, log: CommitLogId) {
        locked(&self.closures).remove(&log);
        if let Err(error) = self.env.on_disk(move |disk| disk.remove_log_closure(log)).await {
            tracing::warn!(%log, %error, "failed to delete the closure of a commit log");
        }
    }

    /// Returns the closures of the logs that this node no longer keeps.
    pub fn spare_closures(&self) -> Vec<LogClosure> {
        self.closures().into_iter().filter(|closure| self.get(closure.log).is_none()).collect()
    }

    /// Returns the JSON of each [`ClosureReport`].
    pub fn closure_reports(&self) -> Vec<String> {
        let disk = &self.env.disk;
        let report = |closure: LogClosure| {
            let records = self.get(closure.log).map(|log| log.state().surplus).filter(|records| *records > 0);
            let surplus = records.map(|records| Surplus {
                records,
                dir: disk.dir().display().to_string(),
                files: disk.log_pattern(closure.log).display().to_string(),
            });
            serde_json::to_string(&ClosureReport { closure, surplus }).ok()
        };
        self.closures().into_iter().take(CLOSURES_MAX).filter_map(report).collect()
    }

    /// Returns a member's closure of a log, if that member replies.
    pub async fn request_closure(&self, node: NodeId, log: CommitLogId) -> Option<Option<LogClosure>> {
        if node == self.cluster.me() {
            return Some(locked(&self.closures).get(&log).cloned());
        }
        let ask = |peer: PeerClient| async move { peer.member_status(context()).await };
        let status = self.cluster.links.ask(node, ASK_TIMEOUT, ask).await.ok()?;
        let mut closures = ClosureReport::all_in(&status).map(|report| report.closure);
        Some(closures.find(|closure| closure.log == log))
    }

    fn closures(&self) -> Vec<LogClosure> {
        locked(&self.closures).values().cloned().collect()
    }
}
