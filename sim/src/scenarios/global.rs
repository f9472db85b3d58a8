//! Global storage fails in every way while saves continue. Saves that do not require it do not wait for it, and those
//! that do get a truthful reply. Once it recovers, all pending versions are archived, and only unneeded objects are
//! deleted.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::{Code, Error, Outcome, SaveRequest, Saved};
use cairn_store::archive::Policy;
use cairn_store::archive::key::Stem;
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::name::Name;
use cairn_store::segment::Ack;
use tokio::time::{Instant, sleep};

use super::tier::{
    check_archived, check_nothing_lost, jump, newest, parts_of, stems_of, until_published, until_reached, until_tidy,
};
use crate::cluster::Cluster;
use crate::objects::Fault;
use crate::rng::SplitMix;

/// Number of consecutive faults per seed.
const ROUNDS: usize = 4;
/// Number of saves per round that wait for global storage.
const GLOBAL_SAVES: usize = 2;
/// Time limit for a save that does not wait for global storage.
const PROMPT_MAX: Duration = Duration::from_secs(8);
/// How often the store disappears and returns, and the longest duration of each phase in milliseconds.
const FLICKERS: usize = 80;
const FLICKER_MS_MAX: u64 = 60;
/// Time given to the background workers to react to a clock jump.
const WORKERS: Duration = Duration::from_secs(5);

/// The saves of each round: name, archive policy and maximum size in bytes.
const NAMES: [(&str, Option<Policy>, usize); 7] = [
    ("job/always", Some(Policy::Always), 100_000),
    ("job/second", Some(Policy::Every(2)), 50_000),
    ("job/newest", Some(Policy::Background), 100_000),
    ("job/never", Some(Policy::Never), 10_000),
    ("job/untold", None, 10_000),
    // Needs more than one upload part.
    ("job/large", Some(Policy::Always), 2 * BLOCK_BYTES + BLOCK_BYTES / 2),
    ("job/empty", Some(Policy::Always), 0),
];

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    until_reached(&cluster).await?;
    let mut refused = Vec::new();
    for (number, fault) in drawn(&cluster.rng).into_iter().enumerate() {
        round(&cluster, number, fault, &mut refused).await.with_context(|| format!("{fault:?}"))?;
    }
    check_deletion(&cluster).await?;
    reconfigure(&cluster).await?;
    check_refused(&cluster, &refused)
}

fn drawn(rng: &SplitMix) -> Vec<Fault> {
    let mut left = Fault::ALL.to_vec();
    let draw = |_| match left.remove(rng.index(left.len())) {
        Fault::Slow(_) => Fault::Slow(Duration::from_millis(200 + rng.below(1_500))),
        Fault::Flaky(_) => Fault::Flaky(3 + u32::try_from(rng.below(10)).unwrap_or(0)),
        other => other,
    };
    (0..ROUNDS).map(draw).collect()
}

