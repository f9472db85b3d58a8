//! Reads the manifests and metadata backups that a former cluster left in global storage.

use std::collections::BTreeSet;

use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::format::flaw::Flaw;
use cairn_node_history::format::secrets::Secrets;
use cairn_store::archive::key::{Key, Part, Stem, backups, folder};
use cairn_store::archive::manifest::{MANIFEST_BYTES_MAX, Manifest};
use cairn_store::id::ClusterId;
use cairn_store::meta::Backup;
use cairn_store::meta::salvage::{Salvage, salvage};
use futures::{StreamExt, TryStreamExt};

use super::backups::{StoredBackup, Unusable};
use super::{GlobalError, GlobalStorage, call};
use crate::env::{Listed, Objects, PART_BYTES};

/// Number of manifests that are read concurrently.
const CONCURRENT_READS: usize = 64;

/// Returns `named`, or else the only other cluster that has a directory in global storage or is among the `writers`.
///
/// # Errors
/// Global storage is unreachable, or no cluster was named and there is not exactly one candidate.
pub async fn former(
    global: &GlobalStorage,
    named: Option<ClusterId>,
    mut writers: BTreeSet<ClusterId>,
) -> Result<ClusterId, Error> {
    global.readable().map_err(unavailable)?;
    if let Some(named) = named {
        return Ok(named);
    }
    writers.extend(other_clusters(global).await.map_err(unavailable)?);
    writers.remove(&global.cluster.id());
    match Vec::from_iter(writers).as_slice() {
        [one] => Ok(*one),
        [] => Err(Error::new(Code::NotFound, "global storage holds no data of another cluster")
            .hint("check with `cairn global status` that this is the right global storage")),
        several => {
            let list = several.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            Err(Error::new(Code::Conflict, format!("global storage holds data of several other clusters: {list}"))
                .hint("choose one with --cluster"))
        }
    }
}

async fn other_clusters(global: &GlobalStorage) -> Result<Vec<ClusterId>, GlobalError> {
    let (objects, _) = global.readable()?;
    let folders = call(&global.env, objects.folders()).await?;
    let all: BTreeSet<ClusterId> = folders.iter().filter_map(|name| name.parse().ok()).collect();
    Ok(all.into_iter().filter(|cluster| *cluster != global.cluster.id()).collect())
}

/// Counts the other clusters, unless this node has done so. Warns if this cluster could be their empty replacement.
pub(crate) async fn count_other_clusters(global: &GlobalStorage) {
    if global.other_clusters().is_some() {
        return;
    }
    let state = global.cluster.now().state;
    // The next check of global storage tries again.
    let Ok(others) = other_clusters(global).await else { return };
    if !others.is_empty() && state.origin.is_none() && state.segments.is_empty() {
        tracing::warn!(
            clusters = others.len(),
            "global storage has data of another cluster; to continue from it, restore it before the first save: see docs/global-storage.md#restore-after-losing-every-node"
        );
    }
    global.lock().other_clusters = Some(others.len() as u64);
}

/// Rebuilds a cluster's metadata from the manifests whose objects exist.
///
/// # Errors
/// Global storage is unreachable.
pub async fn from_manifests(global: &GlobalStorage, cluster: ClusterId) -> Result<Salvage, Error> {
    let (objects, tier) = global.readable().map_err(unavailable)?;
    let list = |part| listed(global, &*objects, cluster, part);
    let bytes = list(Part::Bytes).await.map_err(unavailable)?;
    let tables = list(Part::Table).await.map_err(unavailable)?;
    let tables: BTreeSet<Stem> = tables.into_iter().map(|(stem, _)| stem).collect();
    let there: std::collections::BTreeMap<Stem, u64> =
        bytes.into_iter().filter(|(stem, _)| tables.contains(stem)).collect();
    let stems = list(Part::Manifest).await.map_err(unavailable)?;
    let read = futures::stream::iter(stems).map(|(stem, _)| {
        let (objects, there) = (&objects, &there);
        async move {
            let manifest = read_manifest(global, &**objects, &stem).await?;
            let size = there.get(&stem);
            let sound = manifest.filter(|manifest| manifest.stem() == stem && size == Some(&manifest.size));
            if sound.is_none() {
                tracing::warn!(key = %stem.key(Part::Manifest), "skipping a manifest that is corrupt or whose object is missing");
            }
            Ok::<_, GlobalError>(sound)
        }
    });
    let manifests: Vec<Option<Manifest>> =
        read.buffer_unordered(CONCURRENT_READS).try_collect().await.map_err(unavailable)?;
    global.lock().skipped_versions = manifests.iter().filter(|manifest| manifest.is_none()).count() as u64;
    let mut manifests: Vec<Manifest> = manifests.into_iter().flatten().collect();
    // Sort, so that the backup does not depend on the order in which the reads finished.
    manifests.sort_by_key(Manifest::stem);
    let there = there.keys().map(|stem| stem.object).collect();
    Ok(Salvage { there, ..salvage(cluster, tier, global.env.clock.wall(), manifests) })
}

