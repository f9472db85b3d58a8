//! All machines sleep for hours while a load that has claimed the name is waiting for a quorum.
//!
//! The loaded copy is not referenced yet, and its receipt has expired by then. The collector must keep it anyway,
//! because the reply hands it to the application.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_store::meta::state::COMMIT_WINDOW;
use tokio::time::sleep;

use crate::cluster::Cluster;

/// How long the new owner is cut off. Shorter than the time for which it tries to register its copy, after which it
/// would not count as a holder.
const CUT: Duration = Duration::from_secs(3);
/// Time given to the collectors to delete whatever they would.
const COLLECTORS: Duration = Duration::from_secs(10);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let others = cluster.executors_without(&[&leader]);
    let bytes = cluster.rng.bytes(100_000);
    let request = SaveRequest { replicas: 1, ..cluster.save_request("job/state")? };
    cluster.save_with(&leader, &request, &bytes).await??;
    let holders = cluster.holders(&leader, "job/state").await?;
    let successor = others
        .iter()
        .find(|node| holders.iter().all(|holder| holder.as_str() != *node))
        .context("no node can take over")?;
    let machine = cluster.machine(successor)?;

    let asleep = async {
        // Cut the node off after its claim, but before the cluster knows of its copy.
        while !owns(&cluster, &leader, successor) {
            sleep(Duration::from_millis(1)).await;
        }
        cluster.isolate(&[successor]).await;
        cluster.machines().iter().for_each(|machine| machine.skew.jump(COMMIT_WINDOW * 3));
        sleep(CUT).await;
        cluster.heal().await;
    };
    let (loaded, ()) = tokio::join!(cluster.try_load(successor, "job/state", true), asleep);
    let (loaded, got) = match loaded? {
        Ok(loaded) => loaded,
        // A claim that arrives this late is refused, so retry.
        Err(_) => cluster.load(successor, "job/state", true).await?,
    };
    ensure!(got == bytes && loaded.claimed, "{loaded:?}");
    sleep(COLLECTORS).await;
    ensure!(machine.disk.holds(loaded.copy), "the collector deleted the copy that the new owner loaded");
    Ok(())
}

fn owns(cluster: &Cluster, leader: &str, successor: &str) -> bool {
    let view = cluster.machine(leader).ok().and_then(|machine| machine.view());
    view.is_some_and(|view| {
        let owner = view.state.segments.values().find_map(|segment| segment.owner);
        let member = owner.and_then(|owner| view.state.members.get(&owner));
        member.is_some_and(|member| member.profile.name.as_str() == successor)
    })
}