async fn round(
    cluster: &Cluster,
    number: usize,
    fault: Fault,
    refused: &mut Vec<(Name, Digest)>,
) -> anyhow::Result<()> {
    let tiered: Vec<&str> = cluster.machines().iter().filter(|m| m.has_tier()).map(|m| m.name.as_str()).collect();
    let one = tiered.get(cluster.rng.index(tiered.len())).copied();
    let at = one.filter(|_| cluster.rng.below(3) == 0);
    let inject = async {
        sleep(Duration::from_millis(cluster.rng.below(1_000))).await;
        tracing::info!(?fault, ?at, "injecting a fault into global storage");
        cluster.objects.fail(at, fault);
        Ok(())
    };
    let ((), (), safe) = tokio::try_join!(inject, save_all(cluster), save_globally(cluster, number * GLOBAL_SAVES))?;
    if cluster.rng.below(2) == 0 {
        // After this jump, interrupted and unreported uploads are orphaned.
        let expired = newest(cluster)?.time.after(COMMIT_WINDOW);
        jump(cluster, COMMIT_WINDOW * 3 / 2);
        // A save that starts before the log has the new time would get expired receipts.
        let has_jumped = || newest(cluster).ok().filter(|state| state.time > expired);
        cluster.until("the jump of log time", has_jumped).await?;
        sleep(WORKERS).await;
    }
    if fault == Fault::Gone && at.is_none() {
        flicker(cluster).await;
    }
    cluster.objects.clear_faults();
    tracing::info!("global storage restored");
    for save in safe {
        match save.result.as_ref().err().map(|error| error.outcome) {
            None => {}
            Some(Outcome::None) => refused.push((save.request.name, Digest::of(&save.bytes))),
            Some(Outcome::Unknown) => retry(cluster, save, refused).await?,
        }
    }
    if cluster.rng.below(2) == 0 {
        let gone = one.context("no machine has global storage")?;
        cluster.crash(&[gone]).await;
        sleep(Duration::from_millis(cluster.rng.below(2_000))).await;
        cluster.start(&[gone]).await;
        cluster.ready().await?;
    }
    let state = until_published(cluster).await?;
    check_nothing_lost(&state)
}

/// Makes the store disappear and return repeatedly, like a directory that keeps being remounted. Two consecutive
/// reads can see both states.
async fn flicker(cluster: &Cluster) {
    for _ in 0..FLICKERS {
        cluster.objects.clear_faults();
        sleep(Duration::from_millis(cluster.rng.below(FLICKER_MS_MAX))).await;
        cluster.objects.fail(None, Fault::Gone);
        sleep(Duration::from_millis(cluster.rng.below(FLICKER_MS_MAX))).await;
    }
}

/// Saves a new version of every name, without waiting for global storage.
async fn save_all(cluster: &Cluster) -> anyhow::Result<()> {
    for (name, policy, most) in NAMES {
        let bytes = cluster.rng.bytes(most / 2 + cluster.rng.index(most / 2 + 1));
        let request = SaveRequest { archive: policy, ..cluster.save_request(name)? };
        save(cluster, &request, &bytes).await?;
    }
    Ok(())
}

/// Saves on the node that owns the name.
async fn save(cluster: &Cluster, request: &SaveRequest, bytes: &[u8]) -> anyhow::Result<Saved> {
    let executors = cluster.executors_without(&[]);
    let place = NAMES.iter().position(|(name, ..)| *name == request.name.as_str()).unwrap_or(0);
    let node = executors.get(place % executors.len().max(1)).context("no executor")?;
    let begun = Instant::now();
    let saved =
        cluster.save_with(node, request, bytes).await?.with_context(|| format!("save of {}", request.name))?;
    let took = begun.elapsed();
    ensure!(took < PROMPT_MAX, "a save of {} that does not wait for global storage took {took:?}", request.name);
    Ok(saved)
}

/// A save that waits for global storage, and its result.
struct GlobalSave {
    node: String,
    request: SaveRequest,
    bytes: Vec<u8>,
    result: Result<Saved, Error>,
}

impl GlobalSave {
    /// Checks that an acknowledged save is archived, and that a failed one has an expected error code.
    fn check(&self, cluster: &Cluster) -> anyhow::Result<()> {
        match &self.result {
            Ok(saved) => {
                ensure!(saved.archived, "the save was acknowledged, but is not reported as archived: {saved:?}");
                check_archived(cluster, &saved.name, saved.version)
            }
            Err(error) => {
                ensure!(matches!(error.code, Code::Durability | Code::Unavailable), "{error:?}");
                Ok(())
            }
        }
    }
}

