//! A large version changes a little between saves. Its changed blocks leave the owner once, and travel along a chain.
//! Saves and loads still end with the right bytes if an earlier version is corrupt or missing, or the chain breaks.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::Saved;
use cairn_store::digest::BLOCK_BYTES;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::disk::Part;

const NAME: &str = "job/state";
const OWNER: &str = "n1";
/// Size of the first version, in bytes.
const SIZE: usize = 4 * BLOCK_BYTES + 100;
/// Latest start of a fault after that of a save, in milliseconds.
const FAULT_WITHIN_MS: u64 = 400;
/// Factor by which a slow disk is slower.
const SLOW_DISK: u32 = 300;

/// A fault of one holder.
#[derive(Clone, Copy, Debug)]
enum Fault {
    CorruptBase,
    MissingBase,
    Crash,
    StalledLink,
    SlowDisk,
    FullDisk,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let mut bytes = cluster.rng.bytes(SIZE);
    let saved = cluster.save(OWNER, NAME, &bytes).await?;
    ensure!(saved.bytes_sent == SIZE as u64, "the owner sent {} bytes instead of {SIZE}", saved.bytes_sent);
    let mut saved = only_changes_travel(&cluster, &mut bytes, &saved).await?;
    let mut faults = vec![
        Fault::CorruptBase,
        Fault::MissingBase,
        Fault::Crash,
        Fault::StalledLink,
        Fault::SlowDisk,
        Fault::FullDisk,
    ];
    while !faults.is_empty() {
        let fault = faults.swap_remove(cluster.rng.index(faults.len()));
        bytes.resize(SIZE - BLOCK_BYTES + cluster.rng.index(2 * BLOCK_BYTES), 7);
        change(&mut bytes, 1 + cluster.rng.index(2));
        saved = save_despite(&cluster, fault, &saved, &bytes).await.with_context(|| format!("{fault:?}"))?;
        cluster.ready().await?;
    }
    // This replaces the last version that a fault has damaged.
    let loader = outsider(&cluster, &cluster.save(OWNER, NAME, &bytes).await?)?;
    ensure!(cluster.load(&loader, NAME, false).await?.1 == bytes, "the last load returned the wrong bytes");
    Ok(())
}

/// Saves and loads a version with one changed block, and loads another over a corrupt earlier version.
async fn only_changes_travel(cluster: &Cluster, bytes: &mut [u8], first: &Saved) -> anyhow::Result<Saved> {
    let loader = outsider(cluster, first)?;
    let (loaded, got) = cluster.load(&loader, NAME, false).await?;
    ensure!(got == bytes && loaded.sources.len() > 1, "several holders must send a large version: {loaded:?}");

    change(bytes, 2);
    let sent = cluster.save(OWNER, NAME, bytes).await?.bytes_sent;
    ensure!(sent == BLOCK_BYTES as u64, "the owner sent {sent} bytes for one block");
    let (loaded, got) = cluster.load(&loader, NAME, false).await?;
    let remote = loaded.sources.iter().filter(|source| source.node.as_ref() != Some(&loaded.node));
    ensure!(got == bytes && remote.map(|source| source.bytes).sum::<u64>() == BLOCK_BYTES as u64, "{loaded:?}");

    let machine = cluster.machine(&loader)?;
    machine.disk.rot(loaded.copy, Part::Bytes, cluster.rng.index(BLOCK_BYTES))?;
    machine.damage(loaded.copy);
    change(bytes, 1);
    let saved = cluster.save(OWNER, NAME, bytes).await?;
    ensure!(cluster.load(&loader, NAME, false).await?.1 == bytes, "a corrupt block was reused");
    Ok(saved)
}

/// Saves while one holder of the `previous` version has a fault.
async fn save_despite(cluster: &Cluster, fault: Fault, previous: &Saved, bytes: &[u8]) -> anyhow::Result<Saved> {
    let mut holders: Vec<&str> = previous.replicas.iter().map(|replica| replica.node.as_str()).collect();
    let holder = holders.swap_remove(cluster.rng.index(holders.len()));
    let (machine, other) = (cluster.machine(holder)?, holders.first().context("no second replica")?);
    let is_base = |copy: &_| machine.disk.read_toc(*copy).is_ok_and(|toc| toc.version == previous.version);
    let base = machine.disk.copies().into_iter().find(is_base).context("the holder has no copy")?;
    let capacity = machine.disk.with_files(|files| files.capacity());
    let strike = async {
        if matches!(fault, Fault::CorruptBase | Fault::MissingBase) {
            machine.damage(base);
        }
        if !matches!(fault, Fault::CorruptBase | Fault::FullDisk) {
            sleep(Duration::from_millis(cluster.rng.below(FAULT_WITHIN_MS))).await;
        }
        match fault {
            Fault::CorruptBase => machine.disk.rot(base, Part::Bytes, cluster.rng.index(BLOCK_BYTES))?,
            Fault::MissingBase => machine.disk.delete(base)?,
            Fault::Crash => cluster.crash(&[holder]).await,
            Fault::StalledLink => cluster.hold(holder, other).await,
            Fault::SlowDisk => machine.disk.slow(SLOW_DISK),
            Fault::FullDisk => {
                let used = capacity - machine.disk.with_files(|files| files.free());
                machine.disk.set_capacity(used + 2 * BLOCK_BYTES as u64);
            }
        }
        anyhow::Ok(())
    };
    let ((), saved) = futures::try_join!(strike, cluster.save(OWNER, NAME, bytes))?;
    machine.disk.slow(1);
    machine.disk.set_capacity(capacity);
    cluster.heal().await;
    cluster.start(&[holder]).await;
    Ok(saved)
}

/// Changes one byte in the block with this index.
fn change(bytes: &mut [u8], block: usize) {
    bytes.iter_mut().skip(block * BLOCK_BYTES).take(1).for_each(|byte| *byte = byte.wrapping_add(1));
}

/// Returns a node that got no copy of a version.
fn outsider(cluster: &Cluster, saved: &Saved) -> anyhow::Result<String> {
    let holders: Vec<&str> = saved.replicas.iter().map(|replica| replica.node.as_str()).chain([OWNER]).collect();
    cluster.executors_without(&holders).pop().context("every node has a copy")
}
