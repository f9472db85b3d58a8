//! The first save of a name takes hours. Its registration does not expire, and receipts that expire in the meantime
//! are renewed before the commit.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_store::meta::state::{COMMIT_WINDOW, REGISTRATION_TTL};
use cairn_store::time::LogTime;
use tokio::time::sleep;

use crate::cluster::Cluster;

/// Duration of the save. Longer than a receipt is valid, and than a name may exist without a version.
const LASTS: Duration = Duration::from_hours(2);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    ensure!(LASTS > COMMIT_WINDOW.max(REGISTRATION_TTL));
    let bytes = cluster.rng.bytes(3_000_000);
    let request = SaveRequest { replicas: 3, ..cluster.save_request("job/state")? };
    let (saved, held) = futures::join!(cluster.save_with("n1", &request, &bytes), hold(&cluster));
    held?;
    let saved = saved?.context("the save")?;
    let ended = cluster.machine("n1")?.view().context("n1 is off")?.state.time;
    ensure!(ended > LogTime::default().after(LASTS), "log time did not advance: {ended}");
    ensure!(saved.version.0 == 1 && saved.replicas.len() == 3, "{saved:?}");
    let (_, got) = cluster.load("n3", "job/state", true).await?;
    ensure!(got == bytes, "the load returned the wrong bytes");
    Ok(())
}

/// Holds the link from the owner to one target, starting when the name is registered.
async fn hold(cluster: &Cluster) -> anyhow::Result<()> {
    let owner = cluster.machine("n1")?;
    // Poll in every simulation step, because the transfer is short.
    while owner.view().context("n1 is off")?.state.names.is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    cluster.hold("n1", "s1").await;
    sleep(LASTS).await;
    cluster.heal().await;
    Ok(())
}
