//! Requests and replies for listing, showing, removing, pinning, claiming and releasing segments.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_store::archive::Policy;
use cairn_store::digest::Digest;
use cairn_store::id::{RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{CopyState, Epoch, Kind, Version};
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

use super::Replica;

/// A request for one page of segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRequest {
    /// List only names with this prefix.
    pub prefix: String,
    /// List only segments that this node owns.
    pub owner: Option<NodeName>,
    /// List only names that sort after this one.
    pub after: Option<Name>,
    /// Maximum number of segments to return, capped at [`super::PAGE_MAX`].
    pub limit: u32,
    /// Maximum time to wait for a quorum.
    pub wait: Duration,
}

/// One entry in a list of segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentSummary {
    /// The segment's name.
    pub name: Name,
    /// Whether the segment holds a file or a tree.
    pub kind: Kind,
    /// The current owner, if there is one.
    pub owner: Option<NodeName>,
    /// The current epoch.
    pub epoch: Epoch,
    /// The newest version. `None` before the first save.
    pub head: Option<Version>,
    /// Size of the newest version in bytes, if there is one.
    pub size: Option<u64>,
    /// Digest of the newest version, if there is one.
    pub digest: Option<Digest>,
    /// Time of the last commit or change of owner.
    pub modified: WallTime,
    /// Whether the newest version has fewer durable copies than its target on nodes that are up and not draining.
    pub under_replicated: bool,
}

/// The details of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentDetail {
    /// The fields that also appear in a list.
    pub summary: SegmentSummary,
    /// The id of this registration of the name.
    pub segment: SegmentId,
    /// The retained versions, oldest first.
    pub versions: Vec<VersionDetail>,
    /// Target number of durable copies on other nodes for the newest version. `None` before the first save.
    pub replicas_wanted: Option<u8>,
    /// Human-readable reason why the segment is under-replicated, if it is.
    pub waiting_for: Option<String>,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// Remaining time of the owner's lease. `None` if there is no lease.
    pub lease: Option<Duration>,
    /// The policy that selects versions for global storage. `None` if no node has global storage.
    pub archive: Option<Policy>,
    /// The log index of the last change.
    pub revision: u64,
}

/// A version of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionDetail {
    /// The version number.
    pub version: Version,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 digest of the content.
    pub digest: Digest,
    /// Time of the commit.
    pub created: WallTime,
    /// Whether a pin exempts the version from retention.
    pub pinned: bool,
    /// The nodes that hold a copy.
    pub holders: Vec<Replica>,
    /// The version's object in global storage, if it has one.
    pub object: Option<ObjectDetail>,
}

/// A version's object in global storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectDetail {
    /// The object's key.
    pub key: String,
    /// The object's recorded state.
    pub state: CopyState,
    /// Whether the version's manifest has been written to global storage too.
    pub published: bool,
}

/// A request to remove a segment or one of its versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// The version to remove. `None` removes the whole segment.
    pub version: Option<Version>,
    /// Only check whether the request would be refused now.
    pub dry_run: bool,
}

/// A request to pin a version, which exempts it from retention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// The version to pin.
    pub version: Version,
}

/// A request to remove pins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpinRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// The version to unpin. `None` unpins all versions.
    pub version: Option<Version>,
}

/// A request to take ownership of a segment without loading it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// Lease duration. Other nodes cannot claim the name until the lease expires. `None` requests no lease.
    pub lease: Option<Duration>,
    /// Claim only if this is the current epoch.
    pub if_epoch: Option<Epoch>,
    /// Register the name with this kind if it does not exist.
    pub create: Option<Kind>,
}

/// The result of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    /// The segment's name.
    pub name: Name,
    /// The new owner.
    pub owner: NodeName,
    /// The new epoch.
    pub epoch: Epoch,
    /// The newest version at the time of the claim. `None` before the first save.
    pub head: Option<Version>,
    /// Lease duration, counted from each renewal. `None` if there is no lease. A lease that the owner already held is
    /// kept.
    pub lease: Option<Duration>,
}

/// A request to renew a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewRequest {
    /// Request id. Each renewal needs a new id, and its retries must use the same one.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// The epoch in which the lease is held.
    pub epoch: Epoch,
}

/// A request to release ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// The epoch of the ownership to release.
    pub epoch: Epoch,
}
