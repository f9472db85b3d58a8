//! Members are drained and removed, including the leader and a dead node. Their data directories can never rejoin,
//! but their machines can, as new nodes.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::Code;
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use cairn_store::node::NodeName;

use crate::cluster::Cluster;
use crate::world::Action;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let nodes = cluster.executors_without(&[]);
    let mut owners: Vec<(Name, String)> = Vec::new();
    for number in 0..8 {
        let name = format!("job/{number}");
        let node = nodes.get(number % nodes.len()).context("no node")?;
        let bytes = cluster.rng.bytes(1 + cluster.rng.index(100_000));
        cluster.save(node, &name, &bytes).await?;
        owners.push((name.parse()?, node.clone()));
    }

    // Remove a follower. It is drained first, so no version is under-replicated when it leaves.
    let leader = cluster.leader().await?;
    let gone = cluster.executors_without(&[&leader]).first().context("no other node")?.clone();
    let (asked, node) = (cluster.client(&leader)?, node_of(&cluster, &gone)?);
    asked.drain(&node, true).await?;
    until_drained(&cluster, &asked, &node).await?;
    for (name, _) in owners.iter().filter(|(_, owner)| *owner == gone) {
        let detail = cluster.show(&leader, name.as_str()).await?;
        ensure!(detail.summary.owner.is_none(), "{name} is still owned by {:?}", detail.summary.owner);
        ensure!(!detail.summary.under_replicated, "{name} has too few copies");
        let refused = cluster.try_load(&gone, name.as_str(), true).await?;
        let code = refused.err().map(|error| error.code);
        ensure!(code == Some(Code::Conflict), "a draining node was not refused its claim of {name}: {code:?}");
        cluster.load(&leader, name.as_str(), true).await?;
    }
    remove(&cluster, &leader, &gone).await?;
    come_back(&cluster, &gone).await?;

    // Remove the leader without draining it first.
    let leader = cluster.leader().await?;
    let other = cluster.executors_without(&[&leader]).first().context("no other node")?.clone();
    remove(&cluster, &other, &leader).await?;
    let bytes = cluster.rng.bytes(50_000);
    cluster.save(&other, "job/after", &bytes).await?;
    come_back(&cluster, &leader).await?;

    // Remove two of the five voters concurrently, with no node to replace them. Each keeps voting until the others
    // have removed it from the voters.
    let leader = cluster.leader().await?;
    let pair: Vec<String> = cluster.executors_without(&[&leader]).into_iter().take(2).collect();
    let (one, two) = (pair.first().context("no node")?, pair.get(1).context("no other node")?);
    let (first, second) = tokio::join!(remove(&cluster, &leader, one), remove(&cluster, &leader, two));
    first?;
    second?;
    let bytes = cluster.rng.bytes(50_000);
    cluster.save(&leader, "job/two", &bytes).await?;
    for machine in [one, two] {
        cluster.start(&[machine]).await;
        until_off(&cluster, machine).await?;
        cluster.act(Action::Wipe(machine.clone())).await;
        cluster.start(&[machine]).await;
    }
    cluster.ready().await?;

    // Remove a dead node. Any version that only it held would be reported as lost.
    let leader = cluster.leader().await?;
    let dead = cluster.executors_without(&[&leader]).first().context("no other node")?.clone();
    let (asked, node) = (cluster.client(&leader)?, node_of(&cluster, &dead)?);
    cluster.crash(&[&dead]).await;
    cluster
        .until("the node to be marked down", || {
            let state = cluster.machine(&leader).ok()?.view()?.state;
            state.node_named(&node).is_some_and(|member| !member.up).then_some(())
        })
        .await?;
    let preview = asked.check_remove_node(&node, false).await?;
    ensure!(
        preview.lost == 0 && preview.refusal.is_none(),
        "no version should be lost, as each has three copies: {preview:?}"
    );
    asked.remove_node(preview.id, false).await?;
    cluster.start(&[&dead]).await;
    until_off(&cluster, &dead).await?;
    come_back(&cluster, &dead).await
}

fn node_of(cluster: &Cluster, machine: &str) -> anyhow::Result<NodeName> {
    cluster.machine(machine)?.node_name()
}

async fn until_drained(cluster: &Cluster, client: &Client, node: &NodeName) -> anyhow::Result<()> {
    let machine = cluster.machine_of(node)?.clone();
    cluster.until("the drained node's disk to be empty", || machine.disk.copies().is_empty().then_some(())).await?;
    let drained = client.drained(node, false).await?;
    ensure!(
        drained.is_done() && drained.blocks.is_empty(),
        "the disk is empty, but the drain is not done: {drained:?}"
    );
    Ok(())
}

/// Removes a machine's node and waits until it has stopped on its own.
pub(super) async fn remove(cluster: &Cluster, at: &str, machine: &str) -> anyhow::Result<()> {
    let (asked, node) = (cluster.client(at)?, node_of(cluster, machine)?);
    let preview = asked.check_remove_node(&node, false).await?;
    ensure!(preview.refusal.is_none(), "{preview:?}");
    asked.remove_node(preview.id, false).await?;
    until_off(cluster, machine).await?;
    let view = cluster.machine(at)?.view().context("the node is not running")?;
    let counted: BTreeSet<u64> = view.membership.membership().nodes().map(|(id, _)| *id).collect();
    ensure!(!counted.contains(&preview.id.0), "{node} is still in the Raft membership");
    ensure!(view.membership.voter_ids().count() % 2 == 1, "the number of voters is even");
    Ok(())
}

pub(super) async fn until_off(cluster: &Cluster, machine: &str) -> anyhow::Result<()> {
    let machine = cluster.machine(machine)?.clone();
    cluster.until("the removed node to stop", || (!machine.is_on()).then_some(())).await
}

/// Checks that the data directory of a removed node is refused, then wipes the machine and lets it join as a new
/// node.
pub(super) async fn come_back(cluster: &Cluster, machine: &str) -> anyhow::Result<()> {
    cluster.start(&[machine]).await;
    until_off(cluster, machine).await?;
    cluster.act(Action::Wipe(machine.to_owned())).await;
    cluster.start(&[machine]).await;
    cluster.ready().await
}
