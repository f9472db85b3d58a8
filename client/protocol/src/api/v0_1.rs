//! The service of release 0.1.0, whose bincode messages cannot be extended. Nodes still serve it to older programs, and
//! clients use it with older nodes. Each of its requests has a [`Call`](super::call::Call) with the same meaning.

use std::time::Duration;

use cairn_store::name::Name;
use cairn_store::node::NodeName;

use super::{
    ClaimRequest, Claimed, ClusterStatus, Drain, Error, GlobalStatus, Health, Hello, JoinRequest, Joined,
    ListRequest, LoadRequest, Loaded, NodeInfo, PeerInfo, PinRequest, Progress, Recovery, ReleaseRequest, Removal,
    RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs, RestoreRequest, SaveRequest, Saved, SegmentDetail,
    SegmentSummary, UnpinRequest, WatchRequest, Watched,
};

/// The start of the only reason in a reply of [`Cairn::health`] to a caller without the right to ask.
pub const HEALTH_DENIED: &str = "access denied: ";

/// The RPC service of release 0.1.0.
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
