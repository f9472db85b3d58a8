//! The agent of a Kubernetes volume. Its command is the set of pods to which the volume is published.
//!
//! ```text
//! node plugin ─requests► agent ──terms, pauses──► guard ──freezes, fences──► pods
//!      │      ◄─notices─                            ▲
//!      └──────────── records of the pods ───────────┘
//! ```
//!
//! The kubelet starts and restarts the pods, so a run only opens the volume to them. A new agent continues with the
//! pods that it finds.
//!
//! - `directory`: the files that the three processes share; `spec`: the volume's name and parameters;
//! - `plugin`: the agent's connection to the node plugin; `run`: the pods as its workload;
//! - `guard`: enforces the lease, and outlives the container; `head_start`: lets the last owner save first;
//! - `pods`: the enclosure that the guard pauses and fences, with `cgroup` and `target`.

mod cgroup;
pub(crate) mod directory;
mod guard;
pub(crate) mod head_start;
pub(crate) mod plugin;
pub(crate) mod pods;
mod run;
pub(crate) mod spec;
pub(crate) mod target;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use cairn_client_agent::driver::REQUEST_MAX;
use cairn_client_agent::machine::Held;
use cairn_client_files::replaced;
use cairn_client_files::tree::Owner;
use cairn_client_host::application::Application;
use cairn_client_host::hook::HookCommands;
use cairn_client_host::linux::{End, run_agent};
use cairn_client_host::local_node::Home;
use cairn_client_host::note::Notes;
use cairn_client_host::state::StatePath;
use cairn_client_protocol::api::agent::SendReport;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;
use cairn_store::application;
use cairn_store::name::Name;
use cairn_store::segment::Kind;
use cairn_store::steering::{Retention, Rule};

use crate::message::describe;
use directory::VolumeDir;
use head_start::HeadStart;
use plugin::{Plugin, Reason};
use pods::Pods;
use run::PodWorkload;
use spec::Spec;

pub use guard::{GuardArgs, run as guard};

/// Mode of a new volume. As with an `emptyDir`, a pod can write to it as any user.
pub(crate) const NEW_VOLUME_MODE: u32 = 0o777;
/// Exit code of an agent that has found neither a version nor the files of an earlier run.
pub(crate) const EXIT_NO_STATE: u8 = 100;

