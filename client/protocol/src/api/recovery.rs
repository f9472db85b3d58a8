//! Recovery: creating a cluster from the metadata of another one.

use std::path::PathBuf;
use std::time::Duration;

use cairn_store::id::ClusterId;
use cairn_store::meta::{Phase, RestoreStep, Source};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};

use super::Loss;

/// A request to apply one step of restoring another cluster's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The step to apply.
    pub step: RestoreStep,
    /// Maximum time to wait for a quorum.
    pub wait: Duration,
}

/// The origin of a recovered cluster and the progress of its recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The state from which the cluster was restored.
    pub source: Source,
    /// The source cluster and its predecessors. Their nodes may join with their existing copies.
    pub ancestors: Vec<ClusterId>,
    /// The current phase of the recovery.
    pub phase: Phase,
    /// Number of versions for which no good copy has been found yet.
    pub missing: u64,
    /// The first [`super::LEFTOVERS_MAX`] of the missing versions.
    pub first_missing: Vec<Loss>,
    /// Number of under-replicated versions.
    pub thin: u64,
    /// Each member's progress in adopting its existing copies.
    pub nodes: Vec<Adoption>,
}

/// One member's progress in adopting its existing copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The member's name.
    pub node: NodeName,
    /// The member's report. `None` if it did not reply.
    pub said: Option<Adopted>,
}

/// Counts of a node's copies from former clusters, since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopted {
    /// Copies that have not been checked yet.
    pub waiting: u64,
    /// Copies that were verified and adopted.
    pub adopted: u64,
    /// Copies of versions that this node already holds.
    pub spare: u64,
    /// Copies that are corrupt or belong to no restored version. They are left in place.
    pub left: u64,
    /// The first of the copies that were left in place. At most [`super::LEFTOVERS_MAX`] across all members.
    pub leftovers: Vec<Leftover>,
}

/// A copy that was not adopted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The path of the copy on its node.
    pub path: PathBuf,
    /// The name under which the copy was saved. `None` if its block table is unreadable.
    pub name: Option<Name>,
    /// The version that the copy belongs to or was written for, if known.
    pub version: Option<Version>,
    /// Size of the copy in bytes, if known.
    pub size: Option<u64>,
    /// The reason why the copy was not adopted.
    pub why: String,
}
