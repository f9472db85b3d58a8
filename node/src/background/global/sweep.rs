//! The collector for global storage: compares its objects with the applied state, and is the only code that deletes
//! them.
//!
//! It follows the rule for orphaned copies (R1). An object does not record until when it may become referenced, so
//! that window starts at the log time of a state read after the object was first seen. The uploader read its own log
//! time earlier than that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::archive::key::{Key, Part, Stem, folder, probes};
use cairn_store::crash_point;
use cairn_store::id::TierId;
use cairn_store::meta::state::{COMMIT_WINDOW, Phase};
use cairn_store::meta::{Finding, State};
use cairn_store::plan::collect::{Found, collectable};
use cairn_store::segment::{CopyState, Standing};
use cairn_store::time::LogTime;
use futures::TryStreamExt;
use futures::future::join_all;

use crate::core::Core;
use crate::env::Objects;
use crate::global::holds::{self, Holds};
use crate::global::salvage::read_manifest;
use crate::global::{GlobalError, StoredParts, call, is_missing, is_there};

/// Maximum number of unexpired orphaned objects that are remembered. Others count as new in the next pass.
const SEEN_MAX: usize = 1 << 20;
/// Number of objects that are deleted concurrently. Each takes three round trips, and all nodes may be adding objects.
const BATCH_OBJECTS: usize = 16;
/// Maximum number of manifests of unknown commits that one pass logs.
const LOGGED_MAX: usize = 1000;
/// Maximum delay of the first pass, so that a node that restarts often still sweeps.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(300);
/// Interval between updates of the holds during a recovery, and after a failure.
const HOLD_EVERY: Duration = Duration::from_secs(30);

/// Sweeps periodically until the node stops.
pub async fn sweep(core: Arc<Core>) {
    let Some(objects) = core.global.objects() else { return };
    let mut seen: BTreeMap<Stem, LogTime> = BTreeMap::new();
    let mut due = core.env.clock.now() + core.limits.sweep_every.min(FIRST_DELAY_MAX);
    while !core.stop.is_set() {
        core.env.rest(core.limits.work).await;
        if core.env.clock.now() < due {
            continue;
        }
        due = core.env.clock.now() + core.limits.sweep_every;
        if !core.global.is_keeper() {
            core.global.set_unknown_commits(0);
        } else if let Err(error) = pass(&core, &*objects, &mut seen).await {
            tracing::warn!(%error, "failed to sweep global storage; will retry");
        }
    }
}

/// Keeps this cluster's holds on a former cluster's objects current, until the node stops.
pub async fn hold(core: Arc<Core>) {
    while !core.stop.is_set() {
        let mut is_settled = core.now().state.phase() == Some(Phase::Over);
        if core.global.is_keeper()
            && let Err(error) = holds::update(&core.global).await
        {
            tracing::warn!(%error, "failed to protect the adopted objects from their former cluster; will retry");
            is_settled = false;
        }
        let every = core.limits.sweep_every;
        core.env.clock.sleep(if is_settled { every } else { every.min(HOLD_EVERY) }).await;
    }
}

/// Makes one pass over all of this cluster's objects.
async fn pass(core: &Core, objects: &dyn Objects, seen: &mut BTreeMap<Stem, LogTime>) -> Result<(), GlobalError> {
    let (cluster, (_, tier)) = (core.cluster.id(), core.global.readable()?);
    // List each part separately, to find the remains of incomplete objects too.
    let mut there: BTreeMap<Stem, StoredParts> = BTreeMap::new();
    let before = core.now().state;
    for part in Part::ALL {
        let mut listed = objects.list(&folder(cluster, part));
        while let Some(one) = call(&core.env, async { listed.try_next().await }).await? {
            // Ignore keys that Cairn did not create.
            if let Ok(Key::Object(stem, part)) = one.key.parse() {
                there.entry(stem).or_default().add(part, one.size);
            }
        }
    }
    // An unmounted directory also yields an empty listing.
    if !is_there(&core.global, objects, tier).await {
        return Ok(());
    }
    report_lost_objects(core, &before, objects, tier, &there).await;
    // Read the state after the listing, so that no receipt for a listed object is based on a later log time.
    let Ok(view) = core.cluster.read(core.env.clock.now() + core.limits.idle).await else { return Ok(()) };
    let unknown = count_unknown_commits(core, objects, &view.state, &mut there).await;
    core.global.set_unknown_commits(unknown);
    if unknown > 0 {
        return Ok(());
    }
    seen.retain(|stem, _| there.contains_key(stem));
    let mut batch = Vec::new();
    let mut holds = Holds::default();
    holds.refresh(&core.global).await?;
    for (stem, parts) in there {
        let state = core.now().state;
        if state.is_recovering() || core.stop.is_set() {
            return Ok(());
        }
        let standing = state.object_standing(stem.segment, stem.version, stem.object);
        if holds.objects.contains(&stem.object) && !parts.manifest {
            continue;
        }
        let first = match seen.get(&stem) {
            Some(first) => *first,
            None => {
                if standing == Standing::Open && seen.len() < SEEN_MAX {
                    seen.insert(stem, view.state.time);
                }
                view.state.time
            }
        };
        let found = Found { cluster: stem.cluster, standing, until: first.after(COMMIT_WINDOW) };
        if collectable(found, cluster, state.time) {
            tracing::info!(key = %stem.key(Part::Bytes), ?standing, "deleting an object from global storage");
            crash_point!("sweep.decided");
            batch.push(stem);
        }
        if batch.len() == BATCH_OBJECTS {
            remove_all(core, objects, tier, &mut holds, &std::mem::take(&mut batch)).await?;
        }
    }
    remove_all(core, objects, tier, &mut holds, &batch).await?;
    let mut tried = objects.list(&probes(cluster));
    while let Some(one) = call(&core.env, async { tried.try_next().await }).await? {
        call(&core.env, objects.delete(&one.key)).await?;
    }
    let leftovers = async {
        if core.histories.is_some() {
            objects.delete_leftovers(cairn_node_history::FOLDER).await?;
        }
        objects.delete_leftovers(&cluster.to_string()).await
    };
    match call(&core.env, leftovers).await {
        // The walk of a large directory continues after the time-out.
        Err(GlobalError::Silent) => Ok(()),
        ended => ended,
    }
}

