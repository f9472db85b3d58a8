//! The only holder of a version stays at its limit of transfers for longer than a fetch tries a failing source. The fetch
//! waits, and reports progress so that its client waits too.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client::protocol::api::SaveRequest;
use cairn_node::support::jobs::Meter;
use cairn_node::transfer::fetch::register::fetch_copy;
use futures::future::join_all;
use tokio::time::timeout;

use crate::cluster::Cluster;

/// Time for which the holder is busy. It exceeds the fetch's deadline.
const BUSY: Duration = Duration::from_secs(40);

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

    let meter = Arc::new(Meter::default());
    let part = meter.part();
    let loader = cluster.machine("n2")?;
    let fetched = loader.send(move |core| async move { fetch_copy(&core.transfers, segment, version, &part).await });
    let mut fetched = std::pin::pin!(fetched);
    let early = timeout(BUSY, fetched.as_mut()).await;
    ensure!(early.is_err(), "the fetch did not wait: {early:?}");
    ensure!(meter.ticks() > 1, "the waiting fetch reported no progress");
    drop(permits);
    fetched.await.context("the node has stopped")??;
    Ok(())
}
