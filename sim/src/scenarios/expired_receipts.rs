//! All machines sleep for hours, and a save starts before any log entry has advanced log time.
//!
//! Its receipts are based on the old log time, so they have expired when the commit is applied. The holders may
//! delete such copies at any moment, and the commit must not count them (R1).

use anyhow::{Context as _, ensure};
use cairn_store::meta::state::COMMIT_WINDOW;

use crate::cluster::Cluster;

const NAME: &str = "job/state";

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let owner = cluster.leader().await?;
    cluster.save(&owner, NAME, &cluster.rng.bytes(1_000)).await?;

    cluster.machines().iter().for_each(|machine| machine.skew.jump(COMMIT_WINDOW * 3));
    let bytes = cluster.rng.bytes(1_000);
    // The save succeeds only if another entry happens to advance log time first.
    if cluster.save_with(&owner, &cluster.save_request(NAME)?, &bytes).await?.is_err() {
        cluster.ready().await?;
        cluster.save(&owner, NAME, &bytes).await?;
    }
    let successor = cluster.executors_without(&[&owner]).pop().context("too few nodes")?;
    let (loaded, got) = cluster.load(&successor, NAME, true).await?;
    ensure!(got == bytes && loaded.version.0 == 2, "{loaded:?}");
    Ok(())
}
