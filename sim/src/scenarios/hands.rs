//! An operator restores, copies and wipes the files of an application, replaces its nodes, rolls it back, and removes its
//! name. No command starts on files that the newest version has superseded, unless they were edited or their descent is
//! unknown. That version then gets a safety pin (R27, R28).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use crate::agent::{Deployment, Hands, SpoolSpace};
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Spec;

const ROUNDS: usize = 8;
/// Longest time between two acts of the operator, in milliseconds.
const DELAY_MS_MAX: u64 = 6_000;
/// Time for which the machine with the first files is off. It outlasts a lease.
const OUTAGE: Duration = Duration::from_secs(20);

/// Returns a cluster of two machines with agents, and a witness.
pub(super) fn witnessed_spec() -> Spec {
    Spec {
        executors: 2,
        storage: 1,
        are_witnesses: true,
        applications: true,
        step: Duration::from_millis(5),
        ..Spec::default()
    }
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let rng = || SplitMix::new(cluster.rng.below(u64::MAX));
    let deployment = Deployment::start_surviving(&cluster, rng())?;
    let hands = Hands::new(&deployment.sites, rng());
    let script = async {
        fail_the_first_save(&cluster, &deployment).await?;
        let removal = cluster.rng.index(ROUNDS);
        for round in 0..ROUNDS {
            if round == removal {
                remove_name(&deployment, &hands).await?;
            }
            play_round(&cluster, &deployment, &hands).await?;
        }
        deployment.end().await?;
        deployment.check_end()
    };
    tokio::select! {
        biased;
        wrong = deployment.check_descent() => wrong,
        result = deployment.watch(script) => result,
    }
}

/// The machine with the first files registers the name, cannot save, and loses its power.
async fn fail_the_first_save(cluster: &Cluster, deployment: &Deployment) -> anyhow::Result<()> {
    let (site, first) = deployment.with_state().context("no machine has a state")?;
    let name = site.machine.name.as_str();
    site.spool.set(SpoolSpace::Full);
    let claimant = cluster.until("an agent claims the name", || deployment.claimant()).await?;
    cluster.crash(&[name]).await;
    sleep(OUTAGE).await;
    site.spool.set(SpoolSpace::Free);
    cluster.start(&[name]).await;
    deployment.until_recovered().await?;
    let (_, steps) = deployment.running().context("the application runs nowhere")?;
    let was_overtaken = claimant != site.machine.node_name()?;
    ensure!(was_overtaken || steps.starts_with(&first), "R28: the application runs without its first files");
    Ok(())
}

/// The name is removed while the agents are stopped. No standby's copy may become its first version again.
async fn remove_name(deployment: &Deployment, hands: &Hands<'_>) -> anyhow::Result<()> {
    if let Some(last) = hands.remove_name().await? {
        deployment.until_recovered().await?;
        let (_, steps) = deployment.running().context("the application runs nowhere")?;
        ensure!(steps.starts_with(&last), "R28: after the removal of its name, the application runs on older files");
        hands.shut_down().await?;
    }
    hands.boot(|_| true).await;
    deployment.until_recovered().await
}

async fn play_round(cluster: &Cluster, deployment: &Deployment, hands: &Hands<'_>) -> anyhow::Result<()> {
    let rng = &cluster.rng;
    let delay = || sleep(Duration::from_millis(rng.below(DELAY_MS_MAX)));
    let owner = deployment.running().map(|(site, _)| site).filter(|_| rng.below(4) > 0);
    let site = owner.or_else(|| deployment.sites.get(rng.index(deployment.sites.len()))).context("no agent")?;
    hands.back_up(site);
    if rng.below(3) == 0 {
        deployment.steer().await?;
    } else {
        delay().await;
    }
    hands.meddle().await?;
    // Some backups are taken during a start.
    delay().await;
    hands.back_up(site);
    cluster.ready().await?;
    deployment.until_recovered().await
}
