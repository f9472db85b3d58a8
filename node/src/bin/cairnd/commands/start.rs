//! `cairnd start`: runs a node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_node::background::member::seek::seek;
use cairn_node::cluster::keyring::Keyring;
use cairn_node::config::Config;
use cairn_node::core::Core;
use cairn_node::core::finish::{finish_uploads, report_missing};
use cairn_node::env::Env;
use cairn_node::env::catalogue::SledCatalogue;
use cairn_node::env::real::{SocketNet, SystemClock, SystemRng, TokioSpawn};
use cairn_node::history::HistoryRole;
use cairn_node::node::{Node, Settings};
use cairn_node::raft::log::{LogTuning, WalLog};
use cairn_node::support::stop::Fault;
use cairn_store::disk::Disk;
use cairn_store::id::NodeId;
use sd_notify::NotifyState;

use crate::args::StartArgs;
use crate::commands::first_keys;
use crate::data_dir::local_keys::{self, Publisher};
use crate::data_dir::{Folder, advice, is_removed, owner, role, seed, spool};
use crate::failure::{CONFLICT, Failure};
use crate::logs;
#[cfg(all(feature = "crash-points", debug_assertions))]
use crate::process::crash;
use crate::process::signals::Signals;
use crate::process::{descriptors, parent};

/// Bounds of the number of worker threads, which is otherwise one per core. Each thread has its own allocator memory.
const WORKERS_MIN: usize = 2;
const WORKERS_MAX: usize = 4;
/// Blocking threads per unit of `limits.transfers`: one for an incoming payload, one for an outgoing payload, three
/// for the parts of a load, and two for a save (hashing and the local copy).
const BLOCKING_PER_TRANSFER: usize = 7;
const BLOCKING_SPARE: usize = 64;
/// Size of each file of an embedded node's log, in bytes. The newest one is also held in memory.
const EMBEDDED_CHUNK_BYTES: usize = 1 << 20;
/// Space that an embedded node sets aside for its next start, in bytes.
const EMBEDDED_BALLAST_BYTES: u64 = 4 << 20;
/// Time that blocking work gets to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks that the data directory still exists.
const DIR_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time by which the lack of the cluster's key delays `ready`. A boot must not wait for other machines.
const CLUSTER_KEY_TIMEOUT: Duration = Duration::from_secs(10);
/// Hint for a node that was removed from its cluster.
const REJOIN_HINT: &str = "to join as a new node, set node.dir to an empty directory and run `cairnd join`";

pub(crate) fn run(args: &StartArgs) -> Result<(), Failure> {
    run_node(args.node.read()?, &args.peer, args.die_with_parent)
}

/// Runs the node until it stops. The other arguments are those of [`StartArgs`].
pub(crate) fn run_node(mut config: Config, peers: &[String], die_with_parent: Option<u32>) -> Result<(), Failure> {
    if let Some(expected) = die_with_parent {
        parent::die_with(expected)?;
    }
    role::check(&config)?;
    first_keys::check_exposure(&mut config)?;
    logs::init(&config.log);
    #[cfg(all(feature = "crash-points", debug_assertions))]
    {
        config = crash::arm(config)?;
    }
    if die_with_parent.is_none() {
        // Nodes of `cairnd dev` skip these warnings: they are for testing and often use a temporary directory.
        config.warnings.extend(config.dir_warning());
        // An unreachable file server must not delay the start.
        let config = config.clone();
        std::thread::spawn(move || config.tier_warning().inspect(|warning| tracing::warn!("{warning}")));
    }
    config.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    config.limits.connections = descriptors::raise(config.limits.connections);
    let cores = std::thread::available_parallelism().map_or(WORKERS_MIN, usize::from);
    // An embedded node has one client, and a second worker would only be woken up for nothing.
    let workers = if config.limits.is_embedded { 1 } else { cores.clamp(WORKERS_MIN, WORKERS_MAX) };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .max_blocking_threads(
            config.limits.transfers.saturating_mul(BLOCKING_PER_TRANSFER).saturating_add(BLOCKING_SPARE),
        )
        .enable_all()
        .build()
        .map_err(Failure::io("cannot start"))?;
    let ended = runtime.block_on(serve(&config, peers));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    ended.map_err(|failure| owner::explain(failure, &config.dir))
}

