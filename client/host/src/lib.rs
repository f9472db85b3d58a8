//! `cairn run`: sets up the [failover agent](cairn_client_agent), and is its host on Linux.
//!
//! `cairn run`, the Pacemaker agent and Kubernetes volumes share this host, and differ only in its workload.
//!
//! - `args`, `program`: the flags; `linux`: implements the driver's traits with the modules below;
//! - `signals`: turns signals into orders; `managed`: the agent under a cluster manager, which sends orders through a
//!   socket;
//! - `application`: its `workload`, the processes that use the state, and the user's commands in `hook` and `notify`;
//! - `disruptions`: finds out whether it serves; `findings`: the facts that only an engine or systemd knows;
//! - `state`: the state path; `mark_file`: writes its mark; `anchor`: notices that the path leads elsewhere;
//! - `capture`: reads the state into `staging`; `carrier`: keeps its excluded entries when it is replaced;
//! - `volatile`: marks a state whose fsyncs have not reached its disk; `damage`: the write errors of that disk;
//! - `local_node`: the local node; `startup`: waits for it; `hang`: notices that its disk hangs;
//!   `nested`: protects the state of another agent; `peers`: the other nodes of this cluster and of a former one;
//! - `bucket`: `--to`, with an embedded node in place of a cluster;
//! - `note`, `status`: reports to the user and the node; `sync_habit`: finds a command that rarely syncs.
//!
//! The last save is followed by a search for other writers, which can refuse a move or a release. A write error that the
//! agent's own sync receives makes the files volatile (R23), and ends the ownership without another save.

mod anchor;
pub mod application;
pub mod args;
pub mod bucket;
mod capture;
mod carrier;
mod damage;
mod disruptions;
pub mod findings;
mod hang;
pub mod hook;
pub mod linux;
pub mod local_node;
pub mod managed;
mod mark_file;
mod nested;
pub mod note;
mod notify;
mod peers;
pub mod program;
mod signals;
mod staging;
mod startup;
pub mod state;
mod status;
mod sync_habit;
mod volatile;
pub mod workload;

use std::path::Path;
use std::sync::Arc;

use cairn_client_agent::driver::{AgentConfig, SaveTerms};
use cairn_client_agent::machine::Settings;
use cairn_client_files::annex;
use cairn_client_guard::child::Program;
use cairn_client_guard::lock::Lock;
use cairn_client_guard::slice::Slice;
use cairn_client_guard::{descendants, orphans};
use cairn_client_mount as mount;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::save_args::CopiesArgs;
use cairn_store::name::Name;
use cairn_store::segment::Kind;
use cairn_store::steering::RetentionChange;
use futures::future::LocalBoxFuture;
use rustix::process::Signal;
use tokio::time::Duration;

use crate::args::{OnOutage, RunArgs};
use application::Application;
use bucket::session::{self, Session};
use findings::InstallationWatch;
use hook::HookCommands;
use linux::{End, run_agent};
use local_node::Home;
use note::Notes;
use signals::Signals;
use state::StatePath;
use workload::Workload;

pub use capture::sqlite::{DatabaseArgs, run as take_snapshot};
pub use managed::{attend, order};

/// How long the final save is retried if `--timeout` is not given.
const LAST_SAVE_MAX: Duration = Duration::from_secs(30);

