//! A holder returns before a repair starts, with some copies corrupt and some missing. Later it returns with an empty
//! disk, as a new node. Each time, the lost copies are detected and re-replicated.

use anyhow::{Context as _, ensure};
use cairn_store::id::CopyId;
use cairn_store::node::NodeName;

use super::copies::{save_some, until_replicated_without};
use crate::cluster::Cluster;
use crate::disk::Part;
use crate::world::Action;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let names = save_some(&cluster).await?;
    let leader = cluster.leader().await?;
    let holder = cluster.executors_without(&[&leader]).first().context("no other node")?.clone();
    let machine = cluster.machine(&holder)?.clone();
    cluster.until_journals_are_empty().await?;
    cluster.crash(&[&holder]).await;
    let copies: Vec<CopyId> = machine.disk.copies().into_iter().collect();
    ensure!(copies.len() > 3, "the holder has only {} copies", copies.len());
    for (number, copy) in copies.iter().enumerate() {
        match number % 4 {
            0 => machine.disk.rot(*copy, Part::Bytes, 0)?,
            1 => machine.disk.rot(*copy, Part::Table, cluster.rng.index(40))?,
            2 => machine.disk.delete(*copy)?,
            _ => continue,
        }
        machine.damage(*copy);
    }
    cluster.start(&[&holder]).await;
    cluster.ready().await?;
    // Replication looks complete until the damaged copies are detected, so wait for that first.
    let damaged: Vec<CopyId> = copies.iter().copied().filter(|copy| machine.is_damaged(*copy)).collect();
    let is_listed = |copy: &CopyId| {
        let state = cluster.machine(&leader).ok().and_then(|leader| leader.view()).map(|view| view.state);
        let records =
            state.iter().flat_map(|state| state.segments.values()).flat_map(|segment| segment.versions.values());
        records.flat_map(|record| record.durable()).any(|listed| listed.id == *copy)
    };
    cluster.until("all damaged copies to be detected", || (!damaged.iter().any(is_listed)).then_some(())).await?;
    until_replicated_without(&cluster, &names, &[]).await?;

    // With an empty disk, the machine is a new node. Remove the former node while it is down.
    let gone: NodeName = machine.node_name()?;
    cluster.crash(&[&holder]).await;
    cluster.act(Action::Wipe(holder.clone())).await;
    cluster.start(&[&holder]).await;
    let asked = cluster.client(&leader)?;
    cluster
        .until("the node to be marked down", || {
            let state = cluster.machine(&leader).ok()?.view()?.state;
            state.node_named(&gone).is_some_and(|member| !member.up).then_some(())
        })
        .await?;
    let preview = asked.check_remove_node(&gone, false).await?;
    ensure!(preview.refusal.is_none() && preview.lost == 0, "{preview:?}");
    asked.remove_node(preview.id, false).await?;
    cluster.ready().await?;
    until_replicated_without(&cluster, &names, &[]).await
}