/// Makes saves that wait for global storage, each under its own name, on nodes with or without access to it.
async fn save_globally(cluster: &Cluster, from: usize) -> anyhow::Result<Vec<GlobalSave>> {
    let mut all = Vec::new();
    for number in from..from + GLOBAL_SAVES {
        let executors = cluster.executors_without(&[]);
        let node = executors.get(cluster.rng.index(executors.len())).context("no executor")?.clone();
        let bytes = cluster.rng.bytes(1 + cluster.rng.index(100_000));
        let request = SaveRequest {
            ack: Ack::Global,
            replicas: cluster.rng.one_of([0, 1, 2]),
            archive: cluster.rng.one_of([None, Some(Policy::Never), Some(Policy::Always)]),
            ..cluster.save_request(&format!("safe/{number}"))?
        };
        let result = cluster.save_with(&node, &request, &bytes).await?;
        let safe = GlobalSave { node, request, bytes, result };
        safe.check(cluster)?;
        all.push(safe);
    }
    Ok(all)
}

/// Retries a save whose outcome was unknown, and checks that the outcome is now known.
async fn retry(cluster: &Cluster, save: GlobalSave, refused: &mut Vec<(Name, Digest)>) -> anyhow::Result<()> {
    let result = cluster.save_with(&save.node, &save.request, &save.bytes).await?;
    let again = GlobalSave { result, ..save };
    again.check(cluster)?;
    if let Err(error) = &again.result {
        ensure!(error.outcome == Outcome::None, "the outcome is still unknown after the fault has ended: {error:?}");
        refused.push((again.request.name, Digest::of(&again.bytes)));
    }
    Ok(())
}

/// Checks that no refused save created a version.
fn check_refused(cluster: &Cluster, refused: &[(Name, Digest)]) -> anyhow::Result<()> {
    let state = newest(cluster)?;
    for (name, digest) in refused {
        let segment = state.by_name(name);
        let made = segment.is_some_and(|segment| segment.versions.values().any(|record| record.digest == *digest));
        ensure!(!made, "a save of {name} was refused, but created a version");
    }
    Ok(())
}

/// Checks that objects are deleted when retention drops their versions or their segment is removed.
async fn check_deletion(cluster: &Cluster) -> anyhow::Result<()> {
    let (always, second): (Name, Name) = ("job/always".parse()?, "job/second".parse()?);
    let before = until_published(cluster).await?;
    let old: Vec<Stem> = [stems_of(&before, &always)?, stems_of(&before, &second)?].concat();
    ensure!(old.len() > 2 && old.iter().all(|stem| parts_of(cluster, stem) == 3), "objects are missing: {old:?}");
    for _ in 0..2 {
        let request = SaveRequest { keep: 1, ..cluster.save_request(always.as_str())? };
        save(cluster, &request, &cluster.rng.bytes(5_000)).await?;
        until_published(cluster).await?;
    }
    let leader = cluster.leader().await?;
    cluster.client(&leader)?.remove(cluster.new_request(), &second, None).await?;
    cluster.forget(&second, None);
    until_tidy(cluster).await?;
    let left = old.iter().find(|stem| parts_of(cluster, stem) > 0);
    ensure!(left.is_none(), "E: an unreferenced object was not deleted: {left:?}");

    let state = until_published(cluster).await?;
    check_nothing_lost(&state)?;
    let status = cluster.client(&leader)?.global().await?;
    let tiered = cluster.machines().iter().filter(|machine| machine.has_tier()).count();
    let whole = (status.waiting, status.lost, status.nodes.len()) == (0, 0, tiered) && status.tier == state.tier();
    ensure!(whole, "{status:?}");
    Ok(())
}

/// Restarts a node without global storage and then with it, and checks that the cluster records each change.
async fn reconfigure(cluster: &Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let other = cluster.machines().iter().find(|machine| machine.has_tier() && machine.name != leader);
    let other = other.context("no other machine has global storage")?;
    for has in [false, true] {
        cluster.crash(&[&other.name]).await;
        other.set_tier(has);
        cluster.start(&[&other.name]).await;
        cluster.ready().await?;
        until_reached(cluster).await?;
    }
    Ok(())
}
