//! The leader crashes during a save. The client retries with the same request id, and exactly one version results.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use tokio::time::sleep;

use crate::cluster::Cluster;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    // The owner and the newest version of each name.
    let mut owned: BTreeMap<&str, (String, u64)> = BTreeMap::new();
    for round in 0..4 {
        let leader = cluster.leader().await?;
        let follower = cluster.executors_without(&[&leader]).first().context("no follower")?.clone();
        // One name is first saved on the leader and the other on a follower. Later saves go to the owner.
        let (name, node) = if round % 2 == 0 { ("job/a", leader.clone()) } else { ("job/b", follower) };
        let (node, version) = owned.entry(name).or_insert((node, 0));
        *version += 1;
        let bytes = cluster.rng.bytes(400_000);
        let request = SaveRequest { replicas: 1, ..cluster.save_request(name)? };

        let cut = async {
            sleep(Duration::from_millis(cluster.rng.below(150))).await;
            cluster.crash(&[&leader]).await;
            sleep(Duration::from_secs(cluster.rng.below(6))).await;
            cluster.start(&[&leader]).await;
        };
        let (first, ()) = tokio::join!(cluster.save_with(node, &request, &bytes), cut);
        let first = first?;
        cluster.ready().await?;
        let again = cluster.save_with(node, &request, &bytes).await??;
        ensure!(again.version.0 == *version, "round {round}: expected version {version}, got {again:?}");
        if let Ok(first) = first {
            ensure!(
                first.version == again.version,
                "one request created versions {} and {}",
                first.version,
                again.version
            );
        }
        let detail = cluster.show(node, name).await?;
        ensure!(detail.summary.head == Some(again.version), "{detail:?}");
    }
    Ok(())
}
