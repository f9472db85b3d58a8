//! `cairn service add`: plans the files, checks the machine, installs them, and waits for the agent.
//!
//! `comparison` keeps a much smaller version from replacing the local files, and `contents` measures both.
//! `address` and `privileges` check the machine. `listing` shows which mounts are saved, and `reach` which versions are kept.

mod address;
mod bucket;
mod comparison;
mod contents;
mod listing;
mod plan;
mod privileges;
mod reach;
mod target;
mod wait;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};

use cairn_client_files::{folder_of, replaced};
use cairn_client_host::local_node::Home;
use cairn_client_host::state::{accept_as_first, read_mark_of};
use cairn_client_protocol::api::apps::WarningKind;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views::View;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use serde::Serialize;

use crate::args::AddArgs;
use crate::files::Generated;
use crate::unit::containers::Containers;
use crate::unit::{Unit, systemctl};
use crate::volumes::resolved;
use crate::workload::Workload;
use crate::{checks, flows};
use plan::Plan;
use target::Target;
use wait::Ready;

/// The result of the command.
#[derive(Serialize)]
struct Added<'a> {
    name: &'a Name,
    unit: &'a str,
    files: &'a [Generated],
    changed: bool,
    /// This machine's node, and the one that runs the application. `None` for a dry run.
    node: Option<NodeName>,
    owner: Option<NodeName>,
    #[serde(skip)]
    to: Option<&'a str>,
}

impl View for Added<'_> {
    fn table(&self) -> String {
        let (name, files) = (self.name, self.files.iter());
        let Some(node) = &self.node else {
            let place = |file: &Generated| if file.is_appended { "at the end of " } else { "" };
            let texts = files.map(|file| format!("# {}{}\n{}", place(file), file.path.display(), file.text));
            return texts.collect::<Vec<_>>().join("\n");
        };
        let verb = |file: &Generated| match self.changed {
            true if file.is_appended => "appended to",
            true => "wrote",
            false => "kept",
        };
        let written: String = files.map(|file| format!("{} {}\n", verb(file), file.path.display())).collect();
        match (&self.owner, self.to) {
            (None, _) => format!("{written}this machine stands by for {name}"),
            (_, Some(url)) => format!("{written}{name} runs, and is saved to {url}"),
            (Some(owner), None) if owner == node => format!("{written}{name} runs on {node}"),
            (Some(owner), None) => format!("{written}{name} runs on {owner}, and {node} stands by"),
        }
    }
}

pub(crate) async fn run(globals: &Globals, args: AddArgs, output: &Output) -> Result<(), Report> {
    let dry_run = args.dry_run;
    if !dry_run {
        checks::machine()?;
    }
    let plan = Plan::new(globals, args).await?;
    let (name, unit) = (&plan.run.name, Unit::of_agent(&plan.run.name));
    let changed = !plan.files.iter().all(Generated::is_current);
    let added = Added {
        name,
        unit: &unit.0,
        files: &plan.files,
        changed,
        node: None,
        owner: None,
        to: plan.run.bucket.to.as_deref(),
    };
    let expiry = added.to.and_then(|_| bucket::expiry_warning(&bucket::variables()));
    privileges::warnings(&plan).await.iter().chain(&expiry).for_each(|warning| output.warn(warning));
    if dry_run {
        listing::print(&plan, output).await;
        return output.print(&added);
    }
    let target = match plan.run.bucket.store() {
        Some(store) => Target::Bucket(store),
        None => {
            let home = Home::find(&globals.endpoints(), globals.timeout(), None).await?;
            Target::Cluster { client: home.client(globals.timeout()).await?, home: home.into() }
        }
    };
    let is_active = unit.show(["ActiveState"]).await? == ["active"];
    if let Some(workload) = &plan.workload {
        workload.check_alone().await?;
        if !plan.run.program.address.is_empty() {
            flows::check(workload)?;
        }
        workload.fetch_images().await?;
    }
    let has_listed_unsaved = listing::print(&plan, output).await;
    address::check(&plan.run, &target, output).await?;
    if changed || !is_active || is_refusing(&plan, &target).await? {
        if !is_active && let Target::Cluster { home, .. } = &target {
            // An agent that was started by hand has the lock.
            unit.stop().await?;
            home.lock(name)?;
        }
        checks::state(&plan.run, is_active)?;
        comparison::check(&plan, &target, globals.timeout(), output).await?;
        let is_first = check_data(&plan, &target, output).await?;
        install(&plan, &unit, is_first, output).await?;
    }
    unit.call("enable").run().await?;
    let check = async || match &target {
        Target::Cluster { home, client } => wait::readiness_in_cluster(client, name, &home.node).await,
        Target::Bucket(_) => Ok(bucket::readiness(&plan.run).await),
    };
    let Ready { node, app } = wait::until_ready(name, &unit, check, globals.timeout, output).await?;
    let (owner, mut warnings) = app.map(|app| (app.node, app.warnings)).unwrap_or_default();
    if owner.as_ref() == Some(&node) && checks::is_blank(&plan.run.state) {
        output.warn(&format!("{} is still empty; check that the application writes there", plan.run.state.display()));
    }
    warn_of_containers(&plan, output).await;
    // The first save of an empty state is not due yet.
    warnings.retain(|warning| warning.kind != WarningKind::NoVersion || warning.fails_health);
    // The listing has named these mounts.
    warnings.retain(|warning| warning.kind != WarningKind::UnsavedVolume || !has_listed_unsaved);
    warnings.iter().for_each(|warning| output.warn(&warning.message));
    if let Target::Cluster { client, .. } = &target {
        reach::in_cluster(client, &plan.run).await.inspect(|reach| output.note(reach));
    }
    output.print(&Added { node: Some(node), owner, ..added })
}

