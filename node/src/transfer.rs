//! The data plane: payloads travel directly between nodes, never through Raft.
//!
//! The owner of a new version *pushes* it to each holder, and gets a receipt. A loader *pulls* a version from holders.
//! Either way, the receiver requests only the bytes that it lacks ([`cairn_client_protocol::wire::ranges`]). A cluster that may
//! still contain nodes of 0.1.0 sends whole files instead.
//!
//! **Whole operations**
//! - [`fetch`]: gets a version into local storage; [`archive`]: gets a version into global storage;
//! - [`remote_task`]: runs either for another member;
//! - [`spool_upload`]: writes the file of a client without a spool into this node's;
//! - [`backup`]: sends the replicated state to a client.
//!
//! **The two sides of a transfer**
//! - [`push`] and [`receive`]; [`small`]: both sides for a small copy, in one message;
//! - [`patch`]: both sides of either, if the receiver has a similar version;
//! - [`catch_up`]: the long pushes to a node that lacks the parent of a patch; [`slow_nodes`]: the targets to avoid;
//! - [`pull`] and [`serve`], which can resume at any block;
//! - `relay`: a link in a chain, on which a holder passes on what it has received;
//! - `range_receiver`: collects a push from the cheapest sources; `range_sender`: answers its requests.
//!
//! **Their means**
//! - [`port`]: serves the requests of a connection in sequence; `request`: starts one, on a kept connection if possible;
//! - `partial_copy`: a copy that is being written; `base`: the earlier version whose unchanged blocks it takes;
//! - [`digest`]: computes the block table and digest of a source in one pass; `packed`: the payload of a range;
//! - `verified`: verifies versions that share blocks;
//! - [`stream`]: transfers payloads over any async stream, for connections without a faster method.

pub mod archive;
pub mod backup;
mod base;
pub mod catch_up;
pub mod digest;
pub mod fetch;
mod packed;
mod partial_copy;
pub mod patch;
pub mod port;
pub mod pull;
pub mod push;
mod range_receiver;
mod range_sender;
pub mod receive;
mod relay;
pub mod remote_task;
mod request;
pub mod serve;
pub mod slow_nodes;
pub mod small;
pub mod spool_upload;
pub mod stream;
mod verified;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::wire::{self, Frame, Refusal, RefusalCode, WireError};
use cairn_store::disk::small_copy_id;
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::level::Level;
use cairn_store::segment::Version;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::access::gate::caller::{Caller, Share};
use crate::cluster::Cluster;
use crate::commit_log::Logs;
use crate::env::{Env, Stream};
use crate::global::GlobalStorage;
use crate::history::Histories;
use crate::storage::in_use::Versions;
use crate::storage::{Storage, refusal};
use crate::support::limits::Limits;
use crate::support::metrics::Metrics;

/// Error text for a quarantined copy.
pub(crate) const QUARANTINED: &str = "its copy is in quarantine: its bytes failed verification";

/// A place among the caller's concurrent transfers, and one among those that this node serves.
type ServePermit = (Share, OwnedSemaphorePermit);

/// This node's transfers of payloads: their permits, and the parts of the node between which they run.
pub struct Transfers {
    pub(crate) env: Env,
    pub(crate) limits: Limits,
    metrics: Metrics,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) storage: Arc<Storage>,
    pub(crate) global: Arc<GlobalStorage>,
    /// `None` in the plain layout, or without global storage.
    histories: Option<Arc<Histories>>,
    pub(crate) logs: Arc<Logs>,
    /// Permits for transfers that peers start: incoming pushes and outgoing loads.
    serving: Arc<Semaphore>,
    /// Permits for outgoing pushes. They are separate from `serving`, because two nodes that push to each other could
    /// otherwise deadlock.
    pushing: Semaphore,
    /// Permits for saves, held until all copies are written. They bound the use of the blocking thread pool.
    pub saving: Arc<Semaphore>,
    /// Permits for loads, which also use the blocking thread pool.
    pub loading: Semaphore,
    /// Versions that this node is fetching for a repair.
    pub fetched: Versions,
    /// Acknowledged versions whose remaining copies are still being pushed.
    pub pushed: Versions,
    /// The pushes of large patched versions.
    pub catch_ups: catch_up::CatchUps,
    /// The nodes at which a push has stalled.
    pub slow_nodes: slow_nodes::SlowNodes,
    /// The stacks in which repairs have verified their new copies.
    repaired: verified::VerifiedStacks,
    /// The copies that this node is receiving and passing on.
    relays: relay::Relays,
}

