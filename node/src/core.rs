//! State and limits that all parts of a running node share.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::api::{Loaded, Saved};
use cairn_store::archive::Policy;
use cairn_store::id::{NodeId, SegmentId};
use cairn_store::level::Level;
use cairn_store::node::Profile;
use cairn_store::segment::Version;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::{Mutex, Semaphore, watch};
use uuid::Uuid;

use crate::agents::Agents;
use crate::env::{Env, PayloadLimits};
use crate::errand::Report;
use crate::identity::Identity;
use crate::jobs::Jobs;
use crate::links::Links;
use crate::metrics::Metrics;
use crate::name_locks::Turns;
use crate::raft::{Raft, Types, View};
use crate::stop::Stop;
use crate::storage::Storage;
use crate::tier::Tier;
use crate::versions::Versions;
use crate::work::adopt::ForeignCopies;
use crate::work::repair::RepairJobs;
use crate::work::space::Space;
use crate::work::verify::Verifications;

/// Limits, time-outs and intervals of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of concurrent transfers. Applies separately to transfers that peers start, to this node's
    /// pushes, to saves, and to loads.
    pub transfers: usize,
    /// Maximum number of client connections per port.
    pub connections: usize,
    /// Maximum number of concurrent requests per connection.
    pub requests: usize,
    /// Time-out of a connection's handshake.
    pub handshake: Duration,
    /// Time without progress after which a transfer is aborted.
    pub idle: Duration,
    /// Minimum average rate of a transfer, in bytes per second. Slower transfers are aborted.
    pub rate_min: u64,
    /// Disk space that saves leave free, in bytes (R17).
    pub reserve: u64,
    /// Time without a heartbeat reply after which the leader marks a node down.
    pub down_after: Duration,
    /// Log time for which a node must be down before its copies are re-replicated.
    pub repair_after: Duration,
    /// Maximum rate of repair transfers to a node, in bytes per second.
    pub repair_rate: u64,
    /// Maximum number of concurrent repair transfers to a node.
    pub repair_transfers: usize,
    /// Period in which every copy on this node is scrubbed once.
    pub scrub_period: Duration,
    /// Maximum rate of scrubbing, in bytes per second.
    pub scrub_rate: u64,
    /// Archive policy of segments that have none of their own.
    pub archive: Policy,
    /// Maximum number of concurrent background uploads to global storage.
    pub archive_transfers: usize,
    /// Maximum rate of background uploads, in bytes per second.
    pub archive_rate: u64,
    /// Interval between scans of global storage for unreferenced objects.
    pub sweep_every: Duration,
    /// Interval between metadata backups to global storage.
    pub backup_every: Duration,
    /// Number of metadata backups to keep.
    pub backups: usize,
    /// Interval at which an idle leader appends an empty entry to advance log time (R4).
    pub tick: Duration,
    /// Polling interval of the background workers.
    pub work: Duration,
}

impl Limits {
    /// Returns the limits of one transfer.
    pub fn payload(&self) -> PayloadLimits {
        PayloadLimits { idle: self.idle, rate_min: self.rate_min, rate_max: 0 }
    }

    /// Returns the limits of one repair transfer, which gets an equal share of the repair rate.
    pub fn repair_payload(&self) -> PayloadLimits {
        let transfers = u64::try_from(self.repair_transfers).unwrap_or(u64::MAX).max(1);
        PayloadLimits { rate_max: (self.repair_rate / transfers).max(1), ..self.payload() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            transfers: 64,
            connections: 4096,
            requests: 1024,
            handshake: Duration::from_secs(5),
            idle: Duration::from_secs(15),
            rate_min: 64 << 10,
            reserve: 64 << 20,
            down_after: Duration::from_secs(3),
            repair_after: Duration::from_secs(600),
            repair_rate: 32 << 20,
            repair_transfers: 2,
            scrub_period: Duration::from_secs(7 * 24 * 3600),
            scrub_rate: 32 << 20,
            archive: Policy::Background,
            archive_transfers: 2,
            archive_rate: 64 << 20,
            sweep_every: Duration::from_secs(3600),
            backup_every: Duration::from_secs(3600),
            backups: 24,
            tick: Duration::from_secs(10),
            work: Duration::from_millis(500),
        }
    }
}