/// Runs `cairn run`, and returns its exit code. The files of an application that `has_containers` keep their numeric owners.
pub fn run(
    globals: &Globals,
    args: RunArgs,
    has_containers: bool,
    installation: InstallationWatch,
) -> LocalBoxFuture<'_, Result<u8, Report>> {
    Box::pin(async move {
        args.program.check(args.lease)?;
        args.program.check_rights()?;
        // Record the working directory now: loading a version may replace it or one of its parents.
        let folder = std::env::current_dir().unwrap_or_else(|_| "/".into());
        let capture = args.capture()?;
        let state = StatePath::open(&args.state)?.selecting(args.selection.into());
        if capture.is_mounted() {
            check_mountable(&state)?;
        }
        if !args.force {
            check_name(&state, &args.name)?;
        }
        let mut signals = Signals::listen().map_err(Report::io("cannot handle signals"))?;
        let owner = args.owner.or_else(|| args.program.owner()).unwrap_or_default();
        let owner = if has_containers { owner.keeping_numbers() } else { owner };
        let program = Program {
            folder,
            stop_signal: args.stop_signal.unwrap_or(Signal::TERM.as_raw()),
            mount: capture.is_mounted().then(|| state.path().into()),
            freezes: args.on_outage == OnOutage::Freeze || args.is_alone,
            is_alone: args.is_alone,
            needs_images: args.bucket.to.is_some(),
            ..args.program.into_program(&args.name, state.path())
        };
        if program.setup().is_unfenced {
            tracing::warn!("{}", program::UNFENCED);
        }
        if !program.slice.as_ref().is_some_and(Slice::is_managed) {
            descendants::adopt().map_err(|error| Report::io("cannot become a subreaper")(error.into()))?;
        }
        let RunArgs { on_claim, on_release, before_save, after_save, heartbeat, notify, snapshot, .. } = args;
        let health = args.health.map(|command| (command, args.health_every));
        let hooks = HookCommands {
            on_claim,
            on_release,
            before_save,
            after_save,
            heartbeat,
            notify,
            snapshot,
            health,
            ..HookCommands::default()
        };
        let settings = Settings {
            standby: args.standby,
            freezes: program.freezes,
            state: state.path().into(),
            ack: args.copies.ack.into(),
            allows_single_copy: args.allow_single_copy,
            every: args.every.0,
            capture,
            before_save: hooks.before_save.is_some(),
            after_save: hooks.after_save.is_some(),
            stop_signal: args.stop_signal,
            grace: args.grace,
            restarts: args.restarts,
            failure_code: args.failure_code,
            timeout: globals.timeout,
            last_save: globals.timeout.unwrap_or(LAST_SAVE_MAX),
            live_snapshot: hooks.snapshot.is_some(),
            health_every: hooks.health.as_ref().map(|(_, every)| *every),
            health_failures: args.health_failures,
            health_start: args.health_start,
            fall_back: args.fall_back,
            hand_over_after: args.hand_over_after.0,
            heartbeat: hooks.heartbeat.is_some(),
            accepts_orphans: args.force,
            waits_if_refused: std::env::var_os("NOTIFY_SOCKET").is_some(),
            ..Settings::default()
        };
        let terms = save_terms(&args.copies, args.bucket.retention_in_cluster());
        let config = AgentConfig { name: args.name, settings, lease: Some(args.lease), terms };
        let mut application = Application {
            workload: program,
            hooks,
            pause_max: args.pause_max,
            owner,
            installation: Some(installation),
        };
        let Some(store) = args.bucket.store() else {
            return tokio::select! {
                ended = run_in_cluster(globals, &config, &application, &state, &mut signals) => ended,
                never = orphans::keep_reaping() => never,
            };
        };
        let notes = Notes::new(config.name.clone(), globals.output).standalone();
        let bucket = Session::start(&store, &args.bucket, args.start_offline, &config, &state, notes).await?;
        application.hooks.is_behind = Arc::clone(&bucket.is_behind);
        tokio::select! {
            ended = run_with_bucket(globals, &config, &application, (&bucket, &state), &mut signals) => ended,
            never = bucket.node.keep_running() => never,
            never = orphans::keep_reaping() => never,
        }
    })
}

async fn run_in_cluster(
    globals: &Globals,
    config: &AgentConfig,
    application: &Application,
    state: &StatePath,
    signals: &mut Signals,
) -> Result<u8, Report> {
    let mut endpoints = globals.endpoints();
    let mut candidates = endpoints.clone();
    loop {
        let notes = Notes::new(config.name.clone(), globals.output);
        let mut home = tokio::select! {
            home = startup::until_served(&candidates, globals.timeout, Some(config), &notes) => home?,
            () = signals.end() => return Ok(0),
        };
        // A replacement must have the same endpoint: other nodes on this machine may have their own agents.
        candidates = home.endpoints.iter().take(1).cloned().collect();
        endpoints.retain(|endpoint| !candidates.contains(endpoint));
        home.endpoints = [candidates.as_slice(), &endpoints].concat();
        if run_on_node(config, application, (&home, state, notes), None, signals).await? == End::Done {
            return Ok(0);
        }
        tracing::warn!("the local node has lost its data directory: waiting for its replacement");
    }
}

