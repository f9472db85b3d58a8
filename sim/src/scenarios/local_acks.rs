//! Locally acknowledged saves arrive faster than they can be replicated. No version is deleted before it, or a newer
//! version, has reached another node.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_store::segment::Ack;
use tokio::time::timeout;

use crate::cluster::Cluster;

/// How long the links are held. Shorter than the idle time-out of a transfer.
const HELD: Duration = Duration::from_secs(8);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let zone_of = |machine: &str| anyhow::Ok(cluster.machine(machine)?.profile()?.zone);
    let (zone, others) = (zone_of(&leader)?, cluster.executors_without(&[&leader]));
    // The leader is in the owner's zone, so only copies go to the other zone.
    let (beside, away): (Vec<&String>, Vec<&String>) =
        others.iter().partition(|machine| zone_of(machine).is_ok_and(|its| its == zone));
    let owner = beside.first().context("the leader is alone in its zone")?;
    for target in &away {
        cluster.hold(owner, target).await;
    }
    let draft = SaveRequest { replicas: 1, ack: Ack::Local, ..cluster.save_request("job/state")? };
    let save = async || {
        let request = SaveRequest { request: cluster.new_request(), ..draft.clone() };
        cluster.save_with(owner, &request, &cluster.rng.bytes(10_000)).await?.context("a save")
    };
    save().await?;
    save().await?;
    // Two versions are kept and both are still being replicated, so a third would displace the first.
    let mut third = std::pin::pin!(save());
    ensure!(timeout(HELD, third.as_mut()).await.is_err(), "the third save did not wait for replication");
    cluster.heal().await;
    ensure!(third.await?.version.0 == 3, "the third save did not create version 3");

    // Now request two replicas while one target lags far behind. Retention must keep more than just the older version
    // that has both replicas.
    let late = away.first().context("the other zone has no machine")?;
    let both = SaveRequest { replicas: 2, ..draft.clone() };
    cluster.save_with(owner, &SaveRequest { ack: Ack::All, ..both.clone() }, b"whole").await??;
    cluster.hold(owner, late).await;
    for _ in 0..10 {
        let request = SaveRequest { request: cluster.new_request(), ..both.clone() };
        let saved = cluster.save_with(owner, &request, &cluster.rng.bytes(10_000)).await??;
        let segment = cluster.show(owner, "job/state").await?;
        let elsewhere = segment.versions.iter().filter(|version| version.holders.len() > 1);
        let newest = elsewhere.map(|version| version.version.0).max();
        ensure!(newest.is_some_and(|newest| newest + 2 >= saved.version.0), "replication lags behind: {segment:?}");
    }
    cluster.heal().await;
    Ok(())
}
