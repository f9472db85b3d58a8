//! Draining and removing members.

use std::time::Duration;

use cairn_store::id::NodeId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};

/// The progress of draining a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The node's name.
    pub node: NodeName,
    /// Whether the node is being drained.
    pub draining: bool,
    /// Number of referenced copies on the node.
    pub copies: u64,
    /// Total size of these copies, in bytes.
    pub bytes: u64,
    /// Number of segments that the node owns.
    pub owned: u64,
    /// The remaining work, with stuck items first. At most [`super::BLOCKS_MAX`] items.
    pub blocks: Vec<Block>,
}

impl Drain {
    /// Returns whether the node is draining and has no copies or segments left.
    pub fn is_done(&self) -> bool {
        self.draining && self.copies == 0 && self.owned == 0
    }
}

/// A copy or an ownership that keeps a drain from finishing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The segment's name.
    pub name: Name,
    /// The version that the node holds a copy of. `None` if the item is the ownership of the segment.
    pub version: Option<Version>,
    /// Size of the copy, in bytes.
    pub size: u64,
    /// Whether the item cannot proceed at present.
    pub stuck: bool,
    /// Human-readable description of what the drain is waiting for.
    pub reason: String,
}

/// A request to remove a node from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNodeRequest {
    /// The node's id, from [`Removal`]. A name would be ambiguous: another node may have taken it by the next poll.
    pub node: NodeId,
    /// Remove the node even if it is down and versions are lost with it.
    pub force: bool,
    /// Whether this is a later poll of the same removal. If so, and the drain was cancelled meanwhile, the removal is
    /// cancelled too.
    pub begun: bool,
    /// Maximum time to wait for a quorum.
    pub wait: Duration,
}

/// The effects that removing a node would have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The node's name.
    pub node: NodeName,
    /// The node's id.
    pub id: NodeId,
    /// Number of copies on the node.
    pub copies: u64,
    /// Total size of these copies, in bytes.
    pub bytes: u64,
    /// Number of segments that would lose their owner.
    pub owned: u64,
    /// Number of versions that would be under-replicated until they are repaired.
    pub thin: u64,
    /// Number of versions that would have no good copy on a node that is up.
    pub lost: u64,
    /// The first [`super::BLOCKS_MAX`] of the versions that would be lost.
    pub losses: Vec<Loss>,
    /// Number of voters after the removal, provided that the nodes that are up stay up.
    pub voters: u64,
    /// The error with which the removal would be refused. `None` if it would proceed.
    pub refusal: Option<super::Error>,
}

/// A version that would be lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The segment's name.
    pub name: Name,
    /// The version number.
    pub version: Version,
    /// Size of the version, in bytes.
    pub size: u64,
}