impl Transfers {
    /// Creates the handle with all permits free.
    pub fn new(
        env: Env,
        limits: Limits,
        metrics: Metrics,
        cluster: Arc<Cluster>,
        storage: Arc<Storage>,
        (global, histories): (Arc<GlobalStorage>, Option<Arc<Histories>>),
        logs: Arc<Logs>,
    ) -> Self {
        Self {
            catch_ups: catch_up::CatchUps::new(env.clone(), limits),
            slow_nodes: slow_nodes::SlowNodes::default(),
            repaired: verified::VerifiedStacks::default(),
            env,
            limits,
            metrics,
            cluster,
            storage,
            global,
            histories,
            logs,
            serving: Arc::new(Semaphore::new(limits.transfers)),
            pushing: Semaphore::new(limits.transfers),
            saving: Arc::new(Semaphore::new(limits.transfers)),
            loading: Semaphore::new(limits.transfers),
            fetched: Versions::default(),
            pushed: Versions::default(),
            relays: relay::Relays::default(),
        }
    }

    /// Sends a reply within the idle time-out, so that a peer that does not read cannot hold a permit for ever.
    async fn send_reply<B: Frame>(&self, stream: &mut Box<dyn Stream>, answer: &B) -> Result<(), WireError> {
        let late = || Err(WireError::Io(ErrorKind::TimedOut.into()));
        self.env.timeout(self.limits.idle, wire::send(stream, answer)).await.unwrap_or_else(late)
    }

    /// Receives a frame within `limit`.
    async fn receive_frame<B: Frame>(&self, stream: &mut Box<dyn Stream>, limit: Duration) -> Result<B, WireError> {
        let late = || Err(WireError::Io(ErrorKind::TimedOut.into()));
        self.env.timeout(limit, wire::receive(stream)).await.unwrap_or_else(late)
    }

    /// Returns whether all members understand the transfers of 0.2.0 (R18).
    pub fn members_know_ranges(&self) -> bool {
        self.cluster.links.level() >= Level::RANGES
    }

    /// Returns whether a copy of `size` bytes travels in one message and goes through the journal.
    pub fn is_small(&self, size: u64) -> bool {
        size <= self.limits.small_bytes && self.members_know_ranges()
    }

    /// Returns whether a version of `size` bytes may travel as a patch (R18).
    pub fn may_patch(&self, size: u64) -> bool {
        self.limits.uses_patches && !self.is_small(size) && self.cluster.links.level() >= Level::PATCHES
    }

    /// Returns whether a version of `size` bytes may travel as a patch, and would take long to transfer whole.
    pub fn is_large(&self, size: u64) -> bool {
        self.may_patch(size) && size >= self.limits.large_bytes
    }

    /// Returns whether saves through this node are still making copies of a version, or a holder for its segment. A
    /// node may never catch up, so the latter delays only the repair of recent versions without a pin.
    pub fn is_pushed(&self, segment: SegmentId, version: Version) -> bool {
        let is_passing = || {
            let state = self.cluster.now().state;
            let head = state.segments.get(&segment).and_then(|segment| segment.versions.get(&segment.head));
            state.version(segment, version).zip(head).is_some_and(|(record, head)| {
                let age = Duration::from_millis(head.created.0.saturating_sub(record.created.0));
                !record.pinned && age < catch_up::PARENT_TIME
            })
        };
        self.pushed.is_held(segment, version) || self.catch_ups.is_active(segment) && is_passing()
    }

    /// Returns the id for a new copy of `size` bytes.
    pub fn copy_id(&self, size: u64) -> CopyId {
        if self.is_small(size) { small_copy_id(self.env.copy_id()) } else { self.env.copy_id() }
    }

    /// Acquires a permit to serve a transfer, within the fair share of `caller`.
    async fn acquire_serve_permit_for(&self, caller: &Caller) -> Option<ServePermit> {
        let permits =
            async { Some((caller.transfer_share().await, self.serving.clone().acquire_owned().await.ok()?)) };
        self.env.timeout(self.limits.idle / 2, permits).await?
    }

    /// Acquires a permit to serve a transfer. Gives up after half the idle time-out, before the peer does.
    pub async fn acquire_serve_permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.serving.clone().acquire_owned();
        self.env.timeout(self.limits.idle / 2, permit).await?.ok()
    }
}

/// Returns the refusal of a transfer that got no permit.
fn too_busy() -> Refusal {
    refusal(RefusalCode::Busy, "this node has reached its limit of concurrent transfers")
}
