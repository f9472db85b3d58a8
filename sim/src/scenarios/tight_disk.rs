//! A machine under `--to` has no room for a second base, and gets patches of several times its state.
//!
//! Its saves continue, a person's pin stays, and the newest version survives a power cut at any step of a merge (R13, R21).
//! The history keeps a version that the agent has abandoned.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::SaveRequest;
use cairn_client_protocol::api::agent::SendReport;
use cairn_client_protocol::api::file::Save;
use cairn_client_protocol::api::history::TakeOptions;
use cairn_node_history::{Choice, Restore};
use cairn_store::application::{OwnerReport, Report};
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::name::Name;
use cairn_store::patch::{Edit, PatchBuilder};
use cairn_store::segment::{Kind, Version};
use tokio::time::sleep;

use super::histories::{self, NAME};
use super::tier::until_reached;
use crate::cluster::Cluster;
use crate::disk::Failure;
use crate::patches::{file_of, random_patch};
use crate::world::{Machine, Spec};

/// Size of the first version, in bytes.
const SIZE: usize = 2 * BLOCK_BYTES + 100;
/// Size of a large patch, in bytes.
const PATCH_BYTES: usize = SIZE / 8;
const ROUNDS: usize = 24;
/// Latest disk operation after a save at which the power fails.
const OPERATIONS_MAX: u64 = 30;
/// Time in which the node uploads a version and merges its stack.
const PASS_MAX: Duration = Duration::from_secs(3);
const TAKES_MAX: usize = 30;

/// The application.
struct Writer<'a> {
    cluster: &'a Cluster,
    machine: &'a Machine,
    bytes: Vec<u8>,
}

pub(super) fn spec() -> Spec {
    Spec { executors: 1, rivals: 1, ..histories::spec() }
}

pub(super) async fn play(world: Cluster) -> anyhow::Result<()> {
    world.objects.set_compares(true);
    let cluster = world.rivals.first().context("no single machine")?;
    let machine = cluster.machines().first().context("no machine")?;
    cluster.ready().await?;
    until_reached(cluster).await?;
    let mut writer = Writer { cluster, machine, bytes: cluster.rng.bytes(SIZE) };
    writer.take().await?;
    writer.save(None, &writer.bytes).await?;
    let used = machine.disk.with_files(|files| files.capacity() - files.free());
    machine.disk.set_capacity(used + spec().limits.reserve + SIZE as u64 * 7 / 8);
    // The restarted node no longer knows who has held its plain copy.
    writer.lose_power().await?;
    for _ in 0..ROUNDS {
        writer.write_little().await?;
        writer.write_much().await?;
        writer.rest().await?;
    }
    ensure!(machine.disk.compacted() > 0, "no stack was merged");
    writer.abandoned_version_moves_to_the_history().await?;
    writer.pinned_version_stays().await
}

