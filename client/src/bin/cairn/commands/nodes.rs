//! `cairn node`, except `drain` and `undrain`

pub(crate) mod args;
pub(crate) mod drain;

use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, NodeInfo, NodeState};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::confirm::confirm;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use futures::future::join_all;
use tokio::time::timeout;

use crate::commands::nodes::args::{NodeCheckArgs, NodeLsArgs, NodeNameArgs, NodeRemoveArgs};

/// Time-out of the request that checks whether a node that is down is also draining.
const DRAIN_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn ls(client: &Client, args: NodeLsArgs, output: &Output) -> Result<u8, Report> {
    let mut nodes = client.nodes().await?;
    if let Some(state) = args.state.map(NodeState::from) {
        nodes.retain(|node| node.state == state);
    }
    let draining = join_all(nodes.iter().map(|node| is_draining(client, node))).await;
    output.print(&views::Nodes::new(&nodes, &draining))?;
    Ok(0)
}

pub(crate) async fn show(client: &Client, args: NodeNameArgs, output: &Output) -> Result<u8, Report> {
    let nodes = client.nodes().await?;
    let node = nodes.iter().find(|node| node.name == args.node).ok_or_else(|| {
        Error::new(Code::NotFound, format!("no node is named {}", args.node)).hint("see `cairn node ls`")
    })?;
    output.print(&views::OneNode::new(node, is_draining(client, node).await))?;
    Ok(0)
}

/// Returns whether `node` is draining, or `None` if that is unknown. The state `down` hides a drain, so such a node
/// needs another request.
async fn is_draining(client: &Client, node: &NodeInfo) -> Option<bool> {
    if node.state != NodeState::Down {
        return Some(node.state == NodeState::Draining);
    }
    let limit = DRAIN_CHECK_TIMEOUT.min(client.timeout());
    Some(timeout(limit, client.drained(&node.name, false)).await.ok()?.ok()?.draining)
}

pub(crate) async fn remove(client: &Client, args: NodeRemoveArgs, output: &Output) -> Result<u8, Report> {
    let NodeRemoveArgs { node, force, yes, dry_run } = args;
    let removal = client.check_remove_node(&node, force).await?;
    if dry_run {
        output.print(&views::Removal::new(&removal, false))?;
    }
    // A dry run fails if the removal would be refused.
    if let Some(refusal) = &removal.refusal {
        return Err(refusal.clone().into());
    }
    if dry_run {
        return Ok(0);
    }
    if !yes {
        let lost = match removal.lost {
            0 => String::new(),
            1 => " One version will be lost (--dry-run shows which).".into(),
            lost => format!(" {lost} versions will be lost (--dry-run lists them)."),
        };
        let alone = if removal.voters == 1 { format!(" Note that {}.", views::ONE_VOTER) } else { String::new() };
        confirm(format!("Remove node {node} permanently?{lost}{alone}"), format!("{node} was not removed")).await?;
    }
    client.remove_node(removal.id, force).await?;
    output.print(&views::Removal::new(&removal, true))?;
    Ok(0)
}

pub(crate) async fn check(client: &Client, args: NodeCheckArgs, output: &Output) -> Result<u8, Report> {
    let health = client.check_stop(&args.node).await?;
    let check = views::Check::new(&args.node, &health.reasons);
    output.print(&check)?;
    Ok(if check.ok { 0 } else { 1 })
}
