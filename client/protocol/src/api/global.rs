//! The status of global storage.

use std::time::Duration;

use cairn_store::archive::Policy;
use cairn_store::id::TierId;
use cairn_store::node::NodeName;
use serde::{Deserialize, Serialize};

/// The cluster's view of global storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalStatus {
    /// The id of the global storage. `None` while no node can reach one.
    pub tier: Option<TierId>,
    /// The archive policy for segments that have none of their own.
    pub archive: Policy,
    /// The nodes that have global storage configured, with the status that each reports.
    pub nodes: Vec<TierNode>,
    /// Number of archived versions.
    pub archived: u64,
    /// Total size of the archived versions, in bytes.
    pub archived_bytes: u64,
    /// Number of versions whose object is corrupt or missing and has not been replaced yet.
    pub lost: u64,
    /// Number of versions waiting to be uploaded.
    pub waiting: u64,
    /// Total size of the waiting versions, in bytes.
    pub waiting_bytes: u64,
    /// Age of the oldest pending upload. `None` if there is none.
    pub oldest: Option<Duration>,
}

/// [`GlobalStatus`], with the fields that its frozen form cannot have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalOverview {
    /// The fields of release 0.1.0.
    #[serde(flatten)]
    pub status: GlobalStatus,
    /// Age of the oldest save that global storage lacks, among the names that await an upload; zero if none does.
    /// `None` without global storage, and from a node before release 0.4.0.
    pub unarchived_for: Option<Duration>,
    /// Number of other clusters that had data in global storage when the node first reached it. `None` if that is unknown,
    /// or if this cluster was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_clusters: Option<u64>,
}

/// A node that has global storage configured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierNode {
    /// The node's name.
    pub node: NodeName,
    /// The id of the global storage that the node reaches. `None` if it currently reaches none.
    pub tier: Option<TierId>,
    /// The address of the node's global storage. `None` if the node did not report it.
    pub address: Option<String>,
    /// The error of the node's last operation on global storage. `None` if that succeeded or the node did not report.
    pub failure: Option<String>,
}
