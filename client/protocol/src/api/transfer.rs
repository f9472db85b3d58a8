//! Requests and replies for saves and loads.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use cairn_store::archive::Policy;
use cairn_store::digest::Digest;
use cairn_store::id::{CopyId, Incarnation, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Ack, CopyState, Epoch, Kind, Version};
use serde::{Deserialize, Serialize};

/// A request to save a file from the spool as a new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaveRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying. It determines how long the cluster remembers the reply.
    pub wait: Duration,
    /// The name to save under. A new name is registered.
    pub name: Name,
    /// Name of the file in the node's spool, without a directory, or its [ticket](cairn_store::disk::Ticket). A named
    /// key must present the ticket.
    pub file: String,
    /// Whether the content is a file or a tree.
    pub kind: Kind,
    /// Number of other nodes that must hold a durable copy.
    pub replicas: u8,
    /// The durable copies to wait for before the save is acknowledged.
    pub ack: Ack,
    /// Number of versions to keep.
    pub keep: u32,
    /// Save only if this is the newest version. `Version::NONE` means that the name must be new.
    pub if_version: Option<Version>,
    /// Save only if this is the current epoch.
    pub epoch: Option<Epoch>,
    /// Labels to set.
    pub labels: BTreeMap<String, String>,
    /// The policy that selects versions for global storage from now on. `None` keeps the current policy.
    pub archive: Option<Policy>,
}

/// The result of a save.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// The segment's name.
    pub name: Name,
    /// The segment's id.
    pub segment: SegmentId,
    /// Whether the content is a file or a tree.
    pub kind: Kind,
    /// The new version.
    pub version: Version,
    /// The epoch in which the version was committed.
    pub epoch: Epoch,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 digest of the content.
    pub digest: Digest,
    /// The owner. `None` only in the reply to a retry, if the owner has since been removed from the cluster.
    pub owner: Option<NodeName>,
    /// The copies on other nodes.
    pub replicas: Vec<Replica>,
    /// The acknowledgement level that the save waited for.
    pub ack: Ack,
    /// Bytes that the owner has sent. It sends no unchanged blocks, and no bytes that one replica passes on to the next.
    pub bytes_sent: u64,
    /// Whether the version is in global storage.
    pub archived: bool,
}

/// A copy on another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node that holds the copy.
    pub node: NodeName,
    /// The copy's recorded state.
    pub state: CopyState,
}

/// A request to load a version into a node's local storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadRequest {
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Time for which the client will keep retrying.
    pub wait: Duration,
    /// The segment's name.
    pub name: Name,
    /// The version to load. `None` loads the newest.
    pub version: Option<Version>,
    /// The node to load on. `None` means the node that receives the request.
    pub on: Option<NodeName>,
    /// Also take ownership of the segment.
    pub claim: bool,
    /// Lease duration, if `claim` is set. Other nodes cannot claim the name until the lease expires.
    pub lease: Option<Duration>,
    /// Use the node's local view, without a quorum. The result may be out of date and never grants ownership.
    pub stale: bool,
    /// Load only from global storage.
    pub from_tier: bool,
}

/// The result of a load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loaded {
    /// The segment's name.
    pub name: Name,
    /// Whether the content is a file or a tree.
    pub kind: Kind,
    /// The version that was loaded.
    pub version: Version,
    /// The current epoch, after the claim if there was one.
    pub epoch: Epoch,
    /// Size in bytes.
    pub size: u64,
    /// Verified BLAKE3 digest of the content.
    pub digest: Digest,
    /// The current owner, if there is one.
    pub owner: Option<NodeName>,
    /// Whether this load made the node the owner.
    pub claimed: bool,
    /// Whether the version may be out of date.
    pub stale: bool,
    /// The sources from which the content was fetched.
    pub sources: Vec<Source>,
    /// The node that now holds the copy.
    pub node: NodeName,
    /// That node's incarnation, by which a client recognises its local storage.
    pub incarnation: Incarnation,
    /// `HOST:PORT` of that node's data plane.
    pub data: String,
    /// The id of the copy in that node's local storage.
    pub copy: CopyId,
    /// The copy's file in that node's local storage. It holds the plain content and must not be modified.
    ///
    /// The file exists as long as the cluster references the copy, and otherwise for one hour: open, link or copy it
    /// within that time. After a stale load the file is in the spool and the caller should remove it. The node
    /// removes it after an hour unless a process holds a lock on it.
    ///
    /// The tar stream of an image is a file of its own, which `size`, `digest` and `copy` then describe. It stays for
    /// an hour, unless its version is removed, the disk fills up, or four other versions of the name are loaded.
    pub path: PathBuf,
}

/// One source of a load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The node that sent the data. `None` means global storage.
    pub node: Option<NodeName>,
    /// Bytes received from this source. The loading node is the source of the blocks that it already had.
    pub bytes: u64,
}