impl Writer<'_> {
    async fn take(&self) -> anyhow::Result<()> {
        let options = TakeOptions { create: Some(Kind::File), ..TakeOptions::default() };
        for _ in 0..TAKES_MAX {
            let client = self.cluster.client(&self.machine.name)?;
            if client.take_history(&NAME.parse()?, options, None, drop).await.is_ok() {
                return Ok(());
            }
            sleep(PASS_MAX).await;
        }
        bail!("the history was not taken in {TAKES_MAX} attempts")
    }

    /// Saves a change that may have a hole or another size.
    async fn write_little(&mut self) -> anyhow::Result<Version> {
        let parent = Digest::of(&self.bytes);
        let file = file_of(&random_patch(&self.cluster.rng, &mut self.bytes), &self.bytes)?;
        self.save(Some(parent), &file).await
    }

    async fn write_much(&mut self) -> anyhow::Result<Version> {
        self.overwrite(self.cluster.rng.index(self.bytes.len() - PATCH_BYTES), PATCH_BYTES).await
    }

    async fn overwrite(&mut self, start: usize, length: usize) -> anyhow::Result<Version> {
        let parent = Digest::of(&self.bytes);
        self.bytes.splice(start..start + length, self.cluster.rng.bytes(length));
        let mut patch = PatchBuilder::new(self.bytes.len() as u64, 1);
        patch.push(Edit::data(start as u64..(start + length) as u64));
        self.save(Some(parent), &file_of(&patch.finish(), &self.bytes)?).await
    }

    async fn save(&self, parent: Option<Digest>, file: &[u8]) -> anyhow::Result<Version> {
        let mut save = Save::from(SaveRequest { replicas: 0, ..self.cluster.save_request(NAME)? });
        save.details.is_private = true;
        save.details.parent = parent;
        let saved = self.cluster.send_save(&self.machine.name, &save, file, &self.bytes).await?;
        self.machine.disk.remove_spool(&save.save.file);
        Ok(saved?.version)
    }

    /// Gives the node time for a merge, and sometimes interrupts that.
    async fn rest(&self) -> anyhow::Result<()> {
        if self.cluster.rng.below(3) == 0 {
            self.lose_power().await?;
        }
        sleep(PASS_MAX).await;
        Ok(())
    }

    async fn lose_power(&self) -> anyhow::Result<()> {
        let Self { cluster, machine, .. } = self;
        machine.disk.fail_after(u32::try_from(cluster.rng.below(OPERATIONS_MAX))?, Failure::PowerOff);
        sleep(PASS_MAX).await;
        cluster.crash(&[&machine.name]).await;
        cluster.start(&[&machine.name]).await;
        cluster.ready().await?;
        until_reached(cluster).await?;
        self.take().await?;
        ensure!(cluster.load_copied(&machine.name, NAME).await?.1 == self.bytes, "the load returned the wrong bytes");
        Ok(())
    }

    /// Reports a step back as an agent does, and then changes all pages.
    async fn abandoned_version_moves_to_the_history(&mut self) -> anyhow::Result<()> {
        let Self { cluster, machine, .. } = *self;
        let name: Name = NAME.parse()?;
        let segment = || machine.view()?.state.by_name(&name).cloned();
        let good = self.write_little().await?;
        let abandoned = self.write_little().await?;
        let digest = Digest::of(&self.bytes);
        let report = Report::Owner(segment().context("no segment")?.epoch, OwnerReport::FellBack(good));
        let (request, node) = (cluster.new_request(), machine.name.parse()?);
        let report = SendReport { request, name: name.clone(), node, report, wait: PASS_MAX };
        cluster.client(&machine.name)?.send(&report).await?;
        for _ in 0..ROUNDS {
            self.write_much().await?;
            self.rest().await?;
        }
        ensure!(!segment().context("no segment")?.versions.contains_key(&abandoned), "the node has kept its copy");
        let history = histories::open_history(cluster)?;
        let pins = history.safety_pins().await?;
        ensure!(pins.iter().any(|pin| pin.version == abandoned), "the history has only the pins {pins:?}");
        let restore = Restore::open(&history, Choice::Number(abandoned)).await?;
        ensure!(restore.manifest().digest == digest, "the abandoned version has other bytes");
        Ok(())
    }

    /// Pins a version, and saves a few pages again and again. Then changes all pages until the disk is full.
    async fn pinned_version_stays(&mut self) -> anyhow::Result<()> {
        let pinned = self.write_little().await?;
        let digest = Digest::of(&self.bytes);
        self.cluster.client(&self.machine.name)?.pin(self.cluster.new_request(), &NAME.parse()?, pinned).await?;
        for _ in 0..ROUNDS {
            for _ in 0..4 {
                self.overwrite(0, PATCH_BYTES / 4).await?;
            }
            self.rest().await?;
        }
        for _ in 0..ROUNDS {
            if self.write_much().await.is_err() {
                break;
            }
            sleep(PASS_MAX).await;
        }
        let state = self.machine.view().context("the node is not running")?.state;
        let record = state.by_name(&NAME.parse()?).and_then(|segment| segment.versions.get(&pinned));
        let copy = record.and_then(|record| record.durable().next()).context("the pinned version is gone")?;
        ensure!(self.machine.disk.durable_digest(copy.id) == Some(digest), "the pinned version has other bytes");
        Ok(())
    }
}