/// Logs and counts the manifests of commits that `state` has never applied. Manifests are written after the commit, so
/// the cluster has lost those commits, and global storage may have the only copy. An object whose manifest cannot be
/// read is removed from `there`, so that this pass keeps it.
async fn count_unknown_commits(
    core: &Core,
    objects: &dyn Objects,
    state: &State,
    there: &mut BTreeMap<Stem, StoredParts>,
) -> usize {
    let mut unknown = 0;
    let mut unreadable = Vec::new();
    for (stem, _) in there.iter().filter(|(_, parts)| parts.manifest) {
        let Ok(is_unknown) = is_unknown_commit(core, objects, state, stem).await else {
            unreadable.push(*stem);
            continue;
        };
        if is_unknown {
            unknown += 1;
            if unknown <= LOGGED_MAX {
                tracing::error!(
                    key = %stem.key(Part::Manifest),
                    "global storage has a newer version than this cluster, whose disks went back in time: the sweep deletes nothing"
                );
            }
        }
    }
    for stem in unreadable {
        there.remove(&stem);
    }
    unknown
}

async fn is_unknown_commit(
    core: &Core,
    objects: &dyn Objects,
    state: &State,
    stem: &Stem,
) -> Result<bool, GlobalError> {
    if let Some(segment) = state.segments.get(&stem.segment) {
        let differs = segment.versions.get(&stem.version).is_some_and(|record| record.digest != stem.digest);
        return Ok(differs || stem.version > segment.head);
    }
    if state.gone.contains_key(&stem.segment) {
        return Ok(false);
    }
    core.global.readable()?;
    // The state forgets the id of a removed segment after an hour, but remembers the last epoch of its name.
    match read_manifest(&core.global, objects, stem).await {
        Ok(manifest) => Ok(manifest.is_some_and(|manifest| !state.may_have_removed(&manifest.name, manifest.epoch))),
        Err(error) => {
            tracing::warn!(key = %stem.key(Part::Manifest), %error, "failed to read a manifest; keeping its object");
            Err(error)
        }
    }
}

/// Deletes objects concurrently. A failed deletion does not block the others, but an unreachable store is an error.
async fn remove_all(
    core: &Core,
    objects: &dyn Objects,
    tier: TierId,
    holds: &mut Holds,
    stems: &[Stem],
) -> Result<(), GlobalError> {
    if stems.is_empty() {
        return Ok(());
    }
    // Another cluster may have adopted them during this pass.
    holds.refresh(&core.global).await?;
    let results = join_all(stems.iter().map(|stem| remove(core, objects, holds, stem))).await;
    let mut failure = None;
    for (stem, result) in stems.iter().zip(results) {
        if let Err(error) = result {
            tracing::warn!(key = %stem.key(Part::Bytes), %error, "failed to delete an object from global storage");
            failure = Some(error);
        }
    }
    match failure {
        Some(error) if !is_there(&core.global, objects, tier).await => Err(error),
        _ => Ok(()),
    }
}

/// Deletes an object, starting with its manifest so that no manifest refers to missing data. A held object loses only
/// its manifest, from which a later recovery would bring the version back.
async fn remove(core: &Core, objects: &dyn Objects, holds: &Holds, stem: &Stem) -> Result<(), GlobalError> {
    for part in Part::ALL {
        if part != Part::Manifest && holds.objects.contains(&stem.object) {
            break;
        }
        call(&core.env, objects.delete(&stem.key(part).to_string())).await?;
        crash_point!("sweep.removed");
    }
    Ok(())
}

/// Reports referenced objects that are corrupt or missing. `state` must predate the listing `there`, so that every
/// object it refers to was uploaded before the listing began.
async fn report_lost_objects(
    core: &Core,
    state: &State,
    objects: &dyn Objects,
    tier: TierId,
    there: &BTreeMap<Stem, StoredParts>,
) {
    let cluster = core.cluster.id();
    for (id, archive) in &state.archives {
        let Some(segment) = state.segments.get(id) else { continue };
        for (version, object) in &archive.objects {
            let Some(record) = segment.versions.get(version) else { continue };
            if object.state != CopyState::Durable || object.tier != tier || object.cluster != cluster {
                continue;
            }
            let stem = object.stem(*id, *version, record.digest);
            let missing = match there.get(&stem).copied().unwrap_or_default() {
                StoredParts { bytes: Some(size), .. } if size != record.size => {
                    core.global.lose_object(&stem, Finding::Corrupt).await;
                    continue;
                }
                StoredParts { bytes: None, .. } => Part::Bytes,
                StoredParts { table: false, .. } => Part::Table,
                StoredParts { manifest: false, .. } if object.published => Part::Manifest,
                StoredParts { .. } => continue,
            };
            // Check again: the store may have been briefly unavailable during the listing.
            if is_missing(&core.global, objects, tier, &stem.key(missing).to_string()).await {
                core.global.lose_object(&stem, Finding::Missing).await;
            }
        }
    }
}