/// State that all parts of a running node share.
pub struct Core {
    /// Access to the clock, network, disk and other external resources.
    pub env: Env,
    /// Identity of this node.
    pub identity: Identity,
    /// Id of this process, new at every start.
    pub process: Uuid,
    /// The profile that this node registers with the cluster.
    pub profile: Profile,
    /// The highest level that this program supports.
    pub supports: Level,
    /// Limits, time-outs and intervals.
    pub limits: Limits,
    /// Handle of the Raft instance.
    pub raft: Raft,
    /// Raft's current status: term, leader and log positions.
    pub raft_metrics: WatchReceiverOf<Types, openraft::RaftMetrics<Types>>,
    /// The newest applied state.
    pub view: watch::Receiver<View>,
    /// Connections to other members.
    pub links: Arc<Links>,
    /// The node's shutdown signal.
    pub stop: Stop,
    /// Permits for transfers that peers start: incoming pushes and outgoing loads.
    pub serving: Arc<Semaphore>,
    /// Permits for outgoing pushes. They are separate from `serving`, because two nodes that push to each other could
    /// otherwise deadlock.
    pub pushing: Arc<Semaphore>,
    /// Permits for saves, held until all copies are written. They bound the use of the blocking thread pool.
    pub saving: Arc<Semaphore>,
    /// Permits for loads, which also use the blocking thread pool.
    pub loading: Semaphore,
    /// Permits for requests that scan all segments.
    pub scanning: Arc<Semaphore>,
    /// Operations in progress on local storage.
    pub storage: Storage,
    /// Local copies that belong to former clusters.
    pub foreign_copies: ForeignCopies,
    /// Copies that are being verified.
    pub verifications: Verifications,
    /// The latest measurement of free disk space.
    pub space: Space,
    /// This node's access to global storage.
    pub tier: Arc<Tier>,
    /// The failover agents on this machine.
    pub agents: Agents,
    /// Counters and histograms for `/metrics`.
    pub metrics: Metrics,
    /// Running and recently finished saves.
    pub saves: Arc<Jobs<Saved>>,
    /// Running and recently finished loads.
    pub loads: Arc<Jobs<Loaded>>,
    /// Running and recently finished tasks that leaders assigned to this node for repairs.
    pub errands: Arc<Jobs<Report>>,
    /// Repair tasks that this node has assigned to members while it is the leader.
    pub repair_jobs: RepairJobs,
    /// Permits for repair transfers to this node. The limit holds across changes of leader.
    pub repairing: Semaphore,
    /// Permits for verifying a copy before a surplus copy is deleted. They are separate from `repairing`, so that
    /// verification never delays a repair.
    pub verifying: Semaphore,
    /// Versions that this node is fetching for a repair.
    pub fetched: Versions,
    /// Acknowledged versions whose remaining copies are still being pushed.
    pub pushed: Versions,
    /// Per-name locks that allow one save at a time.
    pub names: Turns,
    /// Lock that the leader holds while it appends a command that changes or lists the members.
    pub members: Mutex<()>,
}

impl Core {
    /// Returns the newest locally applied state, which may be stale.
    pub fn now(&self) -> View {
        self.view.borrow().clone()
    }

    /// Waits until a committed version is deleted. Never returns if this node stops first.
    pub async fn until_deleted(&self, segment: SegmentId, version: Version) {
        let went = |view: &View| match view.state.segments.get(&segment) {
            // This node may not have applied the version's commit yet.
            Some(segment) => segment.head >= version && !segment.versions.contains_key(&version),
            None => view.state.gone.contains_key(&segment),
        };
        if self.view.clone().wait_for(went).await.is_err() {
            std::future::pending().await
        }
    }

    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.identity.node
    }

    /// Returns a node's name for messages, or its id if the name is unknown.
    pub fn name_of(&self, node: NodeId) -> String {
        let view = self.view.borrow();
        view.state.name_of(node).map_or_else(|| node.to_string(), ToString::to_string)
    }
}
