//! All machines and their disks are lost. A new cluster is restored from global storage, using either the manifests
//! or the newest metadata backup. Every archived version loads unchanged.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use cairn_client_protocol::api::{Code, LoadRequest, SaveRequest};
use cairn_client_protocol::wire::{self, AskBackup, BackupAnswer, BackupOf, Kind};
use cairn_client_requests::connection::dial::dial;
use cairn_store::archive::Policy;
use cairn_store::archive::key::Key;
use cairn_store::id::ClusterId;
use cairn_store::meta::{Backup, Phase, State};
use cairn_store::name::Name;
use cairn_store::segment::{Ack, CopyState, Epoch, Version};
use tokio::time::sleep;

use super::tier::{check_archived, newest, until_published, until_reached, until_replicated};
use crate::cluster::Cluster;
use crate::net::SimNet;
use crate::world::{Action, Oracle};

/// The segments to save: name, number of versions, how they are archived, and maximum size in bytes.
const NAMES: [(&str, u64, Archiving, usize); 6] = [
    ("job/always", 3, Archiving::By(Policy::Always), 150_000),
    ("job/second", 4, Archiving::By(Policy::Every(2)), 50_000),
    ("job/newest", 3, Archiving::By(Policy::Background), 50_000),
    ("job/empty", 1, Archiving::By(Policy::Always), 0),
    ("job/safe", 1, Archiving::BySave, 50_000),
    (NEVER, 1, Archiving::By(Policy::Never), 10_000),
];
/// The name that is never archived, and is therefore lost.
const NEVER: &str = "job/never";
/// Number of versions to keep: enough for all of them.
const KEEP: u32 = 8;
/// The machine that creates the new cluster.
const FIRST: &str = "n1";
/// Time-out for connecting, and for the single node to reach its quorum.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How a version is archived.
#[derive(Clone, Copy, Debug)]
enum Archiving {
    /// In the background, according to a policy.
    By(Policy),
    /// Only by a save that waits for global storage.
    BySave,
}

type Versions = BTreeMap<(Name, Version), Vec<u8>>;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    until_reached(&cluster).await?;
    let saved = save_all(&cluster).await?;
    let known = until_published(&cluster).await?;
    let former = known.cluster.context("the state has no cluster id")?;
    let due = archived(&known, &saved);
    for (name, version) in due.keys() {
        check_archived(&cluster, name, *version)?;
    }
    ensure!(due.len() >= 8, "only {:?} are archived", due.keys());

    let whole = cluster.rng.below(2) == 0;
    if whole {
        until_backed_up(&cluster, former, known.revision).await?;
    }
    let left = lose_all(&cluster, former).await?;
    let named = (cluster.rng.below(2) == 0).then_some(former);
    let of = if whole { BackupOf::Stored(named) } else { BackupOf::Manifests(named) };
    let backup = fetch(&cluster, of).await.with_context(|| format!("{of:?}"))?;
    // A superseded version may have been archived at the last moment, so there may be more than expected.
    let found = archived(&backup.state, &saved);
    ensure!(
        due.keys().all(|key| found.contains_key(key)),
        "expected versions {:?}, but the backup has only {:?}",
        due.keys(),
        found.keys()
    );
    begin(&cluster, &backup).await?;

    check_recovery(&cluster, &backup, &found).await?;
    check_loads(&cluster, &found).await?;
    check_never(&cluster, whole).await?;
    cluster.client(FIRST)?.resume().await?;
    check_new_cluster(&cluster, &found).await?;
    for (key, bytes) in &left {
        let same = cluster.objects.bytes(key).is_some_and(|now| now == *bytes);
        ensure!(same, "E: {key} belongs to the former cluster, but was changed or deleted");
    }
    Ok(())
}

