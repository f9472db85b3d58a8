//! A forced removal is interrupted after it has abandoned a node's copies. The node returns while the only other holder is
//! down, and its copies count again.

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::meta::Command;
use cairn_store::plan::drain::{Tie, ties};

use crate::cluster::Cluster;

const NAME: &str = "job/state";
const OWNER: &str = "n2";

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    // The second version is a patch of the first.
    let mut bytes = cluster.rng.bytes(BLOCK_BYTES + 10_000);
    for _ in 0..2 {
        bytes.push(1);
        cluster.save_with(OWNER, &SaveRequest { replicas: 1, ..cluster.save_request(NAME)? }, &bytes).await??;
    }
    let holders = cluster.holders(OWNER, NAME).await?;
    let holder = holders.iter().find(|node| node.as_str() != OWNER).context("no replica")?;
    let down = [OWNER, holder.as_str()];
    let other = cluster.machine(cluster.executors_without(&down).first().context("no other node")?)?;
    cluster.crash(&down).await;
    let are_down = || other.view().map(|view| view.state).filter(|state| state.down.len() == down.len());
    let state = cluster.until("both holders to be marked down", are_down).await?;

    let (client, node) = (cluster.client(&other.name)?, state.node_named(holder).context("no member")?.id);
    client.drain(holder, true).await?;
    let abandoned: Vec<Tie> = ties(state.segments.values().map(AsRef::as_ref), node, |_| false).collect();
    ensure!(abandoned.len() == 2, "expected both versions on {holder}: {abandoned:?}");
    for &Tie { segment, version, copy, .. } in &abandoned {
        let command = Command::Abandon { segment, version, copy, force: true };
        let reply = other
            .send(|core| async move { core.cluster.propose(command, core.env.clock.now() + core.limits.idle).await });
        reply.await.context("the node has stopped")???;
    }
    client.drain(holder, false).await?;

    cluster.start(&[holder.as_str()]).await;
    let disk = &cluster.machine_of(holder)?.disk;
    let are_deleted = || abandoned.iter().all(|tie| !disk.copies().contains(&tie.copy)).then_some(());
    cluster.until("the abandoned copies to be deleted", are_deleted).await?;
    ensure!(disk.copies().len() == abandoned.len(), "expected one twin of each copy: {:?}", disk.copies());
    ensure!(cluster.load(&other.name, NAME, false).await?.1 == bytes, "the load returned the wrong bytes");
    Ok(())
}
