//! Thirty nodes or more, with five voters in five zones. Several nodes, including the leader and another voter, are
//! lost simultaneously and replaced. Others are removed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_store::id::NodeId;
use cairn_store::meta::Command;

use super::copies::{save_some, until_replicated_without};
use super::members::{come_back, remove, until_off};
use crate::cluster::Cluster;

const VOTERS: usize = 5;
/// Number of entries that the leader commits in sequence, while the batches are counted.
const ENTRIES: u64 = 100;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    until_voting(&cluster, &[]).await?;
    let names = save_some(&cluster).await?;
    check_batches(&cluster).await?;

    // Lose a minority of the voters, including the leader, and one learner.
    let leader = cluster.leader().await?;
    let others: Vec<String> = voters(&cluster, &leader)?.into_iter().filter(|name| *name != leader).collect();
    let other = others.get(cluster.rng.index(others.len())).context("no other voter")?;
    let learner = learner(&cluster, &leader)?;
    let lost = [&leader, other, &learner];
    cluster.crash(&lost.map(String::as_str)).await;
    until_replicated_without(&cluster, &names, &lost).await?;
    until_voting(&cluster, &lost).await?;
    cluster.start(&lost.map(String::as_str)).await;
    cluster.ready().await?;

    // Remove three nodes in turn. Their machines rejoin as new nodes.
    for _ in 0..3 {
        let leader = cluster.leader().await?;
        let gone = cluster.executors_without(&[&leader]);
        let gone = gone.get(cluster.rng.index(gone.len())).context("no other node")?;
        remove(&cluster, &leader, gone).await?;
        come_back(&cluster, gone).await?;
    }
    until_voting(&cluster, &[]).await?;
    remove_isolated(&cluster).await?;
    until_replicated_without(&cluster, &names, &[]).await
}

/// Checks that the learners get a busy leader's entries in far fewer batches than the voters.
async fn check_batches(cluster: &Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let voters = voters(cluster, &leader)?;
    let mean_batches = |is_voter: bool| {
        let machines = cluster.machines().iter().filter(|machine| voters.contains(&machine.name) == is_voter);
        let batches: Vec<u64> = machines.map(|machine| machine.log.batches()).collect();
        batches.iter().sum::<u64>() / batches.len() as u64
    };
    let (voters_before, learners_before) = (mean_batches(true), mean_batches(false));
    for _ in 0..ENTRIES {
        let committed = cluster.machine(&leader)?.send(|core| async move {
            core.cluster.propose(Command::Tick, core.env.clock.now() + Duration::from_secs(10)).await
        });
        committed.await.context("the leader has stopped")???;
    }
    let of_voters = mean_batches(true) - voters_before;
    let of_learners = mean_batches(false) - learners_before;
    ensure!(2 * of_learners < of_voters, "{ENTRIES} entries took {of_learners} batches, and {of_voters} for a voter");
    Ok(())
}

/// Removes a learner while it is cut off. No node notifies or contacts it afterwards, so it has to ask.
async fn remove_isolated(cluster: &Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let gone = learner(cluster, &leader)?;
    let (asked, node) = (cluster.client(&leader)?, cluster.machine(&gone)?.node_name()?);
    cluster.isolate(&[&gone]).await;
    let preview = asked.check_remove_node(&node, false).await?;
    ensure!(preview.refusal.is_none(), "{preview:?}");
    asked.remove_node(preview.id, false).await?;
    ensure!(cluster.machine(&gone)?.is_on(), "{gone} stopped although it could not know of its removal");
    cluster.heal().await;
    until_off(cluster, &gone).await?;
    come_back(cluster, &gone).await
}

/// Picks a machine whose node does not vote, according to `at`.
fn learner(cluster: &Cluster, at: &str) -> anyhow::Result<String> {
    let voters = voters(cluster, at)?;
    let names = cluster.machines().iter().map(|machine| &machine.name);
    let learners: Vec<&String> = names.filter(|name| !voters.contains(name)).collect();
    learners.get(cluster.rng.index(learners.len())).map(|name| (*name).clone()).context("no learner")
}

/// Returns the machines whose nodes vote, according to `at`.
fn voters(cluster: &Cluster, at: &str) -> anyhow::Result<Vec<String>> {
    let view = cluster.machine(at)?.view().context("the node is not running")?;
    let voter = |id: u64| {
        let member = view.state.members.get(&NodeId(id)).context("a voter is not a member")?;
        Ok(cluster.machine_of(&member.profile.name)?.name.clone())
    };
    view.membership.voter_ids().map(voter).collect()
}

/// Waits until there are [`VOTERS`] voters, each in its own zone and none in `without`.
async fn until_voting(cluster: &Cluster, without: &[&String]) -> anyhow::Result<()> {
    let zone = |name: &String| cluster.machine(name).ok()?.profile().ok().map(|profile| profile.zone);
    let leading = || cluster.machines().iter().filter_map(|m| Some((m.leads()?, &m.name))).max();
    cluster
        .until("five voters in five zones", || {
            let voters = voters(cluster, leading()?.1).ok()?;
            let zones: BTreeSet<String> = voters.iter().filter_map(zone).collect();
            let good = voters.len() == VOTERS && zones.len() == VOTERS;
            (good && !voters.iter().any(|voter| without.contains(&voter))).then_some(())
        })
        .await
}
