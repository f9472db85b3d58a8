//! Assembly, start-up and shutdown of a node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::{ClusterId, CopyId};
use cairn_store::level::Level;
use cairn_store::node::Profile;
use futures::FutureExt;
use futures::future::Shared;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::RaftLogStorage;
use openraft::{Config, RaftLogReader, SnapshotPolicy};
use tokio::sync::{oneshot, watch};

use crate::cluster::Cluster;
use crate::cluster::encrypted::Port;
use crate::cluster::identity::Identity;
use crate::cluster::keyring::KeyStore;
use crate::cluster::links::Links;
use crate::cluster::network::Network;
use crate::cluster::spacing::Spacing;
use crate::core::Core;
use crate::env::catalogue::Held;
use crate::env::{Env, Listener, seeded};
use crate::history::HistorySetup;
use crate::raft::machine::Machine;
use crate::raft::types::{LogId, Vote};
use crate::raft::{Raft, Types, View};
use crate::service::http;
use crate::service::listen::listen;
use crate::support::limits::Limits;
use crate::support::stop::Fault;
use crate::{background, commit_log};

/// Settings for starting a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The profile that the node registers, with its advertised addresses.
    pub profile: Profile,
    /// Listen addresses of the service, as `HOST:PORT` or `unix:PATH`. At least one is required.
    pub rpc: Vec<String>,
    /// Listen address of the data plane.
    pub data: String,
    /// Listen address for health and metrics. `None` disables HTTP.
    pub http: Option<String>,
    /// Limits, time-outs and intervals.
    pub limits: Limits,
    /// Raft's timing and snapshot settings.
    pub raft: RaftTimes,
    /// The highest level that this program supports. Only the simulation lowers it, to imitate an older release.
    pub supports: Level,
    /// The settings of the histories in global storage, if this node has any.
    pub history: Option<HistorySetup>,
}

/// Raft's timing and snapshot settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimes {
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election time-out.
    pub election_min: Duration,
    /// Maximum election time-out.
    pub election_max: Duration,
    /// Number of entries between snapshots.
    pub snapshot_every: u64,
    /// Number of entries kept behind a snapshot for lagging members. It must cover the entries that arrive while a
    /// member receives a snapshot, or that member immediately needs another one.
    pub log_kept: u64,
    /// Size of the entries after which a snapshot is due, and which is kept behind it, whatever their number. In bytes.
    pub log_span_bytes: u64,
}

impl Default for RaftTimes {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(150),
            election_min: Duration::from_millis(600),
            election_max: Duration::from_millis(1200),
            snapshot_every: 20_000,
            log_kept: 100_000,
            log_span_bytes: 128 << 20,
        }
    }
}

/// Time-out for sending one frame of a snapshot, and for installing it, in milliseconds.
const SNAPSHOT_MS: u64 = 60_000;
/// Maximum number of entries in one message.
const APPEND_MAX: u64 = 256;
/// Time that a shutdown waits for each of Raft, the journal and the catalogue.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node.
pub struct Node {
    /// State shared by the node's parts.
    pub core: Arc<Core>,
    /// Completes when the journal has been drained for a shutdown.
    journal: Shared<oneshot::Receiver<()>>,
}

/// The parts from which a node is launched.
struct NodeParts {
    raft: Raft,
    view: watch::Receiver<View>,
    links: Arc<Links>,
    /// Local copies that belong to another cluster.
    foreign: Vec<CopyId>,
    /// The commit logs of the previous process.
    logs: commit_log::Scanned,
    /// Listeners of the service.
    services: Vec<Box<dyn Listener>>,
    /// Listener of the data plane.
    data: Box<dyn Listener>,
    /// Listener for health and metrics, if enabled.
    http: Option<Box<dyn Listener>>,
}

impl Node {
    /// Starts a node: binds its ports, cleans up its disk, opens its state, and spawns its background loops.
    ///
    /// # Errors
    /// The disk, log or snapshot is unusable, or an address cannot be bound.
    pub async fn start(
        settings: Settings,
        identity: Identity,
        env: Env,
        log: impl RaftLogStorage<Types>,
    ) -> io::Result<Self> {
        let seed = env.rng.next();
        seeded(seed, Self::assemble(settings, identity, env, log)).await
    }