/// A script shows its containers only now that it runs. The cluster reports them only beside a standby.
async fn warn_of_containers(plan: &Plan, output: &Output) {
    let Some(unit) = plan.run.program.unit.clone().map(Unit) else { return };
    if let Ok(command) = unit.command().await
        && let Ok(Some(Containers::Unfenced)) = unit.containers(&command).await
    {
        output.warn(&format!(
            "{} starts a container that Cairn cannot stop, so with a standby it could run twice; run `cairn service rm {}`, \
             and add its `docker run` command or its Compose project instead",
            unit.0, plan.run.name
        ));
    }
}

/// Returns whether an active agent may be waiting because it refuses its files: the name has neither a version nor an owner.
async fn is_refusing(plan: &Plan, target: &Target) -> Result<bool, Report> {
    let Target::Cluster { client, .. } = target else { return Ok(false) };
    Ok(size_in_cluster(client, &plan.run.name).await?.is_none())
}

/// Checks that the data has room here and on other nodes. Returns whether it becomes the first version.
async fn check_data(plan: &Plan, target: &Target, output: &Output) -> Result<bool, Report> {
    let run = &plan.run;
    let (saved_size, node_dir, place) = match target {
        Target::Cluster { home, client } => {
            (size_in_cluster(client, &run.name).await?, home.spool.dir().into(), "cluster")
        }
        Target::Bucket(store) => {
            (bucket::has_version(store, &run.name).await?.then_some(0), run.bucket.node_dir_of(&run.state), "bucket")
        }
    };
    let is_new_here = read_mark_of(&run.state).is_none();
    let volumes = match &plan.workload {
        Some(workload) => check_volumes(workload, is_new_here && saved_size.is_none(), output).await?,
        None => Vec::new(),
    };
    let unused = volumes.iter().chain(is_new_here.then_some(&run.state));
    for path in unused.filter(|path| saved_size.is_some() && !plan.is_installed() && !checks::is_blank(path)) {
        let (name, path) = (&run.name, path.display());
        output.warn(&format!("{name} already has data in the {place}, so the files in {path} are kept but not used"));
    }
    let mut first_size = 0;
    if is_new_here {
        let selection = run.selection.clone().into();
        let size_of = |path: &PathBuf| checks::size_of(path, &selection);
        let arriving = saved_size.unwrap_or_else(|| volumes.iter().map(size_of).sum());
        if saved_size.is_none() {
            first_size = arriving + size_of(&run.state);
        }
        // The node holds one copy, and receives the next. Without a mount, the agent also keeps a mirror there.
        let copies = if run.capture()?.is_mounted() { 2 } else { 3 };
        checks::room(&[(&run.state, arriving), (&node_dir, copies * saved_size.unwrap_or(first_size))])?;
    }
    if let Target::Cluster { home, client } = target {
        check_not_awaiting(client, &run.name, &home.node).await?;
        checks::cluster(&client.nodes().await?, &home.node, first_size, run.sync && !run.allow_single_copy)?
            .inspect(|warning| output.warn(warning));
    }
    Ok(saved_size.is_none())
}

