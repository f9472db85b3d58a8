//! The parts of a running node, assembled for the request handlers and the background loops.
//!
//! - [`repair_jobs`]: the leader's running repairs;
//! - [`agent_status`]: the failover agents on this machine; `applications`: those of all members;
//! - `survey`, [`census`]: the problems of all segments, and their numbers;
//! - [`finish`]: the wait for the pending uploads, at a stop or on request;
//! - [`pace`]: lets periodic tasks rest while the state does not change;
//! - `state_sizes`: the files and bytes that each application has saved.

pub mod agent_status;
pub(crate) mod applications;
pub mod census;
pub mod finish;
pub mod pace;
pub mod repair_jobs;
pub(crate) mod state_sizes;
pub(crate) mod survey;

use std::sync::Arc;

use cairn_client_protocol::api::history::Taking;
use cairn_client_protocol::api::{Loaded, Saved};
use cairn_store::id::{CopyId, NodeId};
use cairn_store::level::Level;
use cairn_store::name::Name;
use tokio::sync::{Mutex, Semaphore};
use uuid::Uuid;

use crate::access::gate::Gate;
use crate::cluster::Cluster;
use crate::commit_log::Logs;
use crate::core::agent_status::Agents;
use crate::core::applications::Assessments;
use crate::core::repair_jobs::RepairJobs;
use crate::core::state_sizes::StateSizes;
use crate::core::survey::SurveyCache;
use crate::env::Env;
use crate::global::GlobalStorage;
use crate::history::{Histories, HistorySetup};
use crate::raft::View;
use crate::storage::Storage;
use crate::support::jobs::Jobs;
use crate::support::limits::Limits;
use crate::support::metrics::Metrics;
use crate::support::stop::Stop;
use crate::support::turns::Turns;
use crate::transfer::Transfers;
use crate::transfer::remote_task::RemoteTasks;

/// Maximum number of concurrent requests that scan all segments. Each keeps one processor busy.
const SCANS_MAX: usize = 2;
/// Maximum number of concurrent pings of all callers. Each needs a descriptor.
pub const PINGS_MAX: usize = 256;

/// The parts of a running node. From `cluster` to `remote_tasks`, each part uses only those before it.
pub struct Core {
    /// Access to the clock, network, disk and other external resources.
    pub env: Env,
    /// Limits, time-outs and intervals.
    pub limits: Limits,
    /// Id of this process, new at every start.
    pub process: Uuid,
    /// The highest level that this program supports.
    pub supports: Level,
    /// The node's shutdown signal.
    pub stop: Stop,
    /// Counters and histograms for `/metrics`.
    pub metrics: Metrics,
    /// Raft, the applied state, and the other members.
    pub cluster: Arc<Cluster>,
    /// Admission of connections, and the rights of their peers.
    pub gate: Arc<Gate>,
    /// Local storage.
    pub storage: Arc<Storage>,
    /// Commit logs.
    pub logs: Arc<Logs>,
    /// Global storage.
    pub global: Arc<GlobalStorage>,
    /// The histories in global storage. `None` in the plain layout, or without global storage.
    pub histories: Option<Arc<Histories>>,
    /// Transfers of payloads.
    pub transfers: Arc<Transfers>,
    /// Tasks that this node runs for repairs and uploads.
    pub remote_tasks: Arc<RemoteTasks>,
    /// Requests of clients.
    pub requests: Requests,
    /// Repair steps that this node has delegated as the leader.
    pub repair_jobs: RepairJobs,
    /// The failover agents on this machine.
    pub agents: Agents,
    pub(crate) assessments: Assessments,
    pub(crate) surveys: Arc<Mutex<SurveyCache>>,
    pub(crate) state_sizes: StateSizes,
}

/// The requests of clients that this node is serving.
pub struct Requests {
    /// Running and recently finished saves.
    pub saves: Arc<Jobs<Saved>>,
    /// Running and recently finished loads.
    pub loads: Arc<Jobs<Loaded>>,
    /// Running and recently finished takes of histories.
    pub takes: Arc<Jobs<Taking>>,
    /// Running and recently finished reads and releases of histories.
    pub history_transfers: Arc<Jobs<()>>,
    /// Per-name locks that allow one save at a time.
    pub names: Turns<Name>,
    /// Permits for requests that scan all segments.
    pub scanning: Arc<Semaphore>,
    /// Permits for the connections that `cluster peers` opens.
    pub pinging: Semaphore,
}

impl Core {
    /// Builds the other parts on top of `cluster`. `foreign` lists the local copies that belong to other clusters.
    pub fn new(
        env: Env,
        limits: Limits,
        supports: Level,
        cluster: Cluster,
        foreign: Vec<CopyId>,
        history: Option<HistorySetup>,
    ) -> Self {
        let metrics = Metrics::default();
        let cluster = Arc::new(cluster);
        let gate = Arc::new(Gate::new(env.clone(), limits, cluster.clone()));
        let storage = Arc::new(Storage::new(env.clone(), limits, metrics.clone(), cluster.clone(), foreign));
        let global =
            Arc::new(GlobalStorage::new(env.clone(), limits, metrics.clone(), cluster.clone(), storage.clone()));
        let histories = history.map(|setup| {
            Arc::new(Histories::new(env.clone(), cluster.clone(), storage.clone(), global.clone(), setup))
        });
        let logs = Arc::new(Logs::new(env.clone(), limits, cluster.clone(), storage.clone()));
        let transfers = Arc::new(Transfers::new(
            env.clone(),
            limits,
            metrics.clone(),
            cluster.clone(),
            storage.clone(),
            (global.clone(), histories.clone()),
            logs.clone(),
        ));
        let remote_tasks = Arc::new(RemoteTasks::new(env.clone(), limits, transfers.clone()));
        let requests = Requests {
            saves: Arc::default(),
            loads: Arc::default(),
            takes: Arc::default(),
            history_transfers: Arc::default(),
            names: Turns::default(),
            scanning: Arc::new(Semaphore::new(SCANS_MAX)),
            pinging: Semaphore::new(PINGS_MAX),
        };
        Self {
            process: env.uuid(),
            env,
            limits,
            supports,
            stop: cluster.stop.clone(),
            metrics,
            cluster,
            gate,
            storage,
            logs,
            global,
            histories,
            transfers,
            remote_tasks,
            requests,
            repair_jobs: RepairJobs::default(),
            agents: Agents::default(),
            assessments: Assessments::default(),
            surveys: Arc::default(),
            state_sizes: StateSizes::default(),
        }
    }

    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.cluster.me()
    }

    /// Returns the newest locally applied state, which may be stale.
    pub fn now(&self) -> View {
        self.cluster.now()
    }

    /// Returns whether this is the node of `--to`. No other process keeps its files open, and the bucket has the history.
    pub(crate) fn serves_one_agent(&self) -> bool {
        self.histories.as_ref().is_some_and(|it| it.setup.serves_one_agent())
    }
}
