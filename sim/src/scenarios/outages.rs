//! The quorum fails in several ways, while the owner's machine, agent and files stay intact. No write is lost (R24).

use std::time::Duration;

use cairn_client_agent::machine::Order;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::agent::{Deployment, Site};
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Action;

/// Shortest outage, and the longest addition to it in milliseconds. The lease is 5 s.
const OUTAGE_MIN: Duration = Duration::from_secs(4);
const OUTAGE_MS_MAX: u64 = 12_000;
/// Longest time by which the owner's link returns after the others, in milliseconds.
const REJOIN_MS_MAX: u64 = 1_000;
/// Time for which a slow owner prepares its claim, as with a large state. It outlasts any rest of the lease.
const SLOW_CLAIM: Duration = Duration::from_secs(10);

/// An interruption that destroys nothing on the owner's machine.
#[derive(Clone, Copy, Debug)]
enum Outage {
    /// The other machines lose power.
    Power,
    /// No machine reaches another one.
    Network,
    /// All nodes are killed.
    Nodes,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let deployment = Deployment::start_lossless(&cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    let owner = async || {
        deployment.until_recovered().await?;
        cluster.until("the application runs", || deployment.running().map(|(site, _)| site)).await
    };
    let script = async {
        for outage in [Outage::Network, Outage::Power, Outage::Nodes] {
            let site = owner().await?;
            let claims = site.claims.lock().await;
            interrupt(&cluster, site, outage).await;
            sleep(cluster.rng.one_of([Duration::ZERO, SLOW_CLAIM])).await;
            drop(claims);

            // The next owner has only what this one has saved.
            let site = owner().await?;
            site.order(Order::End(Signal::TERM.as_raw()));
            cluster.until("the command has stopped", || site.command().is_none().then_some(())).await?;
        }
        deployment.until_recovered().await?;
        deployment.end().await?;
        deployment.check_end()
    };
    deployment.watch(script).await
}

async fn interrupt(cluster: &Cluster, owner: &Site, outage: Outage) {
    let span = OUTAGE_MIN + Duration::from_millis(cluster.rng.below(OUTAGE_MS_MAX));
    tracing::info!(?outage, ?span, "interrupting the quorum");
    let all = cluster.executors_without(&[]);
    let others = cluster.executors_without(&[&owner.machine.name]);
    let (begin, end) = match outage {
        Outage::Power => (Action::Crash(others.clone()), Action::Start(others)),
        Outage::Network => (Action::Hold(all.clone(), all), Action::Heal(others.clone(), others)),
        Outage::Nodes => (Action::Kill(all.clone()), Action::Start(all)),
    };
    cluster.act(begin).await;
    sleep(span).await;
    cluster.act(end).await;
    sleep(Duration::from_millis(cluster.rng.below(REJOIN_MS_MAX))).await;
    cluster.heal().await;
}