    async fn assemble(
        settings: Settings,
        identity: Identity,
        env: Env,
        mut log: impl RaftLogStorage<Types>,
    ) -> io::Result<Self> {
        // Bind first, so that an address in use fails before the slow disk scan.
        let mut services: Vec<Box<dyn Listener>> = Vec::new();
        for address in &settings.rpc {
            services.push(bind(&env, address).await?);
        }
        let data = bind(&env, &settings.data).await?;
        let http = match &settings.http {
            Some(address) => Some(bind(&env, address).await?),
            None => None,
        };
        let foreign = tidy(&env, identity.cluster).await?;

        let cluster = identity.cluster;
        let part_bytes = settings.limits.log_part_bytes;
        let logs = env.on_disk(move |disk| commit_log::scan(disk, cluster, part_bytes)).await?;
        let machine = Machine::open(env.clone())?;
        let view = machine.watch();
        let applied = view.borrow().applied;
        check_span(&mut log, applied).await?;
        check_log(&env, &identity, &mut log, applied.is_some()).await?;
        let keys = KeyStore::open(env.clone(), identity.incarnation).await?;
        let spacing = Spacing::new(settings.raft.heartbeat, &settings.limits);
        let links = Links::new(
            env.clone(),
            identity.clone(),
            keys,
            spacing,
            &settings.limits,
            settings.supports,
            view.clone(),
        );
        let network = Network { env: env.clone(), links: links.clone(), me: identity.node };
        let config = Arc::new(config(&identity, settings.raft)?);
        let raft = Raft::new(identity.node.0, config, network, log, machine).await.map_err(io::Error::other)?;
        Ok(Self::launch(
            settings,
            identity,
            env,
            NodeParts { raft, view, links, foreign, logs, services, data, http },
        ))
    }

    /// Builds the [`Core`] and spawns all of the node's tasks.
    ///
    /// This function is neither generic nor `async`, so it is compiled once with this crate instead of in each
    /// binary.
    fn launch(settings: Settings, identity: Identity, env: Env, parts: NodeParts) -> Self {
        let NodeParts { raft, view, links, foreign, logs, services, data, http } = parts;
        let limits = settings.limits;
        let cluster = Cluster::new(env.clone(), limits, identity, settings.profile, raft, view, links);
        let core = Arc::new(Core::new(env, limits, settings.supports, cluster, foreign, settings.history.clone()));
        core.logs.recover(logs);
        for listener in services {
            core.env.spawn(serve(core.clone(), listener, Port::Rpc));
        }
        core.env.spawn(serve(core.clone(), data, Port::Data));
        if let Some(http) = http {
            core.env.spawn(http::serve(core.clone(), http));
        }
        core.env.spawn(watch_raft(core.clone(), settings.raft.log_span_bytes));
        background::start(&core);
        if let Some(histories) = core.histories.clone().filter(|_| core.limits.layout.has_histories()) {
            core.env.spawn(histories.clone().collect_drafts());
            core.env.spawn(histories.follow_pins(core.limits.archive));
        }
        let RaftTimes { heartbeat, election_max, .. } = settings.raft;
        core.env.spawn(background::member::succession::watch_leader(core.clone(), heartbeat, election_max));
        Self { journal: background::local::journal::start(&core).shared(), core }
    }

    /// Runs until a shutdown is requested or a fault occurs.
    ///
    /// # Errors
    /// The fault that stopped the node.
    pub async fn run(&self) -> Result<(), Fault> {
        let reason = self.core.stop.wait().await;
        let core = &self.core;
        background::local::repeats::log_counts(core);
        let _ = core.env.timeout(SHUTDOWN_TIMEOUT, core.cluster.raft.shutdown()).await;
        if reason.is_ok() {
            // A stopped node should have plain files only. Otherwise, the next start replays the journal.
            let _ = core.env.timeout(SHUTDOWN_TIMEOUT, self.journal.clone()).await;
            let catalogue = core.env.catalogue.clone();
            // The time-out is needed because transfers may occupy all blocking threads.
            let _ = core.env.timeout(SHUTDOWN_TIMEOUT, core.env.blocking(move || catalogue.flush())).await;
        }
        reason
    }
}

async fn bind(env: &Env, address: &str) -> io::Result<Box<dyn Listener>> {
    env.net.listen(address).await.map_err(|e| io::Error::new(e.kind(), format!("cannot listen on {address}: {e}")))
}

/// Serves a port. Until the cluster exists, connections wait in the listener's queue.
async fn serve(core: Arc<Core>, listener: Box<dyn Listener>, port: Port) {
    background::member::founding::until_founded(&core).await;
    listen(core, listener, port).await;
}

