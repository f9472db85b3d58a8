//! The commands about commit logs. They belong to level 5.

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::id::{CommitLogId, NodeId, RequestId, SegmentId};
use crate::segment::{Epoch, Receipt, Version};

/// A change of a segment's commit log. Each compares the head, so a repeated or delayed one has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogCommand {
    /// Opens a log that every keeper has created durably.
    Open {
        /// The segment.
        segment: SegmentId,
        /// The new log.
        log: CommitLogId,
        /// The owner's epoch.
        epoch: Epoch,
        /// The version that the records follow.
        head: Version,
        /// The keepers, starting with the owner.
        keepers: Vec<NodeId>,
    },
    /// Commits records as a version.
    Fold(Fold),
    /// Closes a sealed log whose records are all in the head.
    Close {
        /// The segment.
        segment: SegmentId,
        /// The log.
        log: CommitLogId,
        /// The last record of the keeper that has sealed it.
        position: u64,
    },
}

/// A version that is made of records. It inherits the head's labels, attributes and number of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fold {
    /// The segment.
    pub segment: SegmentId,
    /// The log.
    pub log: CommitLogId,
    /// The id under which the copies were sent.
    pub request: RequestId,
    /// The keeper that has made the version.
    pub node: NodeId,
    /// The head that the version follows.
    pub after: Version,
    /// The last record that it contains.
    pub position: u64,
    /// Whether the keeper has sealed the log at that record.
    pub closes: bool,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 of the bytes.
    pub digest: Digest,
    /// The holders' receipts. One suffices, because the other keepers keep their records.
    pub receipts: Vec<Receipt>,
}
