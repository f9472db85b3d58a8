//! Requests and replies for watching committed changes to segments.

use std::time::Duration;

use cairn_store::id::ClusterId;
use cairn_store::meta::Change;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

/// A request for the next changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRequest {
    /// Watch only names with this prefix.
    pub prefix: String,
    /// The first revision to return. `None` requests the revision at which future changes start.
    pub from: Option<u64>,
    /// The cluster that the revision belongs to, once known. Revisions of different clusters are unrelated.
    pub cluster: Option<ClusterId>,
    /// Total time to wait for a reply. The node waits for changes for at most half of it.
    pub wait: Duration,
}

/// A batch of changes, and the revision to continue from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The cluster that the revisions belong to.
    pub cluster: ClusterId,
    /// The changes in commit order. Empty if a quorum confirms that there are none yet.
    pub events: Vec<Event>,
    /// The revision to request next. `events` contains every change before it, unless `relist` is set.
    pub next: u64,
    /// Whether some of the requested changes are no longer available. A client that caches segments must list them
    /// again and then continue from `next`.
    pub relist: bool,
}

/// A committed change to a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Position in the cluster's history. Several changes may share a revision.
    pub revision: u64,
    /// Wall-clock time at which the change was proposed, for display only.
    pub at: WallTime,
    /// The type of change.
    pub change: Change,
    /// The segment's name.
    pub name: Name,
    /// The affected version, or the newest version for a change of owner. `None` if there is no version yet or the
    /// change affects the whole segment.
    pub version: Option<Version>,
    /// The epoch after the change.
    pub epoch: Epoch,
    /// The owner after the change. `None` after a release.
    pub owner: Option<NodeName>,
}
