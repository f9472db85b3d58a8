//! Versions are archived, and then all their copies are lost. They load bit for bit from global storage, on nodes
//! with and without access to it. A corrupt object is never served, and is uploaded again if an intact copy remains.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::{Code, LoadRequest, Loaded, SaveRequest};
use cairn_store::archive::Policy;
use cairn_store::archive::key::{Part as ObjectPart, Stem};
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::id::CopyId;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{CopyState, Version, VersionRecord};
use tokio::time::{Instant, sleep};

use super::tier::{check_archived, newest, stem_of, until_published, until_reached, until_replicated};
use crate::cluster::Cluster;
use crate::disk::Part;
use crate::objects::Fault;
use crate::world::{Action, Machine};

/// The machines that save: the executors with access to global storage.
const SAVERS: [&str; 2] = ["n1", "n2"];
/// Time limit for other nodes to replace lost voters.
const VOTER_REPLACEMENT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    until_reached(&cluster).await?;
    let some = 1 + cluster.rng.index(150_000);
    let bad = cluster.rng.one_of([Damage::Deleted, Damage::Rotten]);
    for (name, size, damage) in [
        ("job/empty", 0, Damage::Deleted),
        ("job/large", 2 * BLOCK_BYTES + 17, bad),
        ("job/small", some, Damage::Off),
    ] {
        without_copies(&cluster, name, size, damage).await.with_context(|| format!("{name}, {damage:?}"))?;
    }
    let mut left = vec![ObjectDamage::Flipped, ObjectDamage::Cut, ObjectDamage::Table, ObjectDamage::Gone];
    for number in 0..2 {
        let wrong = left.remove(cluster.rng.index(left.len()));
        let name = format!("job/altered-{number}");
        altered(&cluster, &name, wrong).await.with_context(|| format!("{wrong:?}"))?;
    }
    noticed(&cluster).await?;
    full(&cluster).await.context("while global storage is full")?;
    nothing_is_left(&cluster).await?;
    if cluster.rng.below(2) == 0 {
        lose_holders(&cluster).await?;
    }
    Ok(())
}

/// How the copies of a version are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    /// They are deleted by hand.
    Deleted,
    /// They are corrupted.
    Rotten,
    /// Their nodes are off.
    Off,
}

/// How an object is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ObjectDamage {
    /// One byte is flipped.
    Flipped,
    /// The object is truncated.
    Cut,
    /// One byte of the block table is flipped.
    Table,
    /// The object is deleted.
    Gone,
}

/// A version that is archived and has copies on two machines.
struct Kept {
    name: Name,
    bytes: Vec<u8>,
    version: Version,
    stem: Stem,
    copies: Vec<(Rc<Machine>, CopyId)>,
}

impl Kept {
    async fn make(cluster: &Cluster, name: &str, size: usize) -> anyhow::Result<Self> {
        let bytes = cluster.rng.bytes(size);
        let saver = cluster.rng.one_of(SAVERS);
        let request = SaveRequest { replicas: 1, archive: Some(Policy::Always), ..cluster.save_request(name)? };
        let saved = cluster.save_with(saver, &request, &bytes).await??;
        let (name, version) = (saved.name, saved.version);
        let state = until_published(cluster).await?;
        check_archived(cluster, &name, version)?;
        let mut copies = Vec::new();
        for copy in record(&state, &name, version)?.durable() {
            let member = state.members.get(&copy.node).context("a copy is on a node that is not a member")?;
            copies.push((cluster.machine_of(&member.profile.name)?.clone(), copy.id));
        }
        ensure!(copies.len() == 2, "expected 2 copies, found {}", copies.len());
        let stem = stem_of(&state, &name, version)?;
        Ok(Self { name, bytes, version, stem, copies })
    }

    fn holders(&self) -> Vec<&str> {
        self.copies.iter().map(|(machine, _)| machine.name.as_str()).collect()
    }

