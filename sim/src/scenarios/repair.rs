//! Nodes are lost, return, and are drained. Every version is re-replicated each time, and no surplus copy remains.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_store::node::NodeName;
use tokio::time::sleep;

use super::copies::{holders, save_some, until_replicated_without};
use crate::cluster::Cluster;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let names = save_some(&cluster).await?;
    let view = cluster.leader().await?;
    let others = cluster.executors_without(&[&view]);
    let (first, second) = (others.first().context("no node")?, others.get(1).context("no other node")?);

    // A node that returns in time triggers no repair.
    let before = holders(&cluster, &view, &names)?;
    cluster.crash(&[first]).await;
    sleep(cluster.spec.limits.repair_after / 4).await;
    cluster.start(&[first]).await;
    cluster.ready().await?;
    ensure!(holders(&cluster, &view, &names)? == before, "a short absence moved copies");

    // Lose one node, and a second one during the repair.
    cluster.crash(&[first]).await;
    sleep(cluster.spec.limits.repair_after + Duration::from_millis(cluster.rng.below(8_000))).await;
    cluster.crash(&[second]).await;
    until_replicated_without(&cluster, &names, &[first, second]).await?;

    // Both return with their old copies, which are now surplus.
    cluster.start(&[first, second]).await;
    cluster.ready().await?;
    until_replicated_without(&cluster, &names, &[]).await?;

    // Drain one node.
    let drained: NodeName = first.parse()?;
    let leader = cluster.leader().await?;
    cluster.client(&leader)?.drain(&drained, true).await?;
    until_replicated_without(&cluster, &names, &[first]).await?;
    let machine = cluster.machine(first)?;
    cluster.until("the drained node's disk to be empty", || machine.disk.copies().is_empty().then_some(())).await?;
    cluster.client(&leader)?.drain(&drained, false).await?;
    Ok(())
}
