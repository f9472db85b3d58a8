//! A state is saved again and again with small changes. Only the changed pages travel, compaction bounds the space,
//! and every version loads despite power cuts, full disks and damaged stacks.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::Saved;
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::id::CopyId;
use cairn_store::patch::{Edit, PAGE_BYTES, PatchBuilder};
use cairn_store::segment::CopyState;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::disk::{Failure, Part};
use crate::patches::{file_of, random_patch};
use crate::world::Machine;

const NAME: &str = "job/state";
const OWNER: &str = "n1";
/// Size of the first version, in bytes.
const SIZE: usize = 2 * BLOCK_BYTES + 100;
/// Latest disk operation of a save or a compaction at which the power fails.
const OPERATIONS_MAX: u64 = 14;
/// Time in which a node compacts a stack and deletes the old one.
const COMPACTED_WITHIN: Duration = Duration::from_secs(5);
/// Time in which a node starts and ends the background work for a stack.
const PASS_MAX: Duration = Duration::from_secs(2);

/// A fault of one holder, which may be the owner.
#[derive(Clone, Copy, Debug)]
enum Fault {
    FlippedByte,
    DamagedRecord,
    PowerCut,
    FullDisk,
}

/// The application.
struct Writer<'a> {
    cluster: &'a Cluster,
    bytes: Vec<u8>,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let mut writer = Writer { cluster: &cluster, bytes: cluster.rng.bytes(SIZE) };
    cluster.save_privately(OWNER, NAME, &writer.bytes, None).await?;
    writer.only_changed_pages_travel().await?;
    writer.compaction_bounds_the_space().await?;
    let mut faults =
        vec![Fault::FlippedByte, Fault::DamagedRecord, Fault::PowerCut, Fault::PowerCut, Fault::FullDisk];
    while !faults.is_empty() {
        let fault = faults.swap_remove(cluster.rng.index(faults.len()));
        writer.survives(fault).await.with_context(|| format!("{fault:?}"))?;
    }
    Ok(())
}

