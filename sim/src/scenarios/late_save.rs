//! The former owner's node commits a save after the standbys have loaded the newest version, and before their claims
//! arrive. The new owner must start from that save (J).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::join_all;

use crate::agent::Deployment;
use crate::cluster::Cluster;
use crate::rng::SplitMix;

/// Time for which the owner's agent and command are suspended. It outlasts the takeover.
const SUSPENSION: Duration = Duration::from_secs(20);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start_lossless(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    let running = || deployment.running().context("the application runs nowhere");
    let script = async {
        deployment.until_recovered().await?;
        let (owner, _) = running()?;
        let standbys = || deployment.sites.iter().filter(|site| site.machine.name != owner.machine.name);
        let takeover = async {
            let claims = join_all(standbys().map(|site| site.claims.lock())).await;
            let are_claiming = || standbys().all(|site| site.is_claiming.get()).then_some(());
            cluster.until("the standbys are about to claim", are_claiming).await?;
            let saved = owner.save_directly().await?;
            drop(claims);
            cluster.until("a standby runs the application", || standbys().find_map(|site| site.command())).await?;
            ensure!(running()?.1.starts_with(&saved), "J: the new owner has started without the last save");
            Ok(())
        };
        futures::join!(owner.sleep_for(SUSPENSION), takeover).1
    };
    deployment.watch(script).await
}
