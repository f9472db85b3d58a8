//! A large state is saved more often than it can be transferred. It regains its copies while its holders are lost,
//! return and are drained, and each node receives the whole state at most once.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::Saved;
use cairn_client_protocol::api::file::Save;
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::patch::{Edit, PatchBuilder};
use cairn_store::segment::{Ack, Segment};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::patches::file_of;

pub(super) const NAME: &str = "job/state";
pub(super) const OWNER: &str = "n1";
/// Size of the state, in bytes.
pub(super) const SIZE: u64 = 3 * BLOCK_BYTES as u64;
/// Size of each node's disk, in bytes.
pub(super) const DISK_BYTES: u64 = 8 * SIZE;
/// Number of versions that would not fit on a disk if each took its size.
const MANY: u32 = 12;
/// Maximum number of saves until a node has caught up.
const SAVES_MAX: usize = 200;
/// Time in which the collector deletes a copy that it does not keep.
const COLLECTED_WITHIN: Duration = Duration::from_secs(5);

/// The application.
pub(super) struct Writer<'a> {
    cluster: &'a Cluster,
    bytes: Vec<u8>,
    keep: u32,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let mut writer = Writer::begin(&cluster).await?;
    let mut holders: Vec<String> = cluster.holders(OWNER, NAME).await?.iter().map(ToString::to_string).collect();
    let spare = cluster.executors_without(&holders.iter().map(String::as_str).collect::<Vec<_>>());
    holders.retain(|node| node != OWNER);
    let ([lost, drained], [new]) = (holders.as_slice(), spare.as_slice()) else { anyhow::bail!("{holders:?}") };

    // A holder is lost. The push to its replacement is so slow that its version is removed meanwhile.
    cluster.machine(new)?.disk.slow(200);
    cluster.crash(&[lost]).await;
    for _ in 0..=writer.keep {
        let saved = writer.save().await?;
        ensure!(saved.ack == Ack::One, "the save of version {} waited for {new}", saved.version);
    }
    sleep(2 * cluster.spec.limits.work).await;
    cluster.machine(new)?.disk.slow(1);
    writer.save_until_held_by(new).await?;
    ensure!(received(&cluster, new).await? < SIZE * 3 / 2, "{new} received the state more than once");

    // The lost node returns after its version was removed, and takes the place of a drained one.
    cluster.start(&[lost]).await;
    cluster.ready().await?;
    sleep(COLLECTED_WITHIN).await;
    cluster.client(OWNER)?.drain(&drained.parse()?, true).await?;
    writer.save_until_held_by(lost).await?;
    ensure!(received(&cluster, lost).await? < SIZE / 2, "{lost} needed more than the changes");
    let disk = &cluster.machine(drained)?.disk;
    cluster.until("the drained node's disk to be empty", || disk.copies().is_empty().then_some(())).await?;
    cluster.client(OWNER)?.drain(&drained.parse()?, false).await?;

    writer.standby_keeps_its_parent(drained).await?;
    writer.many_versions_move(new, drained).await
}

impl<'a> Writer<'a> {
    /// Saves the state, and one patch of it.
    pub(super) async fn begin(cluster: &'a Cluster) -> anyhow::Result<Self> {
        let mut writer = Self { cluster, bytes: cluster.rng.bytes(usize::try_from(SIZE)?), keep: 2 };
        cluster.save_privately(OWNER, NAME, &writer.bytes, None).await?;
        writer.save().await?;
        Ok(writer)
    }

    /// Changes a few bytes and saves them, as an agent does.
    pub(super) async fn save(&mut self) -> anyhow::Result<Saved> {
        let (cluster, mut patch) = (self.cluster, PatchBuilder::new(SIZE, 1));
        let mut save = Save::from(cluster.save_request(NAME)?);
        save.save.keep = self.keep;
        save.details.parent = Some(Digest::of(&self.bytes));
        save.details.may_degrade = true;
        let offset = cluster.rng.index(self.bytes.len() - 16);
        self.bytes.splice(offset..offset + 16, cluster.rng.bytes(16));
        patch.push(Edit::data(offset as u64..offset as u64 + 16));
        Ok(cluster.send_save(OWNER, &save, &file_of(&patch.finish(), &self.bytes)?, &self.bytes).await??)
    }

    /// Saves until `node` acknowledges a version like any other holder.
    async fn save_until_held_by(&mut self, node: &str) -> anyhow::Result<()> {
        for _ in 0..SAVES_MAX {
            let saved = self.save().await?;
            if saved.ack == Ack::All && saved.replicas.iter().any(|replica| replica.node.as_str() == node) {
                return Ok(());
            }
        }
        anyhow::bail!("{node} has not caught up after {SAVES_MAX} saves")
    }

    async fn standby_keeps_its_parent(&mut self, standby: &str) -> anyhow::Result<()> {
        let cluster = self.cluster;
        cluster.load_copied(standby, NAME).await?;
        for _ in 0..=self.keep {
            self.save().await?;
        }
        sleep(COLLECTED_WITHIN).await;
        let before = received(cluster, standby).await?;
        ensure!(cluster.load_copied(standby, NAME).await?.1 == self.bytes, "the load returned the wrong bytes");
        ensure!(received(cluster, standby).await? - before < SIZE / 8, "{standby} needed more than the changes");
        Ok(())
    }

    /// Keeps more versions than would fit whole, and drains one of their holders.
    async fn many_versions_move(&mut self, from: &str, to: &str) -> anyhow::Result<()> {
        let (cluster, before) = (self.cluster, received(self.cluster, to).await?);
        self.keep = MANY;
        for _ in 0..MANY {
            ensure!(self.save().await?.ack == Ack::All, "a holder had no room for a patch");
        }
        cluster.client(OWNER)?.drain(&from.parse()?, true).await?;
        let disk = &cluster.machine(from)?.disk;
        cluster.until("the drained node's disk to be empty", || disk.copies().is_empty().then_some(())).await?;
        ensure!(received(cluster, to).await? - before < SIZE * 3 / 2, "{to} received the state more than once");
        let segment = segment(cluster)?;
        let whole = segment.versions.values().filter(|record| record.durable().count() == 3).count();
        ensure!(whole == MANY as usize, "only {whole} versions have all their copies");
        let client = cluster.client(OWNER)?;
        let nodes = client.nodes().await?;
        ensure!(nodes.iter().all(|node| node.bytes < 3 * SIZE), "the versions count at their full size: {nodes:?}");
        Ok(client.drain(&from.parse()?, false).await?)
    }
}

/// Returns the segment, as the owner sees it.
pub(super) fn segment(cluster: &Cluster) -> anyhow::Result<std::sync::Arc<Segment>> {
    let state = cluster.machine(OWNER)?.view().context("the owner is not running")?.state;
    state.by_name(&NAME.parse()?).cloned().context("the name does not exist")
}

/// Returns the payload bytes that a node has received since its start.
async fn received(cluster: &Cluster, node: &str) -> anyhow::Result<u64> {
    let read = cluster.machine(node)?.send(|core| async move { core.metrics.received.get() });
    read.await.with_context(|| format!("{node} is not running"))
}