impl Writer<'_> {
    /// Overwrites `length` bytes at `offset`. Saves them as a patch, or else as the whole state.
    async fn write(&mut self, offset: usize, length: usize, is_patch: bool) -> anyhow::Result<Saved> {
        let (parent, mut patch) = (Digest::of(&self.bytes), PatchBuilder::new(self.bytes.len() as u64, 1));
        patch.push(Edit::data(offset as u64..(offset + length) as u64));
        self.bytes.splice(offset..offset + length, self.cluster.rng.bytes(length));
        let file = is_patch.then(|| file_of(&patch.finish(), &self.bytes)).transpose()?;
        self.cluster.save_privately(OWNER, NAME, &self.bytes, file.map(|file| (parent, file))).await
    }

    /// Saves random changes, which may also change the size.
    async fn change(&mut self) -> anyhow::Result<Saved> {
        let (parent, rng) = (Digest::of(&self.bytes), &self.cluster.rng);
        let file = file_of(&random_patch(rng, &mut self.bytes), &self.bytes)?;
        self.cluster.save_privately(OWNER, NAME, &self.bytes, (rng.below(2) == 0).then_some((parent, file))).await
    }

    async fn only_changed_pages_travel(&mut self) -> anyhow::Result<()> {
        for (is_patch, sent) in [(false, PAGE_BYTES), (true, 16)] {
            let saved = self.write(self.cluster.rng.index(2 * BLOCK_BYTES / 16) * 16, 16, is_patch).await?;
            ensure!(
                saved.bytes_sent == 2 * sent as u64,
                "the owner sent {} bytes for a change of 16",
                saved.bytes_sent
            );
        }
        let holders = self.holders()?;
        let holders: Vec<&str> = holders.iter().map(|(machine, _)| machine.name.as_str()).collect();
        let loader = self.cluster.executors_without(&holders).pop().context("every node has a copy")?;
        self.cluster.load_copied(&loader, NAME).await?;
        self.write(0, 16, true).await?;
        self.write(BLOCK_BYTES, 16, true).await?;
        let (loaded, got) = self.cluster.load_copied(&loader, NAME).await?;
        let remote = loaded.sources.iter().filter(|source| source.node.as_ref() != Some(&loaded.node));
        ensure!(
            got == self.bytes && remote.map(|source| source.bytes).sum::<u64>() == 2 * PAGE_BYTES as u64,
            "{loaded:?}"
        );
        Ok(())
    }

    /// Overwrites twice the size of the state. The holders then need no more than two stacks of 1.5 times that size.
    async fn compaction_bounds_the_space(&mut self) -> anyhow::Result<()> {
        for _ in 0..16 {
            let saved = self.write(self.cluster.rng.index(SIZE / 2), SIZE / 8, true).await?;
            ensure!(saved.bytes_sent < SIZE as u64 / 2, "a holder needed the whole version {}", saved.version);
            sleep(Duration::from_millis(self.cluster.rng.below(600))).await;
        }
        for _ in 0..3 {
            self.write(0, 16, true).await?;
            sleep(COMPACTED_WITHIN).await;
        }
        for (machine, _) in self.holders()? {
            let used = machine.disk.stacked_bytes()?;
            ensure!(used <= SIZE as u64 * 3 / 2, "{} has {used} bytes in stacks for a state of {SIZE}", machine.name);
        }
        Ok(())
    }

    /// Saves and loads while one holder has a fault.
    async fn survives(&mut self, fault: Fault) -> anyhow::Result<()> {
        let cluster = self.cluster;
        // After a fault, a holder may have only a plain copy.
        self.write(0, 16, true).await?;
        self.write(0, 16, true).await?;
        let is_damage = matches!(fault, Fault::FlippedByte | Fault::DamagedRecord);
        if is_damage {
            // Only the scrub would find damage in a stack that a compaction has just left.
            sleep(PASS_MAX).await;
        }
        let mut holders = self.holders()?;
        if !is_damage {
            holders.retain(|(machine, _)| machine.name != OWNER);
        }
        let (machine, copy) = holders.swap_remove(cluster.rng.index(holders.len()));
        let capacity = machine.disk.with_files(|files| files.capacity());
        match fault {
            Fault::FlippedByte => machine.disk.rot(copy, Part::Bytes, 1)?,
            Fault::DamagedRecord => machine.disk.rot_record(copy, cluster.rng.index(40))?,
            Fault::PowerCut => {
                machine.disk.fail_after(u32::try_from(cluster.rng.below(OPERATIONS_MAX))?, Failure::PowerOff)
            }
            Fault::FullDisk => machine.disk.set_capacity(capacity - machine.disk.with_files(|files| files.free())),
        }
        if is_damage {
            machine.damage(copy);
        }
        // This change is beside the flipped byte. It spares the first page, because a replaced unit is not read.
        self.write(PAGE_BYTES + 100, SIZE / 3, cluster.rng.below(2) == 0).await?;
        self.change().await?;
        machine.disk.set_capacity(capacity);
        if !is_damage {
            cluster.crash(&[&machine.name]).await;
            cluster.start(&[&machine.name]).await;
        }
        cluster.ready().await?;
        ensure!(cluster.load_copied(&machine.name, NAME).await?.1 == self.bytes, "the load returned the wrong bytes");
        if is_damage {
            sleep(PASS_MAX).await;
            ensure!(!machine.disk.holds(copy), "{} still has the damaged copy", machine.name);
        }
        Ok(())
    }

    /// Returns the holders of the newest version, with their copies.
    fn holders(&self) -> anyhow::Result<Vec<(std::rc::Rc<Machine>, CopyId)>> {
        let state = self.cluster.machine(OWNER)?.view().context("the owner is not running")?.state;
        let newest = state.by_name(&NAME.parse()?).and_then(|segment| segment.versions.get(&segment.head));
        let durable = newest.context("no version")?.copies.iter().filter(|copy| copy.state == CopyState::Durable);
        durable
            .map(|copy| {
                Ok((self.cluster.machine_of(state.name_of(copy.node).context("no member")?)?.clone(), copy.id))
            })
            .collect()
    }
}
