//! An application under `--sync` meets the faults of the scenario `agents`, and loses no fsync that has returned (R23).

use anyhow::ensure;

use super::agents::endure;
use crate::agent::Deployment;
use crate::cluster::Cluster;
use crate::rng::SplitMix;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start_synced(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    endure(&cluster, &deployment).await?;
    ensure!(deployment.fsyncs() > 0, "R23: no fsync has returned");
    Ok(())
}
