//! `cairn cluster`

use cairn_client_protocol::api::Code;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;

use crate::commands::recovery::args::{RecoverArgs, RecoveryArgs};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show a summary of the cluster.
    Status,
    /// Show which nodes the contacted node can reach. Needs no quorum.
    Peers,
    /// Exit with 0 if the cluster is healthy; otherwise print the reasons and exit with 1.
    Health,
    /// List running and planned repairs, and explain those that are stuck.
    Repairs,
    /// Show which version of cairnd each node runs, or finish an upgrade.
    ///
    /// The cluster enables the features of a new release once every node runs it: a day after the last restart, or
    /// immediately with --now. After that, no node can be downgraded.
    Upgrade(UpgradeArgs),
    /// Create a new cluster from a stopped node's metadata, after losing most voters.
    ///
    /// Runs `cairnd recover`. The node must be stopped, and becomes the first node of the new cluster. Use --dry-run
    /// on every surviving node first, and recover on the one with the newest metadata.
    Recover(RecoverArgs),
    /// Show which copies a restored cluster is still missing, or end the recovery.
    ///
    /// Nothing is deleted or repaired until --end, because nodes with the missing copies may still join.
    Recovery(RecoveryArgs),
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct UpgradeArgs {
    /// Finish the upgrade now.
    #[arg(long)]
    pub(crate) now: bool,
}

pub(crate) async fn status(client: &Client, output: &Output) -> Result<u8, Report> {
    let status = client.status().await?;
    output.print(&views::Status::new(&status))?;
    Ok(0)
}

pub(crate) async fn peers(client: &Client, output: &Output) -> Result<u8, Report> {
    let peers = client.peers().await?;
    // A node of 0.2.0 refuses this request with an empty list. A health request needs the same right.
    if peers.is_empty()
        && let Err(error) = client.health().await
        && error.code == Code::Denied
    {
        return Err(error.into());
    }
    output.print(&views::Peers::new(&peers))?;
    Ok(0)
}

pub(crate) async fn health(client: &Client, output: &Output) -> Result<u8, Report> {
    let health = views::Health::new(client.health_report().await?);
    output.print(&health)?;
    health.notes().for_each(|note| output.note(note));
    Ok(if health.healthy { 0 } else { 1 })
}

pub(crate) async fn upgrade(client: &Client, args: UpgradeArgs, output: &Output) -> Result<u8, Report> {
    let upgrade = if args.now { client.finish_upgrade().await? } else { client.upgrade().await? };
    output.print(&views::Upgrade::new(&upgrade))?;
    Ok(0)
}

pub(crate) async fn repairs(client: &Client, output: &Output) -> Result<u8, Report> {
    let repairs = client.repairs().await?;
    // Only the health check reports deferred repairs.
    let health = client.health().await?;
    output.print(&views::Repairs::new(&repairs, &health.reasons))?;
    Ok(0)
}