/// Checks that the snapshot covers all purged entries. Entries are purged only behind a durable snapshot, so a gap
/// means that the snapshot was lost or replaced by an older one. The node would then build a state that never
/// existed.
async fn check_span(log: &mut impl RaftLogStorage<Types>, applied: Option<LogId>) -> io::Result<()> {
    let purged = log.get_log_state().await?.last_purged_log_id;
    if purged <= applied {
        return Ok(());
    }
    let index = |id: Option<LogId>| id.map_or("none".into(), |id| id.index.to_string());
    let lost = format!(
        "the log is purged up to entry {}, but the snapshot ends at {}: the snapshot was lost",
        index(purged),
        index(applied)
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, lost))
}

/// Initialises the log of a node that has never run, and refuses to start a node that has lost its log. Without its
/// vote, such a node could vote twice in one term and undo committed entries.
///
/// Safety depends on the order: an empty vote is made durable, then the `log-begun` marker, and only then does Raft
/// start. A power cut therefore never leaves the marker without a vote, and a node without the marker has made no
/// promises.
async fn check_log(
    env: &Env,
    identity: &Identity,
    log: &mut impl RaftLogStorage<Types>,
    restored: bool,
) -> io::Result<()> {
    let incarnation = identity.incarnation;
    let begun = env.on_disk(move |disk| disk.log_was_begun(incarnation)).await?;
    if log.get_log_reader().await.read_vote().await?.is_none() {
        // A snapshot or a copy also proves an earlier run, in case the marker was lost with the log.
        let catalogue = env.catalogue.clone();
        if begun || restored || !env.blocking(move || catalogue.page(None, 1)).await??.is_empty() {
            let lost = "the log is empty, but this node has run before: the log was lost, including the node's vote";
            return Err(io::Error::new(io::ErrorKind::InvalidData, lost));
        }
        // Raft treats this vote the same as no vote.
        log.save_vote(&Vote::new(0, identity.node.0)).await?;
    }
    if !begun {
        env.on_disk(move |disk| disk.mark_log_begun(incarnation)).await?;
    }
    Ok(())
}

/// Removes unfinished copies and reconciles the catalogue with the files. Copies of other clusters are kept (R1) and
/// returned.
async fn tidy(env: &Env, cluster: ClusterId) -> io::Result<Vec<CopyId>> {
    let catalogue = env.catalogue.clone();
    env.on_disk(move |disk| {
        // Needed only to log the copies that the scan quarantines.
        let aside = disk.quarantined().unwrap_or_default();
        let (mut ours, mut others) = (Vec::new(), Vec::new());
        disk.scan(&mut |info| match info.cluster == cluster {
            true => ours.push(Held::from(&info)),
            false => others.push((info.copy, info.cluster)),
        })?;
        disk.remove_tars()?;
        for copy in disk.quarantined().unwrap_or_default().difference(&aside) {
            tracing::warn!(%copy, "quarantined a copy with a damaged block table");
        }
        if let Some((_, cluster)) = others.first() {
            let copies = others.len();
            tracing::info!(copies, %cluster, "found copies of another cluster; only a cluster restored from its backup adopts them");
        }
        catalogue.replace(&ours)?;
        Ok(others.into_iter().map(|(copy, _)| copy).collect())
    })
    .await
}

fn config(identity: &Identity, times: RaftTimes) -> io::Result<Config> {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: identity.cluster.to_string(),
        heartbeat_interval: millis(times.heartbeat),
        election_timeout_min: millis(times.election_min),
        election_timeout_max: millis(times.election_max),
        install_snapshot_timeout: SNAPSHOT_MS,
        max_payload_entries: APPEND_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(times.snapshot_every),
        max_in_snapshot_log_to_keep: times.log_kept,
        enable_pre_vote: Some(true),
        // A leader can commit an entry on its followers' fsyncs before its own. If it lost that entry and resumed
        // leading in the same term, it would reuse the index for another entry. It must therefore win a new election
        // among the nodes that have the entry.
        enable_leader_restore: Some(false),
        // A follower's disk may lose entries that it reported as durable. The leader then resends them, instead of
        // stopping or abandoning the follower.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
    .validate()
    .map_err(io::Error::other)
}

/// Bounds the log while Raft runs, and stops the node when Raft fails.
async fn watch_raft(core: Arc<Core>, log_span_bytes: u64) {
    // The full metrics would wake this task several times for each entry.
    let mut role = core.cluster.raft.server_metrics();
    tokio::select! {
        biased;
        () = async { while role.changed().await.is_ok() {} } => {}
        () = background::local::log_size::bound_log(&core, log_span_bytes) => {}
    }
    if !core.stop.is_set() {
        let fatal = core.cluster.raft_metrics.borrow_watched().running_state.clone().err();
        core.stop.fault(fatal.map_or_else(|| "raft has stopped".into(), |fatal| format!("raft failed: {fatal}")));
    }
}
