//! `cairn cluster`

use cairn_client::connection::dial::Client;
use cairn_client::protocol::api::Code;

use crate::args::UpgradeArgs;
use crate::output::Output;
use crate::report::Report;
use crate::views;

pub(crate) async fn status(client: &Client, output: &Output) -> Result<u8, Report> {
    let status = client.status().await?;
    output.print(&views::Status::new(&status))?;
    Ok(0)
}

pub(crate) async fn peers(client: &Client, output: &Output) -> Result<u8, Report> {
    let peers = client.peers().await?;
    // A node cannot refuse this request other than by listing nobody. The next one needs the same right.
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
    let health = views::Health::new(client.health().await?.reasons);
    output.print(&health)?;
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
