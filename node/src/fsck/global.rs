//! Comparison of global storage (manifests, objects and metadata backups) with a stopped node's state. Every
//! referenced object and every backup is read in full.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use cairn_node_history::format::flaw::Flaw;
use cairn_node_history::format::secrets::Secrets;
use cairn_node_history::{ALIAS_FOLDER, FOLDER as HISTORY_FOLDER};
use cairn_store::archive::key::{Key, MARK, Part, Stem, backups, folder};
use cairn_store::archive::manifest::{MANIFEST_BYTES_MAX, Manifest};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, table_len};
use cairn_store::id::ClusterId;
use cairn_store::meta::{BackupError, State};
use cairn_store::segment::{CopyState, Segment, Standing, Version, VersionRecord};
use futures::TryStreamExt;
use futures::future::LocalBoxFuture;
use serde::Serialize;

use super::{Finding, OnFinding, What};
use crate::env::{ObjectError, Objects, PART_BYTES};
use crate::global::backups::{StoredBackup, Unusable};
use crate::global::mark::{self, MARK_BYTES_MAX};
use crate::global::{StoredParts, holds};

const AGAIN: &str = "archive the version again, if a node has an intact copy";
const ONLY_LOADED: &str = "detect it when the object is next loaded, and then archive the version again";
const UNSEEN: &str = "not detect it: delete this manifest by hand to have the version archived again";
const SKIPPED: &str = "delete it when newer backups replace it (global.backups); `cairn global backup` skips it";
const EXPIRED: &str = "delete it when newer backups replace it (global.backups)";
const NEVER: &str = "leave it alone";
const ON_REPAIR: &str = "read a history only when a version has no other copy";
const LATER: &str = "remove it an hour of log time after first finding it, unless something refers to it by then";
const SOON: &str = "remove it in the next sweep (global.sweep_every)";

/// Summary of the check of global storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GlobalSummary {
    /// URL of global storage.
    pub url: String,
    /// Revision of the state used for the comparison. A running cluster may have a newer one.
    pub revision: u64,
    /// Number of referenced objects, including damaged ones.
    pub objects: u64,
    /// Total size of those objects, in bytes.
    pub bytes: u64,
    /// Number of this cluster's manifests.
    pub manifests: u64,
    /// Number of this cluster's metadata backups.
    pub backups: u64,
}

