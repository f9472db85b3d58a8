//! A whole zone is lost. Every version has copies in several zones, so none is lost, and all are re-replicated in the
//! remaining zones. Once the zone is back, every version gets a copy in each zone again, even one that was saved meanwhile.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use cairn_store::name::Name;

use super::copies::{holders, save_some, until_replicated_without};
use crate::cluster::Cluster;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let mut names = save_some(&cluster).await?;
    spread(&cluster, &names).await?;
    // Pick any zone, with or without the leader.
    let all = cluster.executors_without(&[]);
    let drawn = all.get(cluster.rng.index(all.len())).context("no machine")?;
    let zone = zone_of(&cluster, drawn)?;
    let lost: Vec<String> =
        all.iter().filter(|name| zone_of(&cluster, name).is_ok_and(|z| z == zone)).cloned().collect();
    ensure!(lost.len() == 2, "expected two machines in the zone: {lost:?}");
    let names_of: Vec<&str> = lost.iter().map(String::as_str).collect();
    cluster.crash(&names_of).await;
    let survivor = cluster.executors_without(&names_of).first().context("no other machine")?.clone();
    let without: Vec<&String> = lost.iter().collect();
    until_replicated_without(&cluster, &names, &without).await?;
    cluster.save(&survivor, "job/meanwhile", b"two zones").await?;
    let meanwhile: [Name; 1] = ["job/meanwhile".parse()?];

    cluster.start(&names_of).await;
    cluster.ready().await?;
    let is_back =
        || holders(&cluster, &survivor, &meanwhile).ok()?.into_iter().flatten().find(|node| lost.contains(node));
    cluster.until("a copy in the zone that has returned", is_back).await?;
    names.extend(meanwhile);
    until_replicated_without(&cluster, &names, &[]).await?;
    spread(&cluster, &names).await?;
    let saver = all.first().context("no machine")?;
    let bytes = cluster.rng.bytes(10_000);
    cluster.save(saver, "job/after", &bytes).await?;
    spread(&cluster, &["job/after".parse()?]).await
}

/// Checks that every version has a copy in each of the three zones.
async fn spread(cluster: &Cluster, names: &[Name]) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    // The leader replies only after it has applied the saves.
    for name in names {
        cluster.show(&leader, name.as_str()).await?;
    }
    for (name, list) in names.iter().zip(holders(cluster, &leader, names)?) {
        let zones: BTreeSet<String> =
            list.iter().map(|node| zone_of(cluster, node)).collect::<anyhow::Result<_>>()?;
        ensure!(zones.len() == 3, "{name} has copies only in {zones:?}");
    }
    Ok(())
}

fn zone_of(cluster: &Cluster, machine: &str) -> anyhow::Result<String> {
    Ok(cluster.machine(machine)?.profile()?.zone)
}
