//! The operator of `hands`, with two machines under `--to`. The operator also restores their nodes, puts an old head back,
//! and lets the store return for one machine before the other.
//!
//! Each version in the bucket continues the one before it, or that one has a safety pin there. No command starts on files
//! that the bucket has superseded, unless their descent is unknown or the bucket is unreachable (R26, R27, R28).

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::sleep;

use super::histories;
use crate::agent::{BucketDeployment, Hands};
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::{Spec, Tiered};

const ROUNDS: usize = 8;
/// Longest time between two acts of the operator, in milliseconds.
const DELAY_MS_MAX: u64 = 6_000;

pub(super) fn spec() -> Spec {
    Spec { executors: 1, rivals: 2, applications: true, tiered: Tiered::Nobody, ..histories::spec() }
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    cluster.objects.set_compares(true);
    let rng = || SplitMix::new(cluster.rng.below(u64::MAX));
    let deployment = BucketDeployment::start(&cluster, rng())?;
    let hands = Hands::new(&deployment.sites, rng());
    let script = async {
        deployment.until_recovered().await?;
        for _ in 0..ROUNDS {
            match cluster.rng.below(7) {
                0 => put_head_back(&cluster.rng, &deployment, &hands).await?,
                1 => put_head_back_in_a_stop(&deployment, &hands).await?,
                _ => meddle(&cluster.rng, &deployment, &hands).await?,
            }
            deployment.until_recovered().await?;
        }
        hands.shut_down().await
    };
    deployment.watch(script).await
}

async fn meddle(rng: &SplitMix, deployment: &BucketDeployment, hands: &Hands<'_>) -> anyhow::Result<()> {
    let sites = &deployment.sites;
    let owner = deployment.running().filter(|_| rng.below(4) > 0);
    let site = owner.or_else(|| sites.get(rng.index(sites.len()))).context("no agent")?;
    hands.back_up(site);
    let mut cut_off: Vec<_> = sites.iter().filter(|_| rng.below(2) == 0).collect();
    // Without uploads since the backup, a restored machine has missed nothing.
    if rng.below(4) > 0 {
        delay(rng).await;
    }
    cut_off.iter().for_each(|site| deployment.cut_off(site));
    if rng.below(4) == 0 {
        deployment.roll_back().await;
    }
    delay(rng).await;
    hands.meddle().await?;
    if rng.below(2) == 0 {
        // A restored machine may first give the bucket's numbers to other versions.
        delay(rng).await;
        hands.back_up(site);
        delay(rng).await;
        delay(rng).await;
        hands.meddle().await?;
    }
    while !cut_off.is_empty() {
        delay(rng).await;
        delay(rng).await;
        deployment.reconnect(cut_off.swap_remove(rng.index(cut_off.len())));
    }
    Ok(())
}

async fn put_head_back(rng: &SplitMix, deployment: &BucketDeployment, hands: &Hands<'_>) -> anyhow::Result<()> {
    deployment.put_head_back(false);
    delay(rng).await;
    if deployment.is_head_refused().await {
        hands.shut_down().await?;
        deployment.repair_head().await?;
        hands.boot(|_| true).await;
    }
    Ok(())
}

/// Puts back a head that lacks the safety pin of a rollback. The other machine takes it, and must find that pin by itself.
async fn put_head_back_in_a_stop(deployment: &BucketDeployment, hands: &Hands<'_>) -> anyhow::Result<()> {
    deployment.roll_back().await;
    deployment.until_recovered().await?;
    let former = deployment.running().map(|site| site.machine.name.clone());
    hands.shut_down().await?;
    deployment.put_head_back(true);
    if deployment.is_head_refused().await {
        deployment.repair_head().await?;
    }
    hands.boot(|site| Some(&site.machine.name) != former.as_ref()).await;
    deployment.until_recovered().await?;
    hands.shut_down().await?;
    hands.boot(|_| true).await;
    Ok(())
}

async fn delay(rng: &SplitMix) {
    sleep(Duration::from_millis(rng.below(DELAY_MS_MAX))).await;
}