async fn run_with_bucket(
    globals: &Globals,
    config: &AgentConfig,
    application: &Application,
    (bucket, state): (&Session<'_>, &StatePath),
    signals: &mut Signals,
) -> Result<u8, Report> {
    loop {
        let home = Home::of_embedded(&bucket.node.client(globals.timeout()), bucket.node.key_file()).await?;
        let notes = Notes::new(config.name.clone(), globals.output).standalone();
        if run_on_node(config, application, (&home, state, notes), Some(bucket), signals).await? == End::Done {
            return Ok(0);
        }
    }
}

/// `cairn unmount`
pub async fn unmount(state: &Path, slice: Option<Slice>) -> Result<u8, Report> {
    // An agent may have exited only because another one runs the application.
    if let Some(slice) = slice.filter(|slice| !Lock::is_held(&slice.lock_file())) {
        program::fence(&slice).await?;
    }
    mount::clear_stale(state).map_err(Fault::from)?;
    Ok(0)
}

/// Takes the agent's locks on this node, and runs it.
async fn run_on_node(
    config: &AgentConfig,
    application: &Application,
    (home, state, notes): (&Home, &StatePath, Notes),
    bucket: Option<&Session<'_>>,
    signals: &mut Signals,
) -> Result<End, Report> {
    let name = &config.name;
    // Both locks are held until the agent exits.
    let _lock = home.lock(name)?;
    let _state_lock = home.lock_state(state)?;
    state.give_to(name).map_err(Fault::from)?;
    let cleared = async {
        home.until_unguarded(name, state).await?;
        let slice_lock = program::clear_leftovers(&application.workload).await?;
        if bucket.is_none() {
            session::import(home, config, state, &notes).await?;
        }
        Ok::<_, Report>(slice_lock)
    };
    let _slice_lock = tokio::select! {
        cleared = cleared => cleared?,
        () = signals.end() => return Ok(End::Done),
    };
    if state.is_blank() && state.kind().is_some() {
        // The command must be able to write its first state into the empty directory.
        application.owner.give_folder(state.path()).map_err(Fault::from)?;
    }
    let agent = async |signals: &mut Signals, follows_other_machine| {
        let mut config = config.clone();
        config.settings.follows_other_machine = follows_other_machine;
        Box::pin(run_agent(config, application.clone(), (home, state.clone(), notes), signals)).await
    };
    match bucket {
        Some(bucket) => bucket.run(signals, agent).await,
        None => agent(signals, false).await,
    }
}

fn save_terms(copies: &CopiesArgs, retention: RetentionChange) -> SaveTerms {
    let CopiesArgs { replicas, keep, keep_as_before, archive, .. } = *copies;
    SaveTerms { replicas, may_degrade: !copies.is_typed, keep, keep_as_before, archive, retention }
}

/// Checks that a file system can be mounted over the state, so that a lack shows before the name is claimed.
fn check_mountable(state: &StatePath) -> Result<(), Report> {
    if state.kind() != Some(Kind::Tree) {
        let message = format!("--sync and --capture mount need a directory, and {} is none", state.path().display());
        return Err(Report::invalid(message, "keep the state in a directory of its own, and name it: --state DIR/"));
    }
    if annex::of(state.path()).is_some() {
        let message = format!("--sync and --capture mount need to write the parent of {}", state.path().display());
        return Err(Report::invalid(
            message,
            "give this user that right, or keep the state in a directory inside it",
        ));
    }
    Ok(mount::check(state.path()).map_err(Fault::from)?)
}

/// Rejects a state that belongs to another name.
fn check_name(state: &StatePath, name: &Name) -> Result<(), Report> {
    let Some(other) = state.other_name(name).filter(|_| !state.is_blank()) else { return Ok(()) };
    let message = format!("{} is the state of {other}, not of {name}", state.path().display());
    let hint = "use a separate path for each name, or pass --force, which treats these files as never saved";
    Err(Error::new(Code::Conflict, message).hint(hint).into())
}
