//! The public contract: the requests that a node accepts, and its replies.
//!
//! This tarpc service carries control messages only. Payloads go through the spool or the data plane. Any node
//! accepts any request, and forwards those that the leader must decide. Replies identify nodes by name, not by id.
//!
//! [`Cairn::save`] and [`Cairn::load`] can take a long time, so the client polls them with the same request id. Each
//! call starts the work or joins the work in progress, and replies within [`POLL`] with either its progress or its
//! result. The work survives a lost connection.
//!
//! [`Cairn`] is frozen as of release 0.1.0. All newer requests are in [`json`], [`access`] and [`file`](mod@file).

pub mod access;
mod cluster;
mod error;
pub mod file;
mod global;
pub mod json;
mod member;
mod recovery;
mod segment;
pub mod steer;
mod transfer;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use cairn_store::id::{ClusterId, Incarnation, NodeId};
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use cluster::{
    ClusterStatus, Health, JoinRequest, Joined, NodeInfo, NodeState, PeerInfo, Repair, RepairKind, RepairState,
    Repairs,
};
pub use error::{Code, Error, Outcome};
pub use global::{GlobalStatus, TierNode};
pub use member::{Block, Drain, Loss, Removal, RemoveNodeRequest};
pub use recovery::{Adopted, Adoption, Leftover, Recovery, RestoreRequest};
pub use segment::{
    ClaimRequest, Claimed, ListRequest, ObjectDetail, PinRequest, ReleaseRequest, RemoveRequest, RenewRequest,
    SegmentDetail, SegmentSummary, UnpinRequest, VersionDetail,
};
pub use transfer::{LoadRequest, Loaded, Replica, SaveRequest, Saved, Source};
pub use watch::{Event, WatchRequest, Watched};

/// Maximum time that a save or load call waits before it replies with [`Progress::Running`].
pub const POLL: Duration = Duration::from_millis(500);

/// Maximum time that a node waits to complete a request. The cluster remembers replies slightly longer than this. A
/// client that has received no reply by then must not retry the same change.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

/// Maximum size of a message, in bytes.
pub const FRAME_BYTES_MAX: usize = 8 << 20;

/// Maximum number of segments in one page of [`Cairn::list`].
pub const PAGE_MAX: u32 = 1000;

/// Maximum number of events in one reply of [`Cairn::watch`]. The events of its last log entry may exceed the limit.
pub const EVENTS_MAX: usize = 1000;

/// Maximum number of repairs that [`Cairn::repairs`] lists.
pub const REPAIRS_MAX: usize = 1000;

/// Maximum number of segments that [`Cairn::drained`] and [`Cairn::removal`] list.
pub const BLOCKS_MAX: usize = 1000;

/// Maximum number of versions, and of copies across all members, that [`Cairn::recovery`] lists.
pub const LEFTOVERS_MAX: usize = 1000;

/// The start of the only reason in a reply of [`Cairn::health`] to a caller without the right to ask.
pub const HEALTH_DENIED: &str = "access denied: ";