async fn save_all(cluster: &Cluster) -> anyhow::Result<Versions> {
    let (executors, mut saved) = (cluster.executors_without(&[]), Versions::new());
    for (place, (name, versions, archiving, most)) in NAMES.into_iter().enumerate() {
        let saver = executors.get(place % executors.len().max(1)).context("no executor")?;
        for _ in 0..versions {
            let bytes = cluster.rng.bytes(most / 2 + cluster.rng.index(most / 2 + 1));
            let request = SaveRequest { replicas: 1, keep: KEEP, ..cluster.save_request(name)? };
            let request = match archiving {
                Archiving::By(policy) => SaveRequest { archive: Some(policy), ..request },
                Archiving::BySave => SaveRequest { ack: Ack::Global, archive: Some(Policy::Never), ..request },
            };
            let done = cluster.save_with(saver, &request, &bytes).await??;
            saved.insert((done.name, done.version), bytes);
        }
    }
    Ok(saved)
}

/// Returns the saved versions that `state` records as archived.
fn archived(state: &State, saved: &Versions) -> Versions {
    let is_there = |(name, version): &(Name, Version)| is_archived(state, name, *version);
    saved.iter().filter(|&(key, _)| is_there(key)).map(|(key, bytes)| (key.clone(), bytes.clone())).collect()
}

fn is_archived(state: &State, name: &Name, version: Version) -> bool {
    let object = state.by_name(name).and_then(|segment| state.object_of(segment.id, version));
    object.is_some_and(|object| object.published && object.state == CopyState::Durable)
}

/// Waits until global storage has a backup at `revision` or later.
async fn until_backed_up(cluster: &Cluster, of: ClusterId, revision: u64) -> anyhow::Result<()> {
    let new = |key: &String| match key.parse() {
        Ok(Key::Backup(cluster, at)) => cluster == of && at >= revision,
        _ => false,
    };
    cluster.until("a backup in global storage", || cluster.objects.keys().iter().any(new).then_some(())).await
}

/// Destroys everything except global storage, and starts a new cluster. Returns the former cluster's objects.
async fn lose_all(cluster: &Cluster, former: ClusterId) -> anyhow::Result<BTreeMap<String, Bytes>> {
    let all: Vec<String> = cluster.machines().iter().map(|machine| machine.name.clone()).collect();
    cluster.act(Action::Crash(all.clone())).await;
    cluster.oracle.replace(Oracle::default());
    for name in &all {
        cluster.act(Action::Wipe(name.clone())).await;
    }
    cluster.act(Action::Found(FIRST.to_owned())).await;
    let folder = format!("{former}/");
    let keys = cluster.objects.keys().into_iter().filter(|key| key.starts_with(&folder));
    let left = keys.filter_map(|key| Some((key.clone(), cluster.objects.bytes(&key)?))).collect();
    cluster.start(&[FIRST]).await;
    cluster.leader().await?;
    until_reached(cluster).await?;
    let now = newest(cluster)?;
    ensure!(
        now.cluster.is_some_and(|cluster| cluster != former) && now.segments.is_empty(),
        "the cluster is not new and empty"
    );
    Ok(left)
}

/// Fetches a backup from global storage through the data plane of the new cluster's first node.
async fn fetch(cluster: &Cluster, of: BackupOf) -> anyhow::Result<Backup> {
    let (net, address) = (SimNet::default(), cluster.machine(FIRST)?.data());
    let mut stream = dial(&net, &address, TIMEOUT).await?;
    wire::send(&mut stream, &AskBackup { wait: TIMEOUT, of }).await?;
    let BackupAnswer(answer) = wire::receive(&mut stream).await?;
    answer.map_err(|refusal| anyhow!("refused: {refusal}"))?;
    let mut records = Vec::new();
    loop {
        let (kind, piece) = wire::receive_bytes(&mut stream).await?;
        ensure!(kind == Kind::BackupPiece as u16, "unexpected frame kind {kind}");
        if piece.is_empty() {
            break;
        }
        records.extend(piece);
    }
    Ok(Backup::read(&mut records.as_slice())?)
}