    /// Picks an executor without a copy, preferring one whose access to global storage matches `tiered`.
    fn loader(&self, cluster: &Cluster, tiered: bool) -> anyhow::Result<String> {
        let others = cluster.executors_without(&self.holders());
        let fits = |name: &&String| cluster.machine(name).is_ok_and(|machine| machine.has_tier() == tiered);
        let fitting: Vec<&String> = others.iter().filter(fits).collect();
        let drawn = fitting.get(cluster.rng.index(fitting.len())).copied();
        drawn.or_else(|| others.first()).cloned().context("every executor has a copy")
    }

    /// Makes all copies unavailable.
    async fn lose(&self, cluster: &Cluster, damage: Damage) -> anyhow::Result<()> {
        // Corrupt the same offset in each copy. Otherwise a load could combine their intact blocks.
        let place = cluster.rng.index(self.bytes.len());
        for (machine, copy) in &self.copies {
            match damage {
                Damage::Deleted => machine.disk.delete(*copy)?,
                Damage::Rotten => machine.disk.rot(*copy, Part::Bytes, place)?,
                Damage::Off => continue,
            }
            machine.damage(*copy);
        }
        if damage == Damage::Off {
            let nodes = self.nodes()?;
            cluster.crash(&self.holders()).await;
            until_down(cluster, &nodes).await?;
        }
        Ok(())
    }

    fn nodes(&self) -> anyhow::Result<Vec<NodeName>> {
        self.copies.iter().map(|(machine, _)| machine.node_name()).collect()
    }

    /// Checks that the bytes came from global storage, directly or through a relaying node, and that the node that
    /// downloaded them is now a holder.
    fn check_source(&self, cluster: &Cluster, loader: &str, loaded: &Loaded) -> anyhow::Result<()> {
        let (state, sources) = (newest(cluster)?, &loaded.sources);
        let holds = |node: &NodeName| {
            let id = state.node_named(node).map(|member| member.id);
            let record = record(&state, &self.name, self.version);
            record.is_ok_and(|record| {
                let is_new = |copy: &CopyId| self.copies.iter().all(|(_, lost)| lost != copy);
                record.durable().any(|copy| Some(copy.node) == id && is_new(&copy.id))
            })
        };
        if cluster.machine(loader)?.has_tier() {
            ensure!(
                sources.iter().any(|source| source.node.is_none()),
                "the source is not global storage: {sources:?}"
            );
            ensure!(holds(&loaded.node), "{} is not a holder of the version that it downloaded", loaded.node);
            return Ok(());
        }
        // The relay may be a node that had lost its copy. It then served a new one.
        let gave = |node: &NodeName| {
            let tiered = cluster.machine_of(node).is_ok_and(|machine| machine.has_tier());
            tiered && holds(node)
        };
        let given = sources.iter().filter_map(|source| source.node.as_ref()).any(gave);
        ensure!(given, "no source is a holder with global storage: {sources:?}");
        Ok(())
    }

    /// Waits until none of the original copies is recorded as durable.
    async fn until_lost(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let counts = |state: &State| {
            let mut durable = record(state, &self.name, self.version).ok()?.durable();
            Some(durable.any(|copy| self.copies.iter().any(|(_, lost)| *lost == copy.id)))
        };
        let condition = || (counts(&newest(cluster).ok()?) == Some(false)).then_some(());
        cluster.until("all damaged copies to be detected", condition).await
    }

    /// Waits until the damaged object is no longer recorded as durable.
    async fn until_found_bad(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let counts = |state: &State| {
            let object = state.object_of(self.stem.segment, self.version);
            object.is_some_and(|object| object.id == self.stem.object && object.state == CopyState::Durable)
        };
        let condition = || (!counts(&newest(cluster).ok()?)).then_some(());
        cluster.until("the damaged object to be detected", condition).await
    }

    /// Waits until the version is archived again, as a new object.
    async fn until_reuploaded(&self, cluster: &Cluster) -> anyhow::Result<()> {
        self.until_found_bad(cluster).await?;
        let state = until_published(cluster).await?;
        let stem = stem_of(&state, &self.name, self.version)?;
        ensure!(stem.object != self.stem.object, "the damaged object is referenced again");
        check_archived(cluster, &self.name, self.version)
    }

