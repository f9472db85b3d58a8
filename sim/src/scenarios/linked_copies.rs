//! A rollback links two copies to one file, which is then corrupted. Both copies count as damaged and are replaced, and
//! the holder's other copy stays under the oracle's checks.

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::segment::Version;

use crate::cluster::Cluster;
use crate::disk::Part;

const NAME: &str = "job/state";
const HOLDER: &str = "n2";

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let first = cluster.rng.bytes(BLOCK_BYTES + 100);
    for bytes in [first.as_slice(), b"second"] {
        cluster.save_with("n1", &SaveRequest { keep: 3, ..cluster.save_request(NAME)? }, bytes).await??;
    }
    let name = NAME.parse()?;
    cluster.client("n1")?.roll_back(&name, Version(1)).await?;

    let holder = cluster.machine(HOLDER)?;
    let node = holder.node_name()?;
    let copy_of = |version| {
        let state = holder.view()?.state;
        let id = state.node_named(&node)?.id;
        let record = state.by_name(&name)?.versions.get(&Version(version))?;
        record.durable().find(|copy| copy.node == id).map(|copy| copy.id)
    };
    let linked = cluster.until("the linked copies", || Some([copy_of(1)?, copy_of(3)?])).await?;
    let corrupt = cluster.rng.one_of(linked);
    holder.disk.rot(corrupt, Part::Bytes, cluster.rng.index(first.len()))?;
    holder.damage(corrupt);
    ensure!(linked.iter().all(|copy| holder.is_damaged(*copy)), "a link to the corrupt file counts as intact");
    ensure!(!holder.is_damaged(copy_of(2).context("no other copy")?), "another file counts as damaged");

    let are_replaced = || (!linked.contains(&copy_of(1)?) && !linked.contains(&copy_of(3)?)).then_some(());
    cluster.until("both copies to be replaced", are_replaced).await?;
    ensure!(cluster.load(HOLDER, NAME, false).await?.1 == first, "wrong bytes");
    Ok(())
}