/// The RPC service of a node.
#[tarpc::service]
pub trait Cairn {
    /// Returns the node's identity.
    async fn hello() -> Hello;
    /// Saves a file from the spool under a name and replicates it to other nodes.
    async fn save(request: SaveRequest) -> Result<Progress<Saved>, Error>;
    /// Loads a version into the node's local storage.
    async fn load(request: LoadRequest) -> Result<Progress<Loaded>, Error>;
    /// Returns one page of segments, ordered by name.
    async fn list(request: ListRequest) -> Result<Vec<SegmentSummary>, Error>;
    /// Returns the details of one segment.
    async fn show(name: Name, wait: Duration) -> Result<SegmentDetail, Error>;
    /// Waits for the next changes to segments. The reply has no events if none occur in time.
    async fn watch(request: WatchRequest) -> Result<Watched, Error>;
    /// Removes a segment or one of its versions.
    async fn remove(request: RemoveRequest) -> Result<(), Error>;
    /// Makes the node that receives the request the owner of a segment.
    async fn claim(request: ClaimRequest) -> Result<Claimed, Error>;
    /// Releases ownership of a segment.
    async fn release(request: ReleaseRequest) -> Result<(), Error>;
    /// Returns the members of the cluster.
    async fn nodes(wait: Duration) -> Result<Vec<NodeInfo>, Error>;
    /// Returns a summary of the cluster.
    async fn status(wait: Duration) -> Result<ClusterStatus, Error>;
    /// Returns the reasons why the cluster is unhealthy. Uses this node's local view and needs no quorum.
    async fn health() -> Health;
    /// Adds a node to the cluster. Idempotent for the same incarnation.
    async fn join(request: JoinRequest) -> Result<Joined, Error>;
    /// Starts or stops draining a node. A draining node receives no new copies, its copies are re-replicated
    /// elsewhere, and its segments lose their owner. [`Cairn::drained`] reports the progress.
    async fn drain(node: NodeName, draining: bool, wait: Duration) -> Result<(), Error>;
    /// Pins a version, which exempts it from retention.
    async fn pin(request: PinRequest) -> Result<(), Error>;
    /// Unpins one version or all versions of a segment. Versions that only a pin retained are removed immediately.
    async fn unpin(request: UnpinRequest) -> Result<(), Error>;
    /// Returns the members that this node knows, and whether it can reach each. Needs no quorum.
    async fn peers(wait: Duration) -> Vec<PeerInfo>;
    /// Returns the repairs that are in progress or pending.
    async fn repairs(wait: Duration) -> Result<Repairs, Error>;
    /// Returns the progress of a drain. With `foretell`, returns the work that a drain would involve if it started
    /// now.
    async fn drained(node: NodeName, foretell: bool, wait: Duration) -> Result<Drain, Error>;
    /// Returns the effects that removing a node would have. Changes nothing.
    async fn removal(node: NodeName, force: bool, wait: Duration) -> Result<Removal, Error>;
    /// Removes a node from the cluster: abandons the copies left on it and revokes its vote. The client polls until
    /// it is done; `total` is the number of remaining steps.
    async fn remove_node(request: RemoveNodeRequest) -> Result<Progress<()>, Error>;
    /// Returns the reasons not to stop a node now. It is safe to stop if there are none.
    async fn check_stop(node: NodeName, wait: Duration) -> Result<Health, Error>;
    /// Applies one step of restoring another cluster's metadata. Every step is idempotent.
    async fn restore(request: RestoreRequest) -> Result<(), Error>;
    /// Returns the origin of a recovered cluster and the versions that are still missing. `None` if the cluster was
    /// created empty.
    async fn recovery(wait: Duration) -> Result<Option<Recovery>, Error>;
    /// Ends the recovery, so that nodes resume deleting and repairing copies.
    async fn resume(wait: Duration) -> Result<(), Error>;
    /// Renews the owner's lease. Returns its duration, counted from when the request was sent.
    async fn renew(request: RenewRequest) -> Result<Duration, Error>;
    /// Returns the status of global storage: the nodes that can reach it, its contents and pending uploads.
    async fn global(wait: Duration) -> Result<GlobalStatus, Error>;
}

/// The progress of a long-running request, or its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress<T> {
    /// The work is in progress. Poll again with the same request.
    Running {
        /// Bytes transferred so far, summed over all targets.
        done: u64,
        /// Total bytes to transfer; 0 while unknown.
        total: u64,
        /// Counter that increases with any progress: transferred bytes, or other work such as an fsync or a
        /// verification.
        steps: u64,
    },
    /// The work has finished with this result.
    Done(T),
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The node's name.
    pub node: NodeName,
    /// The node's id in the cluster.
    pub id: NodeId,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The incarnation of the node's data directory. The spool's `.node` file holds the same value.
    pub incarnation: Incarnation,
    /// Random id of the node's process, which changes at every start.
    pub process: Uuid,
    /// Whether the node serves applications or only stores copies.
    pub role: Role,
    /// The directory into which local applications write.
    pub spool: PathBuf,
    /// `HOST:PORT` of the node's data plane.
    pub data: String,
    /// The version of the node's program.
    pub version: String,
}

impl Hello {
    /// Returns whether the node serves the requests in [`json`].
    pub(crate) fn has_json_service(&self) -> bool {
        Level::of_program(&self.version) > Level::FIRST
    }
}
