//! Uploads backups of the cluster's metadata to global storage and deletes the oldest ones.
//!
//! In the layout `history`, a backup is sealed with `global.key`. The other layouts store the versions themselves without
//! encryption, and their backups stay readable without a key and for earlier releases.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_node_history::format::document;
use cairn_node_history::host::Host;
use cairn_store::archive::key::{Key, backups};
use cairn_store::crash_point;
use cairn_store::meta::{Backup, Phase};
use cairn_store::record::RecordError;
use futures::{StreamExt, TryStreamExt};

use crate::core::Core;
use crate::env::{Env, Listed, ObjectError, Objects, PART_BYTES};
use crate::global::backups::{StoredBackup, sealed_key};
use crate::global::history::HistoryHost;
use crate::global::{GlobalError, call};
use crate::history::{HistoryRole, HistorySetup};

/// Maximum delay of the first backup, so that a node that restarts often still takes backups.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(300);

/// Takes periodic backups until the node stops.
pub async fn back_up(core: Arc<Core>) {
    // The node of one machine is rebuilt from its histories.
    let is_member = core.histories.as_ref().is_none_or(|histories| histories.setup.role == HistoryRole::Member);
    let Some(objects) = core.global.objects().filter(|_| is_member) else { return };
    let mut due = core.env.clock.now() + core.limits.backup_every.min(FIRST_DELAY_MAX);
    while !core.stop.is_set() {
        core.env.rest(core.limits.work).await;
        if core.env.clock.now() < due {
            continue;
        }
        due = core.env.clock.now() + core.limits.backup_every;
        if core.global.reached().is_ok()
            && core.global.is_keeper()
            && let Err(error) = take(&core, &*objects).await
        {
            tracing::warn!(%error, "failed to back up the metadata to global storage");
        }
    }
}

async fn take(core: &Arc<Core>, objects: &dyn Objects) -> Result<(), GlobalError> {
    let Ok(view) = core.cluster.read(core.env.clock.now() + core.limits.idle).await else { return Ok(()) };
    let (state, cluster) = (view.state, core.cluster.id());
    if state.phase() == Some(Phase::Loading) {
        return Ok(());
    }
    let listed = call(&core.env, objects.list(&backups(cluster)).try_collect::<Vec<Listed>>()).await?;
    let stored = StoredBackup::among(listed);
    let is_sealed = !core.limits.layout.has_objects();
    let is_current = stored.last().is_some_and(|last| (last.revision, last.is_sealed) == (state.revision, is_sealed));
    let mut kept = Vec::from_iter(stored.into_iter().map(|backup| backup.key));
    if !is_current {
        let revision = state.revision;
        let backup = Backup { taken: core.env.clock.wall(), state };
        let key = if is_sealed {
            let setup = &core.histories.as_ref().ok_or(GlobalError::Absent)?.setup;
            let key = sealed_key(cluster, revision, core.env.rng.next());
            send_sealed(&core.env, setup, &key, backup).await.map(|()| key)?
        } else {
            let key = Key::Backup(cluster, revision).to_string();
            send(core, objects, &key, backup).await.map(|()| key)?
        };
        tracing::info!(%key, "backed up the metadata to global storage");
        kept.retain(|older| *older != key);
        kept.push(key);
    }
    let surplus = kept.len().saturating_sub(core.limits.backups);
    for old in kept.iter().take(surplus) {
        // An undeletable backup must not keep the newer ones forever.
        if let Err(error) = call(&core.env, objects.delete(old)).await {
            tracing::warn!(key = %old, %error, "failed to delete an old backup from global storage");
        }
    }
    Ok(())
}

/// Compresses and seals a backup in memory, and uploads it.
async fn send_sealed(env: &Env, setup: &HistorySetup, key: &str, backup: Backup) -> Result<(), GlobalError> {
    let host = HistoryHost::new(env, setup.objects.clone());
    let (secrets, sealed_as, salt) = (setup.secrets.clone(), key.to_owned(), host.random());
    let records = backup.records().map(|record| record.map_err(std::io::Error::other));
    let sealed = env.blocking(move || document::seal(&secrets, &sealed_as, salt, records)).await;
    let sealed = Bytes::from(sealed.flatten().map_err(|e| failed(&e))?);
    let size = sealed.len() as u64;
    host.put(key, size, futures::stream::iter([Ok(sealed)]).boxed()).await.map_err(|e| failed(&e))
}

/// Uploads a plain backup, one part at a time.
async fn send(core: &Core, objects: &dyn Objects, key: &str, backup: Backup) -> Result<(), GlobalError> {
    // Encode once to get the size. The state is an immutable clone, so the second pass yields the same bytes.
    let counted = backup.clone();
    let size = core.env.blocking(move || counted.records().map(|record| record.map(|r| r.len() as u64)).sum());
    let size: Result<u64, RecordError> = size.await.map_err(|e| failed(&e))?;
    let size = size.map_err(|e| failed(&e))?;
    let mut upload = call(&core.env, objects.upload(key, size)).await?;
    let mut hasher = blake3::Hasher::new();
    let (part, mut records) = (upload.part_bytes(), backup.records());
    let (mut piece, mut skip) = (BytesMut::new(), upload.offset());
    loop {
        let next = records.next().transpose().map_err(|e| failed(&e))?;
        hasher.update(next.as_deref().unwrap_or_default());
        piece.extend_from_slice(next.as_deref().unwrap_or_default());
        while piece.len() >= part || (next.is_none() && !piece.is_empty()) {
            let bytes = piece.split_to(part.min(piece.len())).freeze();
            if skip == 0 {
                call(&core.env, upload.part(bytes)).await?;
            } else {
                // An earlier try has uploaded this part.
                skip = skip.saturating_sub(bytes.len() as u64);
            }
        }
        if next.is_none() {
            break;
        }
    }
    crash_point!("backup.sent");
    call(&core.env, upload.finish()).await?;
    if objects.compares() { Ok(()) } else { compare(core, objects, key, size, hasher.finalize().into()).await }
}

/// Reads a backup back and compares its digest. For stores that do not verify uploads.
async fn compare(
    core: &Core,
    objects: &dyn Objects,
    key: &str,
    size: u64,
    digest: [u8; 32],
) -> Result<(), GlobalError> {
    let (mut hasher, mut offset) = (blake3::Hasher::new(), 0);
    while offset < size {
        let end = size.min(offset.saturating_add(PART_BYTES as u64));
        hasher.update(&call(&core.env, objects.read(key, offset..end)).await?);
        offset = end;
    }
    if digest == *hasher.finalize().as_bytes() { Ok(()) } else { Err(GlobalError::Differs) }
}

fn failed(error: &dyn std::fmt::Display) -> GlobalError {
    GlobalError::Store(ObjectError::Failed(error.to_string()))
}
