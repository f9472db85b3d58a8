//! The arguments of commands that have types of their own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::id::{ClusterId, NodeId, SegmentId};
use crate::segment::{Ack, CopyState, Epoch, Receipt, Version};

/// Identifies the state from which a cluster is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The cluster.
    pub cluster: ClusterId,
    /// The revision of its state.
    pub revision: u64,
}

/// The new version that a [`Command::Commit`](super::Command::Commit) asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The segment.
    pub segment: SegmentId,
    /// The node that saved.
    pub owner: NodeId,
    /// The epoch in which it saved.
    pub epoch: Epoch,
    /// The head that the new version follows.
    pub after: Version,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 of the bytes.
    pub digest: Digest,
    /// The holders' receipts, including the owner's.
    pub receipts: Vec<Receipt>,
    /// Requested number of durable copies on other nodes.
    pub wanted: u8,
    /// Determines how many of those copies must be durable at the commit.
    pub ack: Ack,
    /// Number of versions to keep from now on, or [`KEEP_UNCHANGED`](crate::segment::KEEP_UNCHANGED).
    pub keep: u32,
    /// Labels to set.
    pub labels: BTreeMap<String, String>,
}

/// The problem that a holder found with its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    /// The bytes do not match the digest.
    Corrupt,
    /// The file does not exist.
    Missing,
}

impl From<Finding> for CopyState {
    fn from(finding: Finding) -> Self {
        match finding {
            Finding::Corrupt => Self::Corrupt,
            Finding::Missing => Self::Missing,
        }
    }
}

/// The part of a segment that [`Command::Unregister`](super::Command::Unregister) removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// The whole segment, which frees the name.
    Segment,
    /// The segment, but only if it has no version and has not been claimed since its registration.
    IfEmpty,
    /// One version.
    Version(Version),
    /// The segment, but only if its newest version has this digest. Since level 5.
    IfNewest(Digest),
}
