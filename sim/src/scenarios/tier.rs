//! Helpers for scenarios with global storage: which nodes reach it, which versions are archived, and which objects
//! are orphaned.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_store::archive::key::{Key, Part, Stem};
use cairn_store::meta::State;
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::name::Name;
use cairn_store::segment::{CopyState, Version};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::invariants::archived;
use crate::world::Machine;

/// Time limit for archiving all versions after the faults have ended. A failed upload is retried after 30 seconds.
const PUBLISHED_MAX: Duration = Duration::from_secs(90);
/// Time limit for deleting orphaned objects once they can no longer be referenced.
const TIDY_MAX: Duration = Duration::from_secs(90);
/// Interval between clock jumps while orphaned objects remain. Long enough for one sweep.
const JUMP_EVERY: Duration = Duration::from_secs(8);
/// Time limit for every version to be fully replicated.
const REPLICATED_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the newest state that any node has applied.
pub(super) fn newest(cluster: &Cluster) -> anyhow::Result<State> {
    let states = cluster.machines().iter().filter_map(|machine| Some(machine.view()?.state));
    states.max_by_key(|state| state.revision).context("no node is running")
}

/// Waits until the cluster records that every machine with global storage reaches it, and that the others have none.
pub(super) async fn until_reached(cluster: &Cluster) -> anyhow::Result<()> {
    let says = |state: &State, machine: &Rc<Machine>| {
        let node = state.node_named(&machine.node_name().ok()?)?.id;
        Some(state.tiers.get(&node).map(|reach| reach.tier().is_some()))
    };
    cluster
        .until("all configured machines to reach global storage", || {
            let state = newest(cluster).ok()?;
            let due = |machine: &Rc<Machine>| machine.has_tier().then_some(true);
            let mut on = cluster.machines().iter().filter(|machine| machine.is_on());
            on.all(|machine| says(&state, machine) == Some(due(machine))).then_some(())
        })
        .await
}

/// Returns the versions that should be archived under this cluster's id, but are not.
pub(super) fn unpublished(cluster: &Cluster, state: &State) -> Vec<String> {
    let mut wanting = Vec::new();
    for segment in state.segments.values() {
        let archive = state.archive(segment.id);
        let policy = archive.and_then(|archive| archive.policy).unwrap_or(cluster.spec.limits.archive);
        for version in segment.versions.keys() {
            let object = archive.and_then(|archive| archive.objects.get(version));
            let own = object.filter(|object| Some(object.cluster) == state.cluster);
            let done = own.is_some_and(|object| {
                object.published && object.state == CopyState::Durable && Some(object.tier) == state.tier()
            });
            let begun = own.is_some_and(|object| !object.published);
            if (begun || policy.wants(*version, segment.head)) && !done {
                wanting.push(format!("version {version} of {} ({policy}): {object:?}", segment.name));
            }
        }
    }
    wanting
}

