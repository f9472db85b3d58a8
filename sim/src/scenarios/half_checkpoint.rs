//! A machine is lost during a checkpoint that has outlasted more saves than retention keeps. The last complete
//! checkpoint must still exist, and the application must continue from it (J).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use crate::agent::{Deployment, Obstacle};
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Action;

/// Time within which every step is saved.
const SAVED: Duration = Duration::from_secs(15);
/// Number of torn versions after the first. No agent keeps more.
const FURTHER_VERSIONS: u64 = 4;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start_checkpointing(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    let running = || deployment.running().context("the application runs nowhere");
    let script = async {
        deployment.until_recovered().await?;
        let (site, saved) = running()?;
        sleep(SAVED).await;

        deployment.obstruct(Some(Obstacle::EndlessStep));
        let first = cluster.until("a torn state is saved", || deployment.torn_head()).await?;
        let displacing = || deployment.torn_head().filter(|head| *head >= first + FURTHER_VERSIONS);
        cluster.until("further torn states are saved", displacing).await?;
        cluster.act(Action::Crash(vec![site.machine.name.clone()])).await;
        deployment.obstruct(None);

        deployment.until_recovered().await?;
        ensure!(running()?.1.starts_with(&saved), "J: the application went back beyond its last complete checkpoint");
        Ok(())
    };
    deployment.watch(script).await
}