    /// Damages the stored object.
    fn damage_object(&self, cluster: &Cluster, wrong: ObjectDamage) -> anyhow::Result<()> {
        let (bytes, table) =
            (self.stem.key(ObjectPart::Bytes).to_string(), self.stem.key(ObjectPart::Table).to_string());
        match wrong {
            ObjectDamage::Flipped => cluster.objects.flip(&bytes, cluster.rng.index(self.bytes.len())),
            ObjectDamage::Cut => cluster.objects.cut(&bytes, cluster.rng.index(self.bytes.len())),
            ObjectDamage::Table => cluster.objects.flip(&table, cluster.rng.index(32)),
            ObjectDamage::Gone => cluster.objects.remove(&bytes),
        }
    }
}

fn record<'a>(state: &'a State, name: &Name, version: Version) -> anyhow::Result<&'a VersionRecord> {
    let segment = state.by_name(name).with_context(|| format!("{name} does not exist"))?;
    let record = segment.versions.get(&version).with_context(|| format!("{name} has no version {version}"))?;
    Ok(&**record)
}

/// Waits until the leader has marked these nodes down.
async fn until_down(cluster: &Cluster, nodes: &[NodeName]) -> anyhow::Result<()> {
    let down = |state: &State| nodes.iter().all(|node| state.node_named(node).is_some_and(|member| !member.up));
    cluster.until("the nodes to be marked down", || down(&newest(cluster).ok()?).then_some(())).await
}

async fn without_copies(cluster: &Cluster, name: &str, size: usize, damage: Damage) -> anyhow::Result<()> {
    let kept = Kept::make(cluster, name, size).await?;
    let loader = kept.loader(cluster, cluster.rng.below(2) == 0)?;
    kept.lose(cluster, damage).await?;
    let (loaded, got) = cluster.load(&loader, name, false).await?;
    ensure!(got == kept.bytes && loaded.version == kept.version, "{loaded:?}");
    kept.check_source(cluster, &loader, &loaded)?;
    if damage == Damage::Off {
        cluster.start(&kept.holders()).await;
        cluster.ready().await?;
        until_reached(cluster).await?;
    } else {
        kept.until_lost(cluster).await?;
    }
    until_replicated(cluster).await
}

/// Checks that archived versions still load after every node has noticed that global storage is full.
async fn full(cluster: &Cluster) -> anyhow::Result<()> {
    let kept = Kept::make(cluster, "job/full", 1 + cluster.rng.index(100_000)).await?;
    let loader = kept.loader(cluster, cluster.rng.below(2) == 0)?;
    cluster.objects.fail(None, Fault::Full);
    let request = SaveRequest { archive: Some(Policy::Always), ..cluster.save_request("job/waits")? };
    cluster.save_with(cluster.rng.one_of(SAVERS), &request, &cluster.rng.bytes(1000)).await??;
    let known = || newest(cluster).ok()?.tiers.values().all(|reach| reach.tier().is_none()).then_some(());
    cluster.until("all nodes to report that global storage is not writable", known).await?;
    kept.lose(cluster, Damage::Deleted).await?;
    let (loaded, got) = cluster.load(&loader, kept.name.as_str(), false).await?;
    ensure!(got == kept.bytes && loaded.version == kept.version, "{loaded:?}");
    kept.check_source(cluster, &loader, &loaded)?;
    cluster.objects.clear_faults();
    until_reached(cluster).await?;
    kept.until_lost(cluster).await?;
    until_replicated(cluster).await
}