/// Waits until every version that should be archived is, and returns the state that records it.
pub(super) async fn until_published(cluster: &Cluster) -> anyhow::Result<State> {
    let deadline = Instant::now() + PUBLISHED_MAX;
    loop {
        let state = newest(cluster)?;
        match unpublished(cluster, &state).as_slice() {
            [] => return Ok(state),
            [first, ..] if Instant::now() >= deadline => bail!("G: not archived: {first}"),
            [..] => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the key stem of a version's object.
pub(super) fn stem_of(state: &State, name: &Name, version: Version) -> anyhow::Result<Stem> {
    let segment = state.by_name(name).with_context(|| format!("{name} does not exist"))?;
    let record = segment.versions.get(&version).with_context(|| format!("{name} has no version {version}"))?;
    let object = state.object_of(segment.id, version);
    let object = object.with_context(|| format!("version {version} of {name} is not in global storage"))?;
    let (cluster, segment, digest) = (object.cluster, segment.id, record.digest);
    Ok(Stem { cluster, segment, version, digest, object: object.id })
}

/// Returns the key stems of a segment's objects.
pub(super) fn stems_of(state: &State, name: &Name) -> anyhow::Result<Vec<Stem>> {
    let segment = state.by_name(name).with_context(|| format!("{name} does not exist"))?;
    let archive = state.archive(segment.id).with_context(|| format!("{name} has nothing in global storage"))?;
    archive.objects.keys().map(|version| stem_of(state, name, *version)).collect()
}

/// Returns how many of an object's three parts exist.
pub(super) fn parts_of(cluster: &Cluster, stem: &Stem) -> usize {
    Part::ALL.into_iter().filter(|part| cluster.objects.bytes(&stem.key(*part).to_string()).is_some()).count()
}

/// Checks that a version is recorded as archived and that its object is intact.
pub(super) fn check_archived(cluster: &Cluster, name: &Name, version: Version) -> anyhow::Result<()> {
    let state = newest(cluster)?;
    let segment = state.by_name(name).with_context(|| format!("{name} does not exist"))?.id;
    let object = state.object_of(segment, version);
    let said = object.is_some_and(|object| object.published && object.state == CopyState::Durable);
    ensure!(said, "version {version} of {name} is not recorded as archived: {object:?}");
    let archive = state.archive(segment).map(|archive| (segment, archive));
    let wrong = archived::violations(&state, archive, |key| cluster.objects.bytes(key), |_| false);
    ensure!(wrong.is_empty(), "{wrong:?}");
    Ok(())
}

/// Checks that no object is recorded as lost. Only valid if no fault has damaged an object.
pub(super) fn check_nothing_lost(state: &State) -> anyhow::Result<()> {
    for (id, archive) in &state.archives {
        let lost = archive.objects.iter().find(|(_, object)| object.state != CopyState::Durable);
        ensure!(lost.is_none(), "E: an intact object of segment {id} is recorded as lost: {lost:?}");
    }
    Ok(())
}

/// Returns the unreferenced keys under this cluster's id, and an entry if there are more backups than the limit.
fn orphans(cluster: &Cluster, state: &State) -> Vec<String> {
    let (mut wrong, mut backups) = (Vec::new(), 0);
    for key in cluster.objects.keys() {
        match key.parse() {
            Ok(Key::Mark) => {}
            Ok(Key::Backup(of, _)) => backups += usize::from(Some(of) == state.cluster),
            Ok(Key::Object(stem, _)) if Some(stem.cluster) == state.cluster => {
                let known = state.object_of(stem.segment, stem.version);
                if known.is_none_or(|known| (known.id, known.cluster) != (stem.object, stem.cluster)) {
                    wrong.push(key);
                }
            }
            Ok(Key::Object(..)) => {}
            Err(_) => wrong.push(key),
        }
    }
    if backups > cluster.spec.limits.backups {
        wrong.push(format!("{backups} backups"));
    }
    wrong
}

/// Skips hours at a time until no orphaned object remains.
pub(super) async fn until_tidy(cluster: &Cluster) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIDY_MAX;
    let mut next = Instant::now() + JUMP_EVERY;
    loop {
        let wrong = orphans(cluster, &newest(cluster)?);
        match wrong.first() {
            None => return Ok(()),
            Some(first) if Instant::now() >= deadline => {
                bail!("E: {first} is still in global storage ({} in total)", wrong.len())
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
        if Instant::now() >= next {
            jump(cluster, COMMIT_WINDOW * 3);
            next = Instant::now() + JUMP_EVERY;
        }
    }
}

/// Makes the clocks of all machines jump forward by `span`.
pub(super) fn jump(cluster: &Cluster, span: Duration) {
    cluster.machines().iter().for_each(|machine| machine.skew.jump(span));
}

/// Waits until every version with an intact source has all its copies on nodes that remain in the cluster.
pub(super) async fn until_replicated(cluster: &Cluster) -> anyhow::Result<()> {
    let deadline = Instant::now() + REPLICATED_MAX;
    loop {
        let state = newest(cluster)?;
        let mut thin = None;
        for segment in state.segments.values() {
            for (version, record) in &segment.versions {
                let live = record.durable().filter(|copy| state.stays(copy.node)).count();
                let has_source = live > 0 || state.is_archived(segment.id, *version);
                if has_source && live < record.copies_wanted() {
                    thin.get_or_insert_with(|| format!("version {version} of {} has {live} copies", segment.name));
                }
            }
        }
        let Some(thin) = thin else { return Ok(()) };
        ensure!(Instant::now() < deadline, "G: {thin}");
        sleep(POLL_INTERVAL).await;
    }
}