/// Compares the cluster's data in global storage with `state`. `moved` receives the number of newly read bytes.
///
/// # Errors
/// The store is unreachable or is not initialised as global storage. If `secrets` has a key that cannot open the newest backup, the
/// error has the kind [`io::ErrorKind::InvalidInput`].
pub fn check<'a>(
    state: &'a State,
    objects: &'a dyn Objects,
    secrets: &'a Secrets,
    report: &'a mut OnFinding<'_>,
    moved: &'a mut dyn FnMut(u64),
) -> LocalBoxFuture<'a, io::Result<GlobalSummary>> {
    Box::pin(async move {
        let cluster = state.cluster.ok_or_else(|| io::Error::other("the node has never been in a cluster"))?;
        let mark = read(objects, MARK, MARK_BYTES_MAX)
            .await?
            .ok_or_else(|| io::Error::other(format!("there is no {MARK}")))?;
        let tier = mark::read(&mark).map_err(|e| io::Error::other(format!("{MARK}: {e}")))?;
        let (url, revision) = (objects.address(), state.revision);
        let mut summary = GlobalSummary { url, revision, ..GlobalSummary::default() };
        // A restored cluster also refers to objects that its predecessors uploaded.
        let referred =
            state.archives.values().flat_map(|archive| archive.objects.values().map(|object| object.cluster));
        let clusters: BTreeSet<ClusterId> = referred.chain([cluster]).collect();
        let mut there = BTreeMap::new();
        for one in &clusters {
            list(objects, *one, &mut there, report).await?;
        }
        summary.manifests =
            there.iter().filter(|(stem, found)| stem.cluster == cluster && found.manifest).count() as u64;
        summary.backups = check_backups(objects, cluster, secrets, report, moved).await?;
        for (id, archive) in &state.archives {
            let Some(segment) = state.segments.get(id) else { continue };
            for (version, object) in &archive.objects {
                let Some(record) = segment.versions.get(version).filter(|_| object.tier == tier) else { continue };
                let stem = object.stem(*id, *version, record.digest);
                let found = there.remove(&stem).unwrap_or_default();
                summary.objects += 1;
                summary.bytes = summary.bytes.saturating_add(record.size);
                let of = Of { segment, version: *version, record, stem };
                // A former cluster deletes the manifest of a held object.
                let has_manifest = object.published && (object.cluster == cluster || found.manifest);
                let wrong = of.check(objects, found, has_manifest, moved).await?;
                for (part, problem) in wrong {
                    let key = stem.key(part).to_string();
                    let known = object.state != CopyState::Durable;
                    let will = match part {
                        _ if known => AGAIN,
                        Part::Manifest if found.manifest => UNSEEN,
                        Part::Bytes if found.bytes == Some(record.size) => ONLY_LOADED,
                        Part::Table if found.table => ONLY_LOADED,
                        _ => AGAIN,
                    };
                    report(Finding::bad(What::Object, Path::new(&key), format!("{}: {problem}", of.name()), will));
                }
            }
        }
        for (stem, found) in there {
            let part = if found.bytes.is_some() {
                Part::Bytes
            } else if found.manifest {
                Part::Manifest
            } else {
                Part::Table
            };
            let key = stem.key(part).to_string();
            let (problem, will) = if stem.cluster != cluster {
                ("it belongs to another cluster, and this cluster does not refer to it", NEVER)
            } else {
                match state.object_standing(stem.segment, stem.version, stem.object) {
                    Standing::Ended => ("it is no longer referenced", SOON),
                    _ => ("nothing refers to it", LATER),
                }
            };
            report(Finding::note(What::Object, Path::new(&key), problem, will));
        }
        let others = objects.folders().await.map_err(io::Error::other)?;
        for other in &others {
            let (problem, will) = match other.as_str() {
                holds::FOLDER | ALIAS_FOLDER => continue,
                HISTORY_FOLDER => ("the histories were not checked: run `cairn global verify URL`", ON_REPAIR),
                name if name.parse().is_ok_and(|id| clusters.contains(&id)) => continue,
                _ => ("it does not belong to this cluster", NEVER),
            };
            report(Finding::note(What::Object, Path::new(other), problem, will));
        }
        Ok(summary)
    })
}

/// Adds a cluster's objects to `there`, and reports unrecognised keys.
async fn list(
    objects: &dyn Objects,
    cluster: ClusterId,
    there: &mut BTreeMap<Stem, StoredParts>,
    report: &mut OnFinding<'_>,
) -> io::Result<()> {
    for part in Part::ALL {
        let mut listed = objects.list(&folder(cluster, part));
        while let Some(one) = listed.try_next().await.map_err(io::Error::other)? {
            let Ok(Key::Object(stem, part)) = one.key.parse() else {
                report(Finding::note(What::Object, Path::new(&one.key), "not a key that Cairn uses", NEVER));
                continue;
            };
            there.entry(stem).or_default().add(part, one.size);
        }
    }
    Ok(())
}

/// Reads a cluster's metadata backups, one at a time, and returns their number.
async fn check_backups(
    objects: &dyn Objects,
    cluster: ClusterId,
    secrets: &Secrets,
    report: &mut OnFinding<'_>,
    moved: &mut dyn FnMut(u64),
) -> io::Result<u64> {
    let listed = objects.list(&backups(cluster)).try_collect().await.map_err(io::Error::other)?;
    let kept = StoredBackup::among(listed);
    for one in &kept {
        let bytes = match read_whole(objects, one, moved).await {
            Ok(bytes) => bytes,
            // The running cluster has replaced it since the listing.
            Err(ObjectError::Missing) => continue,
            Err(error) => return Err(io::Error::other(error)),
        };
        let path = Path::new(&one.key);
        match one.decode(&bytes, secrets) {
            Ok(_) => {}
            Err(Unusable::Key(flaw)) if secrets.is_unencrypted() => {
                report(Finding::note(What::Object, path, format!("the backup was not checked: it {flaw}"), EXPIRED));
            }
            Err(Unusable::Key(flaw)) if kept.last() == Some(one) => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("the backup {} {flaw}", one.key)));
            }
            // The key has been replaced since.
            Err(error @ Unusable::Key(_)) => report(Finding::note(What::Object, path, error, EXPIRED)),
            Err(error @ (Unusable::Content(BackupError::Newer(_)) | Unusable::Envelope(Flaw::Newer(_)))) => {
                report(Finding::note(What::Object, path, error, SKIPPED));
            }
            Err(error) => report(Finding::bad(What::Object, path, error, SKIPPED)),
        }
    }
    Ok(kept.len() as u64)
}