/// Damages an object while nodes still have intact copies.
async fn altered(cluster: &Cluster, name: &str, wrong: ObjectDamage) -> anyhow::Result<()> {
    let size = 1 + cluster.rng.index(100_000);
    let kept = Kept::make(cluster, name, size).await?;
    kept.damage_object(cluster, wrong)?;
    let request = LoadRequest { from_tier: true, ..cluster.load_request(name)? };
    match cluster.load_with(cluster.rng.one_of(SAVERS), &request).await? {
        Err(error) => ensure!(error.code == Code::Corrupt, "{error:?}"),
        // The sweep may have noticed the damage first, and the version was uploaded again.
        Ok((_, got)) => {
            let now = stem_of(&newest(cluster)?, &kept.name, kept.version)?;
            let reuploaded =
                now.object != kept.stem.object && matches!(wrong, ObjectDamage::Cut | ObjectDamage::Gone);
            ensure!(reuploaded && got == kept.bytes, "a damaged object was served");
        }
    }
    kept.until_reuploaded(cluster).await
}

/// Checks that a truncated or deleted object is replaced even if it is never loaded.
async fn noticed(cluster: &Cluster) -> anyhow::Result<()> {
    let kept = Kept::make(cluster, "job/unnoticed", 1 + cluster.rng.index(10_000)).await?;
    kept.damage_object(cluster, cluster.rng.one_of([ObjectDamage::Cut, ObjectDamage::Gone]))?;
    kept.until_reuploaded(cluster).await.context("without a load")
}

/// Damages all copies and the object. Checks that nothing is served and that all the damage is recorded.
async fn nothing_is_left(cluster: &Cluster) -> anyhow::Result<()> {
    let kept = Kept::make(cluster, "job/nothing", 1 + cluster.rng.index(10_000)).await?;
    kept.lose(cluster, Damage::Deleted).await?;
    kept.damage_object(cluster, cluster.rng.one_of([ObjectDamage::Flipped, ObjectDamage::Table]))?;
    for _ in 0..2 {
        let loader = kept.loader(cluster, cluster.rng.below(2) == 0)?;
        let (direct, loaded) =
            (cluster.machine(&loader)?.has_tier(), cluster.try_load(&loader, kept.name.as_str(), false).await?);
        let Err(error) = loaded else { bail!("{loader} loaded a version without an intact source") };
        // The relaying node may be busy with a repair that will fail.
        let busy = !direct && error.code == Code::Unavailable;
        ensure!(error.code == Code::Corrupt || busy, "{error:?}");
    }
    kept.until_lost(cluster).await?;
    kept.until_found_bad(cluster).await?;
    let leader = cluster.leader().await?;
    cluster.client(&leader)?.remove(cluster.new_request(), &kept.name, None).await?;
    cluster.forget(&kept.name, None);
    Ok(())
}

/// Destroys the disks of all holders of a version. Their machines rejoin as new nodes.
async fn lose_holders(cluster: &Cluster) -> anyhow::Result<()> {
    let kept = Kept::make(cluster, "job/lost", 1 + cluster.rng.index(100_000)).await?;
    let (machines, former) = (kept.holders(), kept.nodes()?);
    let loader = kept.loader(cluster, cluster.rng.below(2) == 0)?;
    cluster.crash(&machines).await;
    for machine in &machines {
        cluster.act(Action::Wipe((*machine).to_owned())).await;
    }
    until_down(cluster, &former).await?;
    let (loaded, got) = cluster.load(&loader, kept.name.as_str(), false).await?;
    ensure!(got == kept.bytes && loaded.version == kept.version, "{loaded:?}");

    cluster.start(&machines).await;
    until_replicated(cluster).await.context("after two machines were lost permanently")?;
    let leader = cluster.leader().await?;
    let asked = cluster.client(&leader)?;
    for node in &former {
        let deadline = Instant::now() + VOTER_REPLACEMENT_MAX;
        let mut preview = asked.check_remove_node(node, false).await?;
        while preview.refusal.is_some() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            preview = asked.check_remove_node(node, false).await?;
        }
        ensure!(preview.refusal.is_none() && preview.lost == 0, "{preview:?}");
        asked.remove_node(preview.id, false).await?;
    }
    cluster.ready().await?;
    until_reached(cluster).await?;
    until_replicated(cluster).await
}