async fn serve(config: &Config, peers: &[String]) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    // The lock is held until exit: two daemons in one directory would corrupt each other's data.
    let (folder, identity) = Folder::open(&config.dir, &config.file)?;
    let id = identity.node;
    if is_removed(&config.dir)? {
        return Err(Failure::new(format!("node {id} cannot start: {}", Fault::Removed))
            .exit(CONFLICT)
            .hint(REJOIN_HINT));
    }
    // The log may need the space.
    if let Err(error) = spool::tidy(&folder.disk) {
        tracing::warn!(%error, "cannot clean up the spool");
    }
    if let Err(error) = folder.disk.drop_snapshot_draft() {
        tracing::warn!(%error, "cannot remove an unfinished snapshot");
    }
    // Open the log first: on a full disk it releases its ballast, and the catalogue needs some of that space.
    let mut tuning = LogTuning::default();
    if config.limits.is_embedded {
        tuning.chunk_bytes = EMBEDDED_CHUNK_BYTES;
        tuning.ballast_bytes = EMBEDDED_BALLAST_BYTES;
    }
    #[cfg(all(feature = "crash-points", debug_assertions))]
    let tuning = crash::tuned(tuning)?;
    let log = WalLog::open(&config.dir.join("log"), tuning).map_err(unusable)?;
    let catalogue = Arc::new(SledCatalogue::create(&config.dir.join("catalogue")).map_err(unusable)?);
    // Never drop the catalogue: sled writes on drop, and panics if the disk fails.
    std::mem::forget(catalogue.clone());
    let ring = Keyring::read(&folder.disk).map_err(unusable)?;
    let objects = config.objects()?;
    let history =
        config.history.as_ref().zip(objects.clone()).map(|(history, objects)| history.setup(objects)).transpose()?;
    let purpose = history.as_ref().map_or(HistoryRole::Member, |history| history.role);
    let mut settings = Settings { history, ..config.settings()? };
    // An embedded node serves only its own command, and other users must not read its status.
    settings.http.take_if(|_| purpose != HistoryRole::Member);
    let env = Env {
        clock: Arc::new(SystemClock::default()),
        rng: Arc::new(SystemRng::default()),
        spawn: Arc::new(TokioSpawn),
        net: Arc::new(sockets(config, ring.as_ref())),
        disk: Arc::new(Disk::open(folder.disk.dir()).map_err(unusable)?),
        catalogue,
        objects: objects.filter(|_| purpose != HistoryRole::Reader),
        boot_id: cairn_store::proc::read("sys/kernel/random/boot_id").ok().and_then(|id| id.parse().ok()),
    };
    let publisher = Publisher::new(config, identity.incarnation, purpose);
    publisher.prepare(ring.as_ref());
    let node = tokio::select! {
        started = Node::start(settings, identity, env, log) => started.map_err(unusable)?,
        _ = signals.next() => return Ok(()),
    };
    tokio::spawn(announce(node.core.clone(), config.clone()));
    seek(&node.core, peers);
    tokio::spawn(cairn_node::service::apps::monitor(node.core.clone()));
    tokio::spawn(publisher.keep(node.core.clone()));
    tokio::spawn(spool::watch(node.core.clone()));
    tokio::spawn(role::record_when_known(node.core.clone(), config.dir.clone()));
    tokio::spawn(seed::greet_until_contacted(node.core.clone(), config.dir.clone()));
    let stop = node.core.stop.clone();
    let ended = tokio::select! {
        ended = node.run() => ended,
        _ = signals.next() => {
            tracing::info!("shutting down on a signal");
            let _ = sd_notify::notify(&[NotifyState::Stopping]);
            tokio::select! {
                () = finish_uploads(&node.core, node.core.limits.archive_at_stop) => {}
                _ = signals.next() => {}
                _ = stop.wait() => {}
            }
            report_missing(&node.core).await;
            stop.end();
            node.run().await
        }
        // Without its directory, the node would acknowledge data that is on no disk.
        () = until_gone(&config.dir) => return Err(folder_gone(&config.dir)),
    };
    if let Err(fault) = ended {
        if matches!(fault, Fault::Removed) {
            // The cluster refuses these keys, so leftovers are harmless.
            let _ = local_keys::remove(&config.dir);
        }
        // A failed write may detect the missing directory before the periodic check does.
        let is_gone = matches!(fault, Fault::Local(_)) && is_gone(&config.dir).await;
        return Err(if is_gone { folder_gone(&config.dir) } else { failure(id, &fault) });
    }
    tracing::info!("stopped");
    Ok(())
}

