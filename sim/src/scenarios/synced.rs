//! An application under `--sync` meets the faults of the scenario `agents`, and loses no fsync that has returned (R23).

use std::time::Duration;

use futures::future::join_all;

use super::agents::endure;
use crate::agent::Deployment;
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Action;

/// Time for which the standbys are suspended, so that the owner's machine claims the name again.
const RESTART_TIME: Duration = Duration::from_secs(15);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start_synced(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    deployment.watch(restart_in_place(&cluster, &deployment)).await?;
    endure(&cluster, &deployment).await
}

/// Cuts the owner's power after an fsync. Its files then lack that write, although no other node has owned the name.
async fn restart_in_place(cluster: &Cluster, deployment: &Deployment) -> anyhow::Result<()> {
    let owner = deployment.until_fsync().await?;
    let standbys = deployment.sites.iter().filter(|site| site.machine.name != owner);
    let restart = async {
        cluster.act(Action::Crash(vec![owner.clone()])).await;
        cluster.act(Action::Start(vec![owner.clone()])).await;
    };
    futures::join!(join_all(standbys.map(|site| site.stop_for(RESTART_TIME))), restart);
    Ok(())
}
