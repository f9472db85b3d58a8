//! A voter is removed, and the other nodes lose power before they have dropped it from the voters. It waits for a
//! while and stops, but does not mark itself as removed, because its vote may still be needed. Once all nodes are
//! back, it learns that it no longer votes, and never starts again.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::members::{come_back, until_off};
use crate::cluster::Cluster;

/// Time-out of the removal request. Short, because no reply will arrive soon.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let gone = cluster.executors_without(&[&leader]).first().context("no other node")?.clone();
    let others: Vec<&str> = cluster.machines().iter().map(|m| m.name.as_str()).filter(|name| *name != gone).collect();
    let machine = cluster.machine(&gone)?.clone();
    let incarnation = machine.incarnation();
    let node = machine.node_name()?;
    let asked = cluster.client_for(&leader, TIMEOUT)?;
    let preview = asked.check_remove_node(&node, false).await?;
    ensure!(preview.refusal.is_none() && preview.voters == 1, "{preview:?}");

    // Poll in every simulation step, because the vote is removed soon afterwards.
    let knows = async {
        while !machine.view().is_some_and(|view| view.state.removed.contains_key(&preview.id)) {
            sleep(Duration::from_millis(1)).await;
        }
        cluster.crash(&others).await;
    };
    let (_, ()) = tokio::join!(asked.remove_node(preview.id, false), knows);
    let votes = machine.view().is_some_and(|view| view.membership.voter_ids().any(|id| id == preview.id.0));
    ensure!(votes, "the node lost its vote before the others lost power");
    until_off(&cluster, &gone).await?;
    ensure!(!machine.disk.was_removed(incarnation)?, "the node is marked as removed while its vote is still needed");

    cluster.start(&others).await;
    cluster.start(&[&gone]).await;
    until_off(&cluster, &gone).await?;
    ensure!(machine.disk.was_removed(incarnation)?, "the node learnt of its removal, but is not marked as removed");
    come_back(&cluster, &gone).await
}