/// Reports that the node is ready. A node that has just joined admits clients only once it has fetched the cluster's key.
async fn announce(core: Arc<Core>, config: Config) {
    let mut keys = core.cluster.links.keys.watch();
    let admits_clients = async { drop(keys.wait_for(|keys| keys.served() == keys.ring.pin).await) };
    if core.env.timeout(CLUSTER_KEY_TIMEOUT, admits_clients).await.is_none() {
        tracing::warn!("clients cannot connect until another member sends the cluster's key");
    }
    if core.stop.is_set() {
        return;
    }
    let Config { name, listen, .. } = config;
    let cluster = core.cluster.id();
    tracing::info!(node = %name, id = %core.me(), %cluster, rpc = %listen.rpc, data = %listen.data, http = %listen.http, "ready");
    // Without a service manager that expects notifications, there is no socket to send to.
    let _ = sd_notify::notify(&[NotifyState::Ready]);
}

/// Returns the node's sockets. In a closed cluster, the Unix socket is protected before it accepts a connection.
fn sockets(config: &Config, ring: Option<&Keyring>) -> SocketNet {
    if ring.is_none_or(|ring| !ring.is_closed) {
        return SocketNet::default();
    }
    let config = config.clone();
    // `Publisher::keep` repeats this step, and reports its failure.
    SocketNet::protecting(move || drop(local_keys::protect_socket(&config)))
}

/// Converts a fault into an error with a hint.
fn failure(id: NodeId, fault: &Fault) -> Failure {
    let stopped = || Failure::new(format!("node {id} stopped: {fault}")).exit(CONFLICT);
    let cannot_continue = || Failure::new(format!("the node cannot continue: {fault}"));
    match fault {
        Fault::Removed => stopped().hint(REJOIN_HINT),
        Fault::StillVotes => {
            stopped().hint("keep its data directory, and restart the node if the other nodes lack a quorum")
        }
        Fault::Forgotten => cannot_continue().hint(
            "run `cairn cluster recover --dry-run` to inspect its state; then remove the node and join with an empty \
             data directory",
        ),
        Fault::Local(_) => cannot_continue().hint(
            "see the log above, and fix the cause before restarting; committed data is safe on the other nodes",
        ),
    }
}

/// Returns once the data directory has disappeared.
async fn until_gone(dir: &Path) {
    while !is_gone(dir).await {
        tokio::time::sleep(DIR_CHECK_INTERVAL).await;
    }
}

async fn is_gone(dir: &Path) -> bool {
    tokio::fs::try_exists(dir.join("node.toml")).await.is_ok_and(|exists| !exists)
}

fn folder_gone(dir: &Path) -> Failure {
    let message = format!("the node cannot continue: its data directory {} has disappeared", dir.display());
    Failure::local(io::ErrorKind::NotFound, message)
        .hint("restore the directory, or remove the node and join with an empty data directory")
}

/// Converts a start-up error and adds a hint for its kind.
fn unusable(error: io::Error) -> Failure {
    let hint = match error.kind() {
        io::ErrorKind::InvalidData => Some(
            "if a newer cairnd wrote this data, start that release. Otherwise, keep the directory for analysis and \
             let this machine join as a new node with an empty one. The other nodes have all committed data; \
             nothing was changed",
        ),
        io::ErrorKind::AddrInUse => {
            Some("stop the process that uses the port, or choose another port under [listen]")
        }
        io::ErrorKind::AddrNotAvailable => Some("use an address of this machine under [listen]"),
        kind => advice(kind),
    };
    let failure = Failure::from(error);
    match hint {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}
