//! A disk fills up during a repair. New copies go to other nodes, and the node keeps running with the copies it has.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::copies::{save_some, until_replicated_without};
use crate::cluster::Cluster;

/// Free space above the reserve, in bytes: enough for the log, but not for a copy.
const LEFT: u64 = 4 << 10;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let names = save_some(&cluster).await?;
    let leader = cluster.leader().await?;
    let others = cluster.executors_without(&[&leader]);
    let (lost, full) = (others.first().context("no node")?, others.get(1).context("no other node")?);
    cluster.crash(&[lost]).await;
    sleep(cluster.spec.limits.repair_after + Duration::from_millis(cluster.rng.below(6_000))).await;

    let machine = cluster.machine(full)?.clone();
    let space = machine.disk.space()?;
    machine.disk.set_capacity(space.total - space.free + cluster.spec.limits.reserve + LEFT);
    let held = machine.disk.copies();
    until_replicated_without(&cluster, &names, &[lost]).await?;
    ensure!(machine.is_on(), "{full} stopped because its disk was full");
    // Transfers that had already started have reserved their space.
    let begun = cluster.spec.limits.repair_transfers;
    let more = machine.disk.copies().difference(&held).count();
    ensure!(more <= begun, "{full} accepted {more} copies although its disk is full");

    // Free some space.
    machine.disk.set_capacity(cluster.spec.disk_bytes);
    cluster.start(&[lost]).await;
    cluster.ready().await?;
    until_replicated_without(&cluster, &names, &[]).await
}
