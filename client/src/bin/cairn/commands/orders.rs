//! `cairn place`, `cairn maintenance`, `cairn retain`, `cairn move`, `cairn rollback`

pub(crate) mod args;
pub(crate) mod files;
mod parts;

use std::time::Duration;

use cairn_client_agent::machine::Origin;
use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::apps::App;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use cairn_store::steering::{Placement, Retention, Rule, Rules};

use crate::commands::orders::args::{MaintenanceArgs, MoveArgs, PlaceArgs, RetainArgs, RollbackArgs};
use crate::commands::segments::args::NamesArgs;
use crate::commands::segments::names::for_each;

/// Time-out of the request that finds out whether the target of a move is ready.
const TARGET_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn place(client: &Client, args: PlaceArgs, output: &Output) -> Result<u8, Report> {
    if let Some(node) = args.prefer.as_ref().filter(|node| args.never.contains(node)) {
        return Err(Report::invalid(format!("node {node} is both preferred and excluded"), "name it only once"));
    }
    let placement = Placement { prefer: args.prefer, never: args.never.into_iter().collect() };
    set(client, &args.names, Rule::Placement(placement), output).await
}

pub(crate) async fn maintenance(client: &Client, args: MaintenanceArgs, output: &Output) -> Result<u8, Report> {
    set(client, &args.names, Rule::Maintenance(!args.end), output).await
}

pub(crate) async fn retain(client: &Client, args: RetainArgs, output: &Output) -> Result<u8, Report> {
    let RetainArgs { names, within, hourly, daily, every, keep, .. } = args;
    let retention =
        Retention { within, hourly: hourly.unwrap_or(0), daily: daily.unwrap_or(0), every: every.unwrap_or(0) };
    set(client, &names, keep.map_or(Rule::Retention(retention), Rule::Keep), output).await
}

async fn set(client: &Client, names: &NamesArgs, rule: Rule, output: &Output) -> Result<u8, Report> {
    let set = async |name: Name| {
        // A key may have the right to set a rule, but not to read it.
        let before = client.steering(&name).await.unwrap_or_default().rules;
        let after = client.set_rule(&name, rule.clone()).await?;
        let dropped = dropped_flags(&before, &after);
        if !dropped.is_empty() {
            output.note(format!("note: {name} no longer has its former {}", dropped.join(" and ")));
        }
        output.print(&views::SegmentRules::new(&name, &after))
    };
    for_each(names.resolve(client).await?, output, set).await
}

/// Returns the flags whose effect a new rule has removed.
fn dropped_flags(before: &Rules, after: &Rules) -> Vec<&'static str> {
    let flags = |Rules { placement, retention, .. }: &Rules| {
        [
            ("--prefer", placement.prefer.is_some()),
            ("--never", !placement.never.is_empty()),
            ("--within", retention.within.is_some()),
            ("--hourly", retention.hourly > 0),
            ("--daily", retention.daily > 0),
            ("--every", retention.every > 0),
        ]
    };
    flags(before)
        .into_iter()
        .zip(flags(after))
        .filter(|((_, had), (_, has))| *had && !has)
        .map(|((flag, _), _)| flag)
        .collect()
}

pub(crate) async fn move_to(client: &Client, args: MoveArgs, output: &Output) -> Result<u8, Report> {
    let MoveArgs { name, to, wait_healthy } = args;
    let node = match to {
        Some(node) => node,
        None => client.steering(&name).await?.rules.placement.prefer.ok_or_else(|| {
            Report::invalid(format!("{name} has no preferred node"), "name the target with --to NODE")
        })?,
    };
    if wait_healthy.is_some() {
        client.check_observable(&name).await?;
    }
    // The move itself reports an unreachable cluster, and an older node cannot list applications.
    if let Ok(app) = client.with_timeout(client.timeout().min(TARGET_CHECK_TIMEOUT)).app(&name).await {
        doubt_about_target(&app, &node).inspect(|warning| output.warn(warning));
    }
    let moved = client.move_to(&name, &node).await?;
    output.print(&views::Moved::new(&name, &node, moved))?;
    if !moved.by_agent {
        output.note("note: no application was stopped or started");
    } else if let Some(head) = moved.head
        && let Ok(steered) = client.steering(&name).await
        && steered.labels.get(&head).map(Origin::of) == Some(Origin::LastSnapshot)
    {
        tracing::warn!(
            "version {head} is a snapshot from before the stop, and the application left no newer state: writes after \
             that snapshot are lost"
        );
    }
    if let Some(limit) = wait_healthy {
        // The outcome `none` would claim that nothing was moved.
        client.await_healthy(&name, &node, limit).await.map_err(Error::unknown)?;
        output.note(format!("{name} is healthy on {node}"));
    }
    Ok(0)
}

/// Returns a warning if the standby on `node` may not run the application as its owner does.
fn doubt_about_target(app: &App, node: &NodeName) -> Option<String> {
    let standby = app.standbys.iter().find(|standby| standby.node == *node)?;
    let name = &app.name;
    match standby.obstacle() {
        Some(why) => Some(format!("{name} may not start on {node}: {why}")),
        None => {
            app.has_other_release(standby).then(|| format!("{node} has another program or other images for {name}"))
        }
    }
}

pub(crate) async fn rollback(client: &Client, args: RollbackArgs, output: &Output) -> Result<u8, Report> {
    let roll_back = async |(name, version): (Name, Option<Version>)| {
        let version = version.unwrap_or_default();
        parts::check(client, &name, version).await?;
        output.print(&views::RolledBack::new(&name, version, client.roll_back(&name, version).await?))
    };
    for_each(args.names.resolve_versions(client, &args.which, output).await?, output, roll_back).await
}
