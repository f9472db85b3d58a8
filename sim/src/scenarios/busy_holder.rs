//! The only holder of a version is at its limit of transfers. A fetch fails with an error that its client retries until
//! `--timeout`, and succeeds once the holder has a free permit.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_node::support::jobs::Meter;
use cairn_node::transfer::fetch::register::fetch_copy;
use futures::future::join_all;

use crate::cluster::Cluster;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let request = SaveRequest { replicas: 0, ..cluster.save_request("job/state")? };
    let version = cluster.save_with("n1", &request, b"state").await??.version;
    cluster.show("n1", "job/state").await?;
    let holder = cluster.machine("n1")?;
    let segment =
        holder.view().and_then(|view| view.state.names.get(&request.name).copied()).context("no segment")?;
    let permits = holder.send(|core| async move {
        join_all((0..core.limits.transfers).map(|_| core.transfers.acquire_serve_permit())).await
    });
    let permits = permits.await;

    let loader = cluster.machine("n2")?;
    let fetch = || {
        let part = Arc::new(Meter::default()).part();
        loader.send(move |core| async move { fetch_copy(&core.transfers, segment, version, &part).await })
    };
    let refused = fetch().await.context("the node has stopped")?.err().context("the busy holder has delivered")?;
    ensure!(refused.retryable && refused.message.contains("limit of concurrent transfers"), "{refused:?}");
    drop(permits);
    fetch().await.context("the node has stopped")??;
    Ok(())
}
