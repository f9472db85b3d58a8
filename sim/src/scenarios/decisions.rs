//! The agents decide as an operator would (R22): they wait for a busy port, hand over when a node is down, and go back
//! only from a state that fails everywhere.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use crate::agent::{Deployment, Obstacle};
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Action;

/// Time within which every step is saved, and has displaced all versions without it.
const SAVED: Duration = Duration::from_secs(20);
const MINUTE: Duration = Duration::from_secs(60);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start_calm(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    let script = async {
        deployment.until_recovered().await?;
        busy_port(&deployment).await?;
        own_node_down(&cluster, &deployment).await?;
        bad_state(&deployment).await?;
        deployment.end().await?;
        deployment.check_end()
    };
    deployment.watch(script).await
}

fn steps(deployment: &Deployment) -> anyhow::Result<Vec<u64>> {
    Ok(deployment.running().context("the application runs nowhere")?.1)
}

/// The port is busy for 30 s, in which the standbys fail in turn.
async fn busy_port(deployment: &Deployment) -> anyhow::Result<()> {
    let saved = steps(deployment)?;
    sleep(SAVED).await;
    deployment.obstruct(Some(Obstacle::BusyPort));
    sleep(MINUTE / 2).await;
    deployment.obstruct(None);
    deployment.until_recovered().await?;
    ensure!(steps(deployment)?.starts_with(&saved), "R22: a busy port has cost saved steps");
    Ok(())
}

async fn own_node_down(cluster: &Cluster, deployment: &Deployment) -> anyhow::Result<()> {
    let node = deployment.running().context("the application runs nowhere")?.0.machine.name.clone();
    cluster.act(Action::Kill(vec![node.clone()])).await;
    let mut last = Vec::new();
    let moved = cluster.until("a standby runs the application", || match deployment.running()? {
        (site, steps) if site.machine.name != node => Some(steps),
        (_, steps) => {
            last = steps;
            None
        }
    });
    let continued = moved.await?;
    ensure!(!last.is_empty() && continued.starts_with(&last), "R22: the hand-over has lost steps");
    cluster.start(&[&node]).await;
    Ok(())
}

async fn bad_state(deployment: &Deployment) -> anyhow::Result<()> {
    // The agent renews its pin after a minute.
    sleep(MINUTE - SAVED).await;
    let pinned = steps(deployment)?;
    sleep(SAVED + SAVED / 2).await;
    let bad = steps(deployment)?.pop().context("the state is empty")?;
    sleep(SAVED).await;
    deployment.obstruct(Some(Obstacle::BadStep(bad)));
    let begun = Instant::now();
    // The crashes at the busy port may have left half a checkpoint, and the record of skipping it.
    let earlier = deployment.fell_back();
    let has_gone_back = || deployment.fell_back().is_some_and(|step| Some(step) != earlier);
    while begun.elapsed() < MINUTE {
        ensure!(!has_gone_back(), "R22: an agent went back after {:?}", begun.elapsed());
        sleep(MINUTE / 100).await;
    }
    deployment.until_recovered().await?;
    ensure!(has_gone_back(), "R22: the step back is not recorded");
    ensure!(steps(deployment)?.starts_with(&pinned), "R22: the agent went back beyond its renewed pin");
    Ok(())
}