/// Arguments of a volume's agent.
#[derive(Debug, clap::Args)]
pub struct AgentArgs {
    /// Directory of the volume.
    dir: PathBuf,
    /// Kill the pods if the lease is not renewed in time.
    #[arg(long)]
    fence: bool,
    /// Only save the volume and release it.
    #[arg(long)]
    leave: bool,
    /// The way to treat the state.
    #[arg(long)]
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Mode {
    /// Start from the local files or the newest version.
    Continue,
    /// Start with an empty directory if the name has no version.
    Create,
    /// Only delete the local files, and release the name.
    Discard,
}

/// `cairn kubernetes volume`. Succeeds only once this host has nothing left to save.
pub(crate) async fn run(globals: &Globals, args: AgentArgs) -> Result<u8, Report> {
    let (plugin, requests) = Plugin::at_stdin(args.leave).map_err(Report::io("cannot connect to the node plugin"))?;
    let served = tokio::select! {
        served = serve(globals, &args, &plugin) => served,
        () = plugin.until_closed(requests) => Err(Report::internal("the node plugin has exited")),
        never = plugin.send_heartbeats() => never,
    };
    if let Err(report) = &served {
        plugin.warn(Reason::AgentFailed, describe(report));
    }
    served
}

async fn serve(globals: &Globals, args: &AgentArgs, plugin: &Plugin) -> Result<u8, Report> {
    let dir = VolumeDir::at(args.dir.clone());
    let spec = dir.spec().map_err(Report::io("cannot read the volume's record"))?;
    let pods = Pods::of(dir.clone()).map_err(Report::io("cannot find the cgroups of pods"))?;
    // The mount of any remaining pod has died with the previous agent.
    if spec.parameters.has_mount || args.mode == Mode::Discard {
        pods.fence_and_wait().map_err(Report::io("cannot stop the volume's pods"))?;
    }
    let selection = spec.parameters.selection().map_err(Report::internal)?;
    let state = StatePath::open(&dir.data())?.selecting(selection);
    if args.mode == Mode::Discard {
        return discard(&globals.client(), &dir, &spec.name).await.map(|()| 0);
    }
    let is_cached = dir.cached_for().is_some();
    let has_run =
        !is_cached && state.kind().is_some() && state.read_mark().is_some_and(|mark| mark.held != Held::Copy);
    if args.leave && !has_run {
        return clear(&dir, &state, plugin).await.map(|()| 0);
    }
    let home = Home::find(&globals.endpoints(), REQUEST_MAX, None).await?;
    // Both locks are held until the agent exits.
    let _lock = home.lock(&spec.name)?;
    let _state_lock = home.lock_state(&state)?;
    let client = home.client(REQUEST_MAX).await?;
    match client.show_lagging(&spec.name).await {
        Ok(shown) if shown.summary.kind != Kind::Tree => {
            let message = format!("{} holds a single file, and a volume needs a directory", spec.name);
            return Err(Report::invalid(
                message,
                "save a directory under another name, and use that as volumeHandle",
            ));
        }
        Ok(shown) if shown.summary.head.is_some() => {}
        Err(error) if error.code != Code::NotFound => return Err(error.into()),
        // The claim was deleted while this host was away. A save would register the name again.
        Err(_) if args.leave => return clear(&dir, &state, plugin).await.map(|()| 0),
        _ if has_run => {}
        // The name was removed after its files were saved.
        _ if is_cached => {
            dir.delete_data().map_err(Report::io("cannot delete the volume's local files"))?;
            return Ok(EXIT_NO_STATE);
        }
        _ if args.mode == Mode::Create => create(&state)?,
        _ => return Ok(EXIT_NO_STATE),
    }
    dir.set_cached(false).map_err(Report::io("cannot take over the volume's local files"))?;
    plugin.set_involved(has_run);
    let fences = args.fence || spec.parameters.has_mount;
    let size_limit = spec.parameters.enforces_size.then(|| plugin.size());
    let head_start = &HeadStart::new(&client, &spec.name, &home.node);
    let application = Application {
        workload: PodWorkload { pods, fences, size_limit, endpoints: &home.endpoints, plugin, head_start },
        hooks: HookCommands::default(),
        pause_max: spec.parameters.pause_max,
        owner: Owner::default().keeping_numbers(),
        installation: None,
    };
    let notes = Notes::new(spec.name.clone(), globals.output);
    let mut orders = plugin.orders();
    let end = tokio::select! {
        end = run_agent(spec.config(dir.data()), application, (&home, state.clone(), notes), &mut orders) => end?,
        never = record_runs(&client, &spec, plugin) => never,
    };
    match end {
        End::Done => clear(&dir, &state, plugin).await.map(|()| 0),
        End::NodeReplaced | End::Superseded => Err(Report::internal("this host's node has lost its data directory")),
    }
}

/// Creates the empty directory that becomes version 1, unless there is a state.
fn create(state: &StatePath) -> Result<(), Report> {
    if state.kind().is_some() {
        return Ok(());
    }
    fs::create_dir(state.path())
        .and_then(|()| fs::set_permissions(state.path(), Permissions::from_mode(NEW_VOLUME_MODE)))
        .map_err(Report::io("cannot create the volume"))
}

/// Gives the name the class's retention at the start of a run. Also records that the previous owner has left, because the
/// cluster would miss it as a standby.
async fn record_runs(client: &Client, spec: &Spec, plugin: &Plugin) -> ! {
    let retention = spec.parameters.retention;
    loop {
        if let Some(node) = plugin.next_run().await {
            let name = spec.name.clone();
            let report = application::Report::Left;
            let request =
                SendReport { request: client.new_request(), name, node, report, wait: client.wait_in_all() };
            if let Err(error) = client.send(&request).await {
                tracing::warn!(%error, name = %spec.name, "cannot record that the previous owner has left");
            }
        }
        if retention != Retention::default()
            && let Err(error) = set_first_retention(client, &spec.name, retention).await
        {
            plugin.warn(Reason::AgentFailed, format!("cannot set the retention: {error}; run `cairn retain`"));
        }
    }
}

/// Keeps the rules of a name that has some. Replacing an operator's rules would delete the versions that only they keep.
async fn set_first_retention(client: &Client, name: &Name, retention: Retention) -> Result<(), Error> {
    if client.steering(name).await?.rules.retention == Retention::default() {
        client.set_rule(name, Rule::Retention(retention)).await?;
    }
    Ok(())
}

/// Frees the space first, because the node may need it for the release.
async fn discard(client: &Client, dir: &VolumeDir, name: &Name) -> Result<(), Report> {
    tracing::info!(%name, "discarding the unsaved files of a volume");
    dir.delete_data().map_err(Report::io("cannot delete the volume's local files"))?;
    let node = client.hello().await?.node;
    match client.show_lagging(name).await.map(|shown| shown.summary) {
        Ok(shown) if shown.owner == Some(node) => Ok(client.release(client.new_request(), name, shown.epoch).await?),
        Err(error) if error.code != Code::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Leaves the local files as a cache if a version has their content, and otherwise moves them aside.
async fn clear(dir: &VolumeDir, state: &StatePath, plugin: &Plugin) -> Result<(), Report> {
    if state.kind().is_none() {
        return Ok(());
    }
    let saved = state.read_mark().and_then(|mark| mark.left);
    let is_saved = saved.zip(state.look().await).is_some_and(|(saved, now)| saved.content == now.content);
    if is_saved || state.is_as_loaded().await {
        // A full disk has no room for a cache.
        let cached = dir.set_cached(true).or_else(|_| dir.delete_data());
        return cached.map_err(Report::io("cannot delete the volume's local files"));
    }
    if let Some(aside) = replaced::keep_aside(state.path()).map_err(Fault::from)? {
        let text = format!("this host's files may have unsaved changes: moved them to {}", aside.display());
        plugin.warn(Reason::StateSetAside, text);
    }
    Ok(())
}
