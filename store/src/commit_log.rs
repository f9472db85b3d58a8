//! A commit log: the patches that follow a segment's head, on a few nodes called *keepers* (R25).
//!
//! Records are counted from 1, and that number is their *position*. A *fold* turns records into a version. A patch only
//! overwrites, so a run of records can be applied to any version that already has the start of that run.

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::id::{CommitLogId, NodeId, SegmentId};
use crate::segment::{Epoch, Version};

/// Maximum size of a record's patch file, in bytes.
pub const RECORD_BYTES_MAX: u64 = 32 << 20;
/// Maximum size of a log's files on one keeper, in bytes.
pub const LOG_BYTES_MAX: u64 = 256 << 20;
/// The unit in which those files are allocated, in bytes.
pub const LOG_PART_BYTES: usize = 1 << 20;

/// A log in the replicated state. It stays there after its close, until a version follows that is not one of its folds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitLog {
    /// The id, which names the keepers' files.
    pub id: CommitLogId,
    /// The epoch in which it was opened.
    pub epoch: Epoch,
    /// The nodes that confirm each record. They never change. The first is the *writer*, the owner's node.
    pub keepers: Vec<NodeId>,
    /// The last record that the head contains.
    pub position: u64,
    /// Whether the keepers may have confirmed later records.
    pub is_open: bool,
}

impl CommitLog {
    /// Returns the node that receives the records from the agent.
    pub fn writer(&self) -> NodeId {
        self.keepers.first().copied().unwrap_or_default()
    }
}

/// The version to which a keeper's records apply. The keeper has a copy of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogBase {
    /// Its number.
    pub version: Version,
    /// Its digest.
    pub digest: Digest,
    /// The last record that it contains.
    pub position: u64,
}

/// A node's note that it ends a log without knowing the last confirmed record: as a keeper that has restarted, or for a
/// rollback. The replicated state soon forgets the log, so a keeper that returns later compares its records with this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogClosure {
    /// The log.
    pub log: CommitLogId,
    /// Its segment.
    pub segment: SegmentId,
    /// The last record that a version has received.
    pub position: u64,
    /// The log's keepers.
    pub keepers: Vec<NodeId>,
}
