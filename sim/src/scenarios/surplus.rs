//! A lost holder returns after its copies were re-replicated, so each version has a surplus copy. Meanwhile one of
//! the other copies has been corrupted without being noticed. No intact copy may be released in its place (R8).

use std::rc::Rc;

use anyhow::{Context as _, ensure};
use cairn_store::id::CopyId;
use cairn_store::name::Name;
use cairn_store::segment::VersionRecord;

use super::copies::{WANTED, save_some, until_replicated_without};
use crate::cluster::Cluster;
use crate::disk::Part;
use crate::world::Machine;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    let names = save_some(&cluster).await?;
    let leader = cluster.leader().await?;
    let lost = cluster.executors_without(&[&leader]).first().context("no other node")?.clone();
    cluster.until_journals_are_empty().await?;
    cluster.crash(&[&lost]).await;
    until_replicated_without(&cluster, &names, &[&lost]).await?;
    cluster.until_journals_are_empty().await?;

    let mut corrupted = Vec::new();
    for name in &names {
        let record = newest(&cluster, &leader, name)?;
        let copies = record.durable().map(|copy| holder(&cluster, copy.id).map(|machine| (machine, copy.id)));
        let copies: Vec<(&Rc<Machine>, CopyId)> = copies.collect::<anyhow::Result<_>>()?;
        if copies.len() <= WANTED {
            continue;
        }
        let living: Vec<_> = copies.into_iter().filter(|(machine, _)| machine.is_on()).collect();
        let (machine, copy) = *living.get(cluster.rng.index(living.len())).context("no copy")?;
        machine.disk.rot(copy, Part::Bytes, 0)?;
        machine.damage(copy);
        corrupted.push(name);
    }
    ensure!(corrupted.len() > 2, "only {} versions will have a surplus copy", corrupted.len());

    cluster.start(&[&lost]).await;
    for name in corrupted {
        let mut least = usize::MAX;
        let whole = || {
            let record = newest(&cluster, &leader, name).ok()?;
            let listed: Vec<CopyId> = record.durable().map(|copy| copy.id).collect();
            let is_good = |copy: &&CopyId| {
                holder(&cluster, **copy)
                    .is_ok_and(|machine| machine.disk.durable_digest(**copy) == Some(record.digest))
            };
            let good = listed.iter().filter(is_good).count();
            least = least.min(good);
            (listed.len() == WANTED && (good == WANTED || least < WANTED)).then_some(())
        };
        cluster.until("the surplus copy to be released", whole).await?;
        ensure!(least >= WANTED, "R8: {name} fell to {least} intact copies, because a corrupt one was kept");
    }
    Ok(())
}

/// Returns the newest version, according to `node`.
fn newest(cluster: &Cluster, node: &str, name: &Name) -> anyhow::Result<VersionRecord> {
    let state = cluster.machine(node)?.view().context("the node is not running")?.state;
    let segment = state.by_name(name).with_context(|| format!("{name} does not exist"))?;
    segment.versions.get(&segment.head).map(|record| VersionRecord::clone(record)).context("no version")
}

/// Returns the machine whose disk holds `copy`.
fn holder(cluster: &Cluster, copy: CopyId) -> anyhow::Result<&Rc<Machine>> {
    let mut machines = cluster.machines().iter();
    machines.find(|machine| machine.disk.copies().contains(&copy)).context("no machine holds the copy")
}
