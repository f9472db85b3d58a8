//! Every copy of a version is corrupted. A load or a repair gets it from its history, also after a fault of the store.
//! If the history is damaged too, no wrong byte is served.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::{Code, SaveRequest};
use cairn_node::support::limits::Limits;
use cairn_store::archive::history::Layout;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::id::CopyId;
use cairn_store::segment::{Ack, Version};
use tokio::time::sleep;

use super::tier::{newest, until_reached};
use crate::cluster::Cluster;
use crate::disk::Part;
use crate::objects::Fault;
use crate::world::{Spec, Tiered};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const STATE_BYTES: usize = 2 * BLOCK_BYTES + 100;
const COPIES: usize = 2;
/// Duration of the store's fault. The scrub finds the corruption meanwhile.
const FAULT_SPAN: Duration = Duration::from_secs(30);

pub(super) fn spec() -> Spec {
    let spec = Spec { step: Duration::from_millis(5), tiered: Tiered::Everybody, ..Spec::repairing() };
    Spec { limits: Limits { layout: Layout::History, ..spec.limits }, ..spec }
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    // A store that accepts a garbled head leaves the history unreadable.
    cluster.objects.set_compares(true);
    until_reached(&cluster).await?;
    let (bytes, _) = save_and_corrupt(&cluster, "loaded").await?;
    let (_, got) = cluster.load(cluster.rng.one_of(NODES), "loaded", true).await?;
    ensure!(got == bytes, "the load returned wrong bytes");

    let (_, rotten) = save_and_corrupt(&cluster, "repaired").await?;
    cluster.objects.fail(None, cluster.rng.one_of(Fault::ALL));
    sleep(FAULT_SPAN).await;
    cluster.objects.clear_faults();
    until_reached(&cluster).await?;
    let is_repaired = |copies: &Vec<CopyId>| copies.len() == COPIES && copies.iter().all(|it| !rotten.contains(it));
    cluster.until("the repair", || durable(&cluster, "repaired").filter(is_repaired)).await?;

    save_and_corrupt(&cluster, "lost").await?;
    for key in cluster.objects.keys().iter().filter(|key| key.starts_with("names/lost/0")) {
        let size = cluster.objects.bytes(key).context("no object")?.len();
        cluster.objects.flip(key, size - 1)?;
    }
    let error = cluster.try_load(cluster.rng.one_of(NODES), "lost", false).await?.err().context("it was loaded")?;
    ensure!(error.code == Code::Corrupt, "{error:?}");
    cluster.forget(&"lost".parse()?, None);
    cluster.until("the loss to be recorded", || durable(&cluster, "lost").filter(Vec::is_empty)).await.map(drop)
}

/// Uploads a base and a patch, and corrupts the same block in each copy. Returns the bytes and those copies.
async fn save_and_corrupt(cluster: &Cluster, name: &str) -> anyhow::Result<(Vec<u8>, Vec<CopyId>)> {
    let mut bytes = cluster.rng.bytes(STATE_BYTES);
    for _ in 0..2 {
        bytes.splice(..8, cluster.rng.bytes(8));
        // The first version shares the damaged block, and nothing would read it.
        let request = SaveRequest { ack: Ack::Global, replicas: 1, keep: 1, ..cluster.save_request(name)? };
        cluster.save_with("n1", &request, &bytes).await??;
    }
    let copies = cluster.until("all copies", || durable(cluster, name).filter(|it| it.len() == COPIES)).await?;
    let offset = cluster.rng.index(STATE_BYTES);
    for machine in cluster.machines() {
        for &copy in copies.iter().filter(|copy| machine.disk.copies().contains(copy)) {
            machine.disk.rot(copy, Part::Bytes, offset)?;
            machine.damage(copy);
        }
    }
    Ok((bytes, copies))
}

/// Returns the copies of the second version that are recorded as durable.
fn durable(cluster: &Cluster, name: &str) -> Option<Vec<CopyId>> {
    let state = newest(cluster).ok()?;
    let record = state.by_name(&name.parse().ok()?)?.versions.get(&Version(2))?;
    Some(record.durable().map(|copy| copy.id).collect())
}