/// Reads an object into memory, one part at a time.
async fn read_whole(
    objects: &dyn Objects,
    one: &StoredBackup,
    moved: &mut dyn FnMut(u64),
) -> Result<Vec<u8>, ObjectError> {
    let mut bytes = Vec::new();
    for offset in (0..one.size).step_by(PART_BYTES) {
        let part = objects.read(&one.key, offset..one.size.min(offset.saturating_add(PART_BYTES as u64))).await?;
        moved(part.len() as u64);
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}

/// A version that the state refers to.
struct Of<'a> {
    segment: &'a Segment,
    version: Version,
    record: &'a VersionRecord,
    stem: Stem,
}

impl Of<'_> {
    fn name(&self) -> String {
        format!("version {} of {}", self.version, self.segment.name)
    }

    /// Returns the problems of the version's object, block table and manifest.
    async fn check(
        &self,
        objects: &dyn Objects,
        found: StoredParts,
        published: bool,
        moved: &mut dyn FnMut(u64),
    ) -> io::Result<Vec<(Part, String)>> {
        let mut wrong = Vec::new();
        match found.bytes {
            None => wrong.push((Part::Bytes, "its object is missing".into())),
            Some(size) if size != self.record.size => {
                wrong.push((Part::Bytes, format!("it has {size} bytes instead of {}", self.record.size)));
            }
            Some(_) if !found.table => wrong.push((Part::Table, "its block table is missing".into())),
            Some(_) => wrong.extend(self.read(objects, moved).await?),
        }
        if !published {
            return Ok(wrong);
        }
        let key = self.stem.key(Part::Manifest).to_string();
        match read(objects, &key, MANIFEST_BYTES_MAX as u64).await? {
            None => wrong.push((Part::Manifest, "its manifest is missing".into())),
            Some(bytes) => match Manifest::decode(&bytes) {
                Ok(manifest) if manifest.stem() == self.stem && manifest.size == self.record.size => {}
                Ok(_) => wrong.push((Part::Manifest, "its manifest describes another version".into())),
                Err(error) => wrong.push((Part::Manifest, error.to_string())),
            },
        }
        Ok(wrong)
    }

    /// Verifies the block table against the digest, and the whole object against the block table.
    async fn read(&self, objects: &dyn Objects, moved: &mut dyn FnMut(u64)) -> io::Result<Option<(Part, String)>> {
        let (size, table) = (self.record.size, table_len(self.record.size));
        let Some(bytes) = read(objects, &self.stem.key(Part::Table).to_string(), table).await? else {
            return Ok(Some((Part::Table, "its block table is missing".into())));
        };
        let table = match BlockTable::checked(size, &bytes, self.record.digest) {
            Ok(table) => table,
            Err(error) => return Ok(Some((Part::Table, format!("its block table: {error}")))),
        };
        let (key, mut offset) = (self.stem.key(Part::Bytes).to_string(), 0);
        while offset < size {
            let end = size.min(offset.saturating_add(PART_BYTES as u64));
            let bytes = objects.read(&key, offset..end).await.map_err(io::Error::other)?;
            moved(bytes.len() as u64);
            for (nth, block) in (offset / BLOCK_BYTES as u64..).zip(bytes.chunks(BLOCK_BYTES)) {
                if let Err(error) = table.verify(nth, block) {
                    return Ok(Some((Part::Bytes, error.to_string())));
                }
            }
            offset = end;
        }
        Ok(None)
    }
}

/// Reads at most `most` bytes of a small object. Returns `None` if it does not exist.
async fn read(objects: &dyn Objects, key: &str, most: u64) -> io::Result<Option<bytes::Bytes>> {
    let size = match objects.size(key).await {
        Ok(size) => size,
        Err(ObjectError::Missing) => return Ok(None),
        Err(error) => return Err(io::Error::other(error)),
    };
    objects.read(key, 0..size.min(most)).await.map(Some).map_err(io::Error::other)
}
