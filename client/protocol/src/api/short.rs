//! The requests with few arguments. Release 0.1.0 sent those that it had as bare arguments.

use std::time::Duration;

use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use serde::{Deserialize, Serialize};

/// A request for the node's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greet {}

/// A request for the details of one segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowSegment {
    /// The segment's name.
    pub name: Name,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
    /// Whether the head may lack the last second of a commit log. The node then starts no fold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_lag: bool,
    /// Fail if no keeper can deliver the commit log, instead of showing the head without it. Release 0.4.0 ignores this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_be_newest: bool,
}

/// A request to remove a segment whose newest version has a known content. It is no field of
/// [`RemoveRequest`](super::RemoveRequest), because an older node would ignore the condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveIfNewest {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The segment's name.
    pub name: Name,
    /// The digest that the newest version must have.
    pub digest: Digest,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
}

/// A request for the members of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListNodes {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for a summary of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowStatus {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the reasons why the cluster is unhealthy. It needs no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckHealth {}

/// A request for the members that the node knows, and whether it can reach each. It needs no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPeers {
    /// Longest time to wait for a member.
    pub wait: Duration,
}

/// A request for the repairs that are in progress or pending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRepairs {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to start or stop draining a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDrain {
    /// The member's name.
    pub node: NodeName,
    /// Start the drain, as opposed to stopping it.
    pub draining: bool,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowDrain {
    /// The member's name.
    pub node: NodeName,
    /// Return the work that a drain would involve if it started now.
    pub foretell: bool,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the effects that removing a node would have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRemoval {
    /// The member's name.
    pub node: NodeName,
    /// Assume that the removal is forced.
    pub force: bool,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the reasons not to stop a node now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStop {
    /// The member's name.
    pub node: NodeName,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the origin of a recovered cluster, and the versions that are still missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowRecovery {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to end a recovery, so that nodes resume deleting and repairing copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndRecovery {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the status of global storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowGlobal {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// Requests the number of damaged versions that this node has left out of its last backup of global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountSkipped {}