/// Fails if the name waits for the files of another node: the application would be stopped here, and start nowhere.
async fn check_not_awaiting(client: &Client, name: &Name, here: &NodeName) -> Result<(), Report> {
    let app = client.apps(name.as_str()).await?.apps.into_iter().find(|app| app.name == *name);
    let Some(node) = app.and_then(|app| app.awaited_node).filter(|node| node != here) else { return Ok(()) };
    let message = format!("{name} waits for the files on {node}, which have not been saved yet");
    let hint = format!("start the agent on {node}, or end the wait with `cairn rm {name}`");
    Err(Error::new(Code::Conflict, message).hint(hint).into())
}

async fn size_in_cluster(client: &Client, name: &Name) -> Result<Option<u64>, Report> {
    match client.show(name).await {
        Ok(shown) => Ok(shown.summary.size.or(shown.lease.map(|_| 0))),
        Err(error) if error.code == Code::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the directories of the original volumes. If they are about to be copied, says which data each volume gets.
async fn check_volumes(workload: &Workload, is_first: bool, output: &Output) -> Result<Vec<PathBuf>, Report> {
    let originals = workload.original_volumes().await?;
    if let Some(volume) =
        originals.values().find(|volume| resolved(&workload.site.state).starts_with(resolved(volume)))
    {
        let message = format!("the volume in {} would be copied into itself", volume.display());
        return Err(Report::invalid(message, "omit --state, because named volumes move into the state"));
    }
    for (key, name) in workload.moved_volumes().into_iter().filter(|_| is_first) {
        let folder = workload.site.folder(&key);
        match (originals.contains_key(&key), folder.exists()) {
            // The application may have used the original again, after an interrupted installation.
            (true, true) => {
                let message = format!("{} exists, and may be older than the volume {name}", folder.display());
                return Err(Report::invalid(message, "move it out of the state, so that the volume is copied again"));
            }
            (true, false) => output.note(format_args!("copying the volume {name} to {}", folder.display())),
            (false, false) => output.note(format_args!("this machine has no volume {name}, so it starts empty")),
            (false, true) => {}
        }
    }
    Ok(originals.into_values().collect())
}

/// Each step can be repeated after an interruption.
async fn install(plan: &Plan, unit: &Unit, is_first: bool, output: &Output) -> Result<(), Report> {
    if let Some(workload) = &plan.workload {
        workload.site.slice.create().map_err(Report::io("cannot create the application's cgroup"))?;
        workload.warning().await?.inspect(|warning| output.warn(warning));
    }
    create_folders(plan).map_err(Report::io(format!("cannot create {}", plan.run.state.display())))?;
    unit.stop().await?;
    let state = &plan.run.state;
    if is_first && accept_as_first(state).map_err(Fault::from)? {
        output.warn(&format!(
            "{} is left from a removed name or another cluster, and becomes version 1",
            state.display()
        ));
    }
    if let Some(workload) = &plan.workload {
        workload.stop_unsupervised().await?;
        if is_first {
            workload.take_over_volumes().await?;
        }
    }
    plan.files.iter().try_for_each(Generated::write)?;
    if !is_first {
        put_project_aside(plan, output)?;
    }
    systemctl("daemon-reload").run().await?;
    systemctl("start").with(["--no-block", &unit.0]).run().await
}

/// Makes way for the owner's copy of a project whose directory is in the state. An agent would leave the local copy in
/// place until it takes over, and meanwhile pull and check the images of that one.
fn put_project_aside(plan: &Plan, output: &Output) -> Result<(), Report> {
    let state = &plan.run.state;
    let is_in_state = plan.run.program.compose.as_ref().is_some_and(|dir| resolved(dir).starts_with(resolved(state)));
    if is_in_state
        && read_mark_of(state).is_none()
        && let Some(aside) = replaced::keep_aside(&resolved(state)).map_err(Fault::from)?
    {
        output.note(format_args!("the project comes with the state, so this copy moves to {}", aside.display()));
        create_folders(plan).map_err(Report::io(format!("cannot create {}", state.display())))?;
    }
    Ok(())
}

/// Creates the directory that the application writes to, for its user.
fn create_folders(plan: &Plan) -> std::io::Result<()> {
    let state = &plan.run.state;
    let folder: &Path = if checks::is_folder(state) { state } else { folder_of(state) };
    if folder.exists() {
        return Ok(());
    }
    fs::create_dir_all(folder_of(folder))?;
    // A container's user may be any, so it must be able to enter the directory.
    DirBuilder::new()
        .mode(if plan.has_default_state || plan.workload.is_none() { 0o700 } else { 0o755 })
        .create(folder)?;
    let user = plan.run.program.user.as_ref();
    chown(folder, user.map(|user| user.uid.as_raw()), user.map(|user| user.gid.as_raw()))
}