/// Lists one part of each of a cluster's objects, with its size.
async fn listed(
    global: &GlobalStorage,
    objects: &dyn Objects,
    cluster: ClusterId,
    part: Part,
) -> Result<Vec<(Stem, u64)>, GlobalError> {
    let (mut list, mut found) = (objects.list(&folder(cluster, part)), Vec::new());
    while let Some(one) = call(&global.env, async { list.try_next().await }).await? {
        if let Ok(Key::Object(stem, _)) = one.key.parse() {
            found.push((stem, one.size));
        }
    }
    Ok(found)
}

/// Reads a manifest. `None` if it is corrupt.
pub(crate) async fn read_manifest(
    global: &GlobalStorage,
    objects: &dyn Objects,
    stem: &Stem,
) -> Result<Option<Manifest>, GlobalError> {
    let key = stem.key(Part::Manifest).to_string();
    let most = u64::try_from(MANIFEST_BYTES_MAX).unwrap_or(u64::MAX);
    let size = call(&global.env, objects.size(&key)).await?;
    let bytes = call(&global.env, objects.read(&key, 0..size.min(most))).await?;
    Ok(Manifest::decode(&bytes).ok())
}

/// Returns the newest intact backup of a cluster's metadata. It is held in memory, like a node's own state.
///
/// # Errors
/// Global storage is unreachable or has no intact backup, or `secrets` cannot open the newest.
pub async fn newest_backup(global: &GlobalStorage, cluster: ClusterId, secrets: &Secrets) -> Result<Backup, Error> {
    let (objects, _) = global.readable().map_err(unavailable)?;
    let listed =
        call(&global.env, objects.list(&backups(cluster)).try_collect::<Vec<Listed>>()).await.map_err(unavailable)?;
    let mut stored = StoredBackup::among(listed);
    // Every writer of the storage can forge a plain backup, so it never displaces a sealed one in this layout.
    if !global.limits.layout.has_objects() && stored.iter().any(|backup| backup.is_sealed) {
        if let Some(plain) = stored.last().filter(|newest| !newest.is_sealed) {
            tracing::warn!(key = %plain.key, "ignoring a newer backup without encryption, because global.layout is history");
        }
        stored.retain(|backup| backup.is_sealed);
    }
    for one in stored.into_iter().rev() {
        let key = one.key.clone();
        match read_backup(global, &*objects, one, secrets.clone()).await? {
            Ok(backup) => return Ok(backup),
            // An older backup would silently lose the changes since.
            Err(Unusable::Key(flaw)) => return Err(wrong_key(&format!("the backup {key}"), flaw)),
            Err(error) => tracing::warn!(%key, %error, "skipping an unusable backup and trying an older one"),
        }
    }
    Err(Error::new(Code::NotFound, format!("cluster {cluster} has no intact backup in global storage"))
        .hint("recover from its manifests and histories alone with `cairn global adopt`"))
}

/// Returns the error for an object that this node's `global.key` cannot open.
pub(crate) fn wrong_key(object: &str, flaw: Flaw) -> Error {
    let hint = match flaw {
        Flaw::Unencrypted => {
            "if the former cluster had no key, set global.key to \"none\"; otherwise delete this object, which may be forged"
        }
        _ => {
            "set global.layout to \"history\" and global.key to the former cluster's key file, and restart this node"
        }
    };
    Error::new(Code::Conflict, format!("{object} {flaw}")).hint(hint)
}

/// Reads one backup. The inner error means that it cannot be decoded.
async fn read_backup(
    global: &GlobalStorage,
    objects: &dyn Objects,
    stored: StoredBackup,
    secrets: Secrets,
) -> Result<Result<Backup, Unusable>, Error> {
    let (mut bytes, mut offset) = (Vec::new(), 0);
    while offset < stored.size {
        let end = stored.size.min(offset.saturating_add(PART_BYTES as u64));
        bytes.extend_from_slice(
            &call(&global.env, objects.read(&stored.key, offset..end)).await.map_err(unavailable)?,
        );
        offset = end;
    }
    let read = global.env.blocking(move || stored.decode(&bytes, &secrets)).await;
    read.map_err(|e| Error::unavailable(e.to_string()))
}

/// Adds versions to those that the last [`from_manifests`] has left out.
pub(crate) fn count_skipped(global: &GlobalStorage, versions: u64) {
    global.lock().skipped_versions += versions;
}

pub(crate) fn unavailable(error: GlobalError) -> Error {
    let (code, hint) = match &error {
        GlobalError::Absent => {
            (Code::Conflict, Some("use a node that has global storage; see `cairn global status`"))
        }
        GlobalError::Unreached(_) => (Code::Unavailable, Some("see `cairn global status`")),
        _ => (Code::Unavailable, None),
    };
    let failure = Error::new(code, format!("global storage: {error}"));
    match hint {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}
