//! A 0.1.0 cluster is upgraded node by node. Some nodes are rolled back, the upgrade is finished prematurely, and a
//! node with the old program joins just as the upgrade finishes.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::Code;
use cairn_store::level::Level;
use tokio::time::sleep;

use crate::cluster::Cluster;

/// Longest delay between the request to finish the upgrade and the start of the joining node, in milliseconds.
const JOIN_MS_MAX: u64 = 150;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let late = cluster.machines().iter().find(|machine| !machine.is_on()).context("no machine is late")?.name.clone();
    let mut old: Vec<String> = cluster.executors_without(&[&late]);
    while !old.is_empty() {
        let name = old.remove(cluster.rng.index(old.len()));
        change(&cluster, &name, Level::NEWEST).await?;
        if cluster.rng.below(3) == 0 {
            change(&cluster, &name, Level::FIRST).await?;
            change(&cluster, &name, Level::NEWEST).await?;
        }
        if !old.is_empty() {
            let asked = cluster.client(&name)?.finish_upgrade().await;
            let code = asked.as_ref().err().map(|error| error.code);
            ensure!(
                code == Some(Code::Conflict),
                "R18: finishing the upgrade was not refused while {old:?} run the old program: {asked:?}"
            );
        }
    }

    let asked = cluster.executors_without(&[&late]).first().context("no node")?.clone();
    let client = cluster.client(&asked)?;
    let joins = async {
        sleep(Duration::from_millis(cluster.rng.below(JOIN_MS_MAX))).await;
        cluster.start(&[&late]).await;
    };
    let (ended, ()) = tokio::join!(client.finish_upgrade(), joins);
    let machine = cluster.machine(&late)?.clone();
    let settled =
        || (!machine.is_on() || machine.view().is_some_and(|view| view.state.cluster.is_some())).then_some(());
    cluster.until("the node to join or be refused", settled).await?;
    tracing::info!(?ended, joined = machine.is_on(), "requested the end of the upgrade while a node was joining");

    cluster.crash(&[&late]).await;
    machine.install_program(Level::NEWEST);
    cluster.start(&[&late]).await;
    cluster.ready().await?;
    let upgrade = client.finish_upgrade().await?;
    ensure!(upgrade.is_finished(), "{upgrade:?}");
    cluster
        .until("the newest level everywhere", || {
            let is_newest = |view: cairn_node::raft::View| view.state.level == Level::NEWEST;
            cluster.machines().iter().all(|machine| machine.view().is_some_and(is_newest)).then_some(())
        })
        .await
}

/// Restarts a node with another program and saves on it. The version must still load at the end of the scenario.
async fn change(cluster: &Cluster, name: &str, supports: Level) -> anyhow::Result<()> {
    cluster.crash(&[name]).await;
    cluster.machine(name)?.install_program(supports);
    cluster.start(&[name]).await;
    cluster.ready().await?;
    let bytes = cluster.rng.bytes(1 + cluster.rng.index(50_000));
    cluster.save(name, &format!("job/{name}"), &bytes).await?;
    Ok(())
}