/// Restores the backup while the first node loses power at a random time. Then the other machines join.
async fn begin(cluster: &Cluster, backup: &Backup) -> anyhow::Result<()> {
    let client = cluster.client(FIRST)?;
    let restore = async { Ok::<_, anyhow::Error>(client.restore(backup, |_| {}).await?) };
    let outage = async {
        sleep(Duration::from_millis(cluster.rng.below(60))).await;
        cluster.crash(&[FIRST]).await;
        cluster.start(&[FIRST]).await;
        Ok(())
    };
    tokio::try_join!(restore, outage)?;
    let others: Vec<&str> =
        cluster.machines().iter().map(|machine| machine.name.as_str()).filter(|name| *name != FIRST).collect();
    cluster.start(&others).await;
    cluster.ready().await?;
    until_reached(cluster).await
}

/// Checks the phase of the recovery and the number of versions that it reports as missing.
async fn check_recovery(cluster: &Cluster, backup: &Backup, found: &Versions) -> anyhow::Result<()> {
    let status = cluster.client(FIRST)?.recovery().await?.context("the cluster reports no recovery")?;
    let known: usize = backup.state.segments.values().map(|segment| segment.versions.len()).sum();
    let lost = u64::try_from(known - found.len())?;
    ensure!(
        status.phase == Phase::Adopting && status.missing == lost,
        "expected {lost} missing versions while adopting, got {status:?}"
    );
    Ok(())
}

/// Checks that each version loads on a random executor.
async fn check_loads(cluster: &Cluster, found: &Versions) -> anyhow::Result<()> {
    for ((name, version), bytes) in found {
        let executors = cluster.executors_without(&[]);
        let node = executors.get(cluster.rng.index(executors.len())).context("no executor")?;
        let request = LoadRequest { version: Some(*version), ..cluster.load_request(name.as_str())? };
        let loaded = cluster.load_with(node, &request).await?;
        let (loaded, got) = loaded.with_context(|| format!("version {version} of {name} on {node}"))?;
        ensure!(got == *bytes, "A: version {version} of {name} has the wrong bytes");
        ensure!(
            loaded.sources.iter().all(|source| source.node.is_none()),
            "the source is not global storage: {loaded:?}"
        );
    }
    Ok(())
}

/// Checks that the name that was never archived is lost, and that no other bytes are served for it.
async fn check_never(cluster: &Cluster, listed: bool) -> anyhow::Result<()> {
    let error = cluster.try_load(FIRST, NEVER, false).await?.err().context("a lost version was loaded")?;
    let code = if listed { Code::Unavailable } else { Code::NotFound };
    ensure!(error.code == code, "{error:?}");
    let name: Name = NEVER.parse()?;
    if listed {
        cluster.client(FIRST)?.remove(cluster.new_request(), &name, None).await?;
    }
    cluster.forget(&name, None);
    Ok(())
}

/// Checks that the new cluster works: new and restored versions are archived under its own id and are fully
/// replicated.
async fn check_new_cluster(cluster: &Cluster, found: &Versions) -> anyhow::Result<()> {
    let executors = cluster.executors_without(&[]);
    let successor = executors.get(cluster.rng.index(executors.len())).context("no executor")?;
    let (loaded, _) = cluster.load(successor, "job/always", true).await?;
    ensure!(loaded.claimed && loaded.epoch > Epoch(1 << 32), "{loaded:?}");
    let request = SaveRequest { replicas: 1, keep: KEEP, ..cluster.save_request("job/always")? };
    let saved = cluster.save_with(successor, &request, &cluster.rng.bytes(5_000)).await??;
    ensure!(saved.version == loaded.version.next(), "{saved:?}");
    until_replicated(cluster).await?;
    let state = until_published(cluster).await?;
    check_archived(cluster, &saved.name, saved.version)?;
    for (name, version) in found.keys() {
        ensure!(is_archived(&state, name, *version), "version {version} of {name} is no longer in global storage");
        check_archived(cluster, name, *version)?;
    }
    Ok(())
}
