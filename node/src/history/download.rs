//! Downloads versions of a history into local storage, for a new segment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::history::Which;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_node_history::{Choice, Error as Failed, Restore};
use cairn_store::archive::history::Downloaded;
use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::{BlockTable, TableBuilder};
use cairn_store::disk::{Allocation, Toc};
use cairn_store::id::{CopyId, RequestId, SegmentId};
use cairn_store::meta::Command;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Registration, Segment, Version, VersionRecord};
use cairn_store::time::LogTime;
use futures::future::{join_all, try_join};

use super::{Histories, HistoryRole, explain};
use crate::support::jobs::Meter;

/// Bounds of the time for which one block is retried. Giving up discards all earlier blocks, so between these bounds
/// that time equals the duration of their download.
const BLOCK_RETRY_MIN: Duration = Duration::from_secs(15);
const BLOCK_RETRY_MAX: Duration = Duration::from_secs(3600);
const BLOCK_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(10));

/// The version to download, and its place in the new segment.
pub(crate) struct Wanted {
    pub(crate) which: Which,
    /// The segment starts in a generation after this epoch.
    pub(crate) after: Epoch,
    /// The number under which the bytes become a new version, for a rollback.
    pub(crate) renumbered: Option<Version>,
    /// Further versions, with and without a pin.
    pub(crate) pins: BTreeSet<Version>,
    pub(crate) kept: BTreeSet<Version>,
}

/// A copy that is written, but not published yet.
struct Written {
    manifest: Manifest,
    copy: CopyId,
    table: BlockTable,
}

/// Makes durable copies. Returns the command that registers them, and the wanted version's number in the history.
pub(crate) async fn download(
    node: &Histories,
    name: &Name,
    wanted: Wanted,
    meter: &Meter,
) -> Result<(Command, Version), Error> {
    let choice = match wanted.which {
        Which::Newest => Choice::Newest,
        Which::Number(version) => Choice::Number(version),
        Which::At(time) => Choice::At(time),
    };
    let mut newest = fetch(node, name, choice, meter).await?;
    let original = newest.manifest.version;
    if let Some(version) = wanted.renumbered {
        let request = RequestId(node.env.uuid());
        newest.manifest = Manifest { version, request, created_ms: node.env.clock.wall().0, ..newest.manifest };
    }
    let mut segment = Box::new(segment_of(node, name, &newest.manifest, wanted.after));
    let mut all = vec![newest];
    for &version in wanted.pins.union(&wanted.kept).filter(|version| **version < original) {
        match fetch(node, name, Choice::Number(version), meter).await {
            Ok(written) => all.push(written),
            Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => {
                tracing::error!(%name, %version, %error, "continuing without an earlier version");
            }
            Err(error) => {
                join_all(all.iter().map(|written| node.storage.discard(written.copy))).await;
                return Err(error);
            }
        }
    }
    // Receipts expire, so they are issued after the last download.
    let mut versions = BTreeMap::new();
    for Written { manifest, copy, table } in all {
        let Manifest { version, digest, replicas, .. } = manifest;
        let record = VersionRecord {
            owner: node.cluster.me(),
            // Retention would prefer a version that wants fewer replicas than its successors.
            wanted: if node.setup.role == HistoryRole::Member || node.setup.is_mirrored() { replicas } else { 0 },
            pinned: wanted.pins.contains(&version),
            ..manifest.record()
        };
        segment.versions.insert(version, Arc::new(record));
        let toc = Toc {
            cluster: node.cluster.id(),
            node: node.cluster.me(),
            copy,
            segment: segment.id,
            name: name.clone(),
            version,
            epoch: segment.epoch,
            digest,
            table,
            until: node.cluster.commit_window(),
        };
        let receipt = node
            .storage
            .publish(toc)
            .await
            .map_err(|error| node.storage.storage_failed(&error, node.setup.room_advice()))?;
        versions.insert(version, Downloaded { attributes: manifest.attributes, labels: manifest.labels, receipt });
    }
    Ok((Command::Import { segment, versions }, original))
}

async fn fetch(node: &Histories, name: &Name, choice: Choice, meter: &Meter) -> Result<Written, Error> {
    let restore = Restore::open(&node.history(name), choice).await.map_err(|error| explain(name, error))?;
    let manifest = restore.manifest().clone();
    let copy = node.env.copy_id();
    let table = write(node, name, restore, copy, meter).await;
    if table.is_err() {
        node.storage.discard(copy).await;
    }
    Ok(Written { manifest, copy, table: table? })
}

/// Returns the segment for its newest version, still without records.
fn segment_of(node: &Histories, name: &Name, manifest: &Manifest, epoch: Epoch) -> Segment {
    let epoch = epoch.max(manifest.segment_epoch);
    Segment {
        id: SegmentId(node.env.uuid()),
        name: name.clone(),
        kind: manifest.kind,
        owner: None,
        epoch,
        head: manifest.version,
        modified: manifest.record().created,
        versions: Default::default(),
        keep: manifest.keep,
        labels: manifest.labels.clone(),
        registered: Registration { request: manifest.request, at: LogTime::default(), epoch },
        claimed: None,
        revision: 0,
    }
}

async fn write(
    node: &Histories,
    name: &Name,
    mut restore: Restore,
    copy: CopyId,
    meter: &Meter,
) -> Result<BlockTable, Error> {
    let failed = |error| node.storage.storage_failed(&error, node.setup.room_advice());
    let size = restore.manifest().size;
    meter.expect(meter.done() + size);
    let (mut file, _room) = node.storage.create(copy, size, Allocation::Guessed).await.map_err(failed)?;
    let mut table = TableBuilder::new(size);
    let begun = node.env.clock.now();
    let mut read = async || next_block(node, &mut restore, begun).await.map_err(|error| explain(name, error));
    let mut next = read().await?;
    while let Some(block) = next {
        meter.add(block.len() as u64);
        let append = move || {
            table.push(&block);
            file.append(&block).map(|()| (file, table))
        };
        let appended = async { node.env.blocking(append).await.flatten().map_err(failed) };
        ((file, table), next) = try_join(appended, read()).await?;
    }
    node.env.blocking(move || file.sync()).await.flatten().map_err(failed)?;
    table.finish().ok_or_else(|| Error::new(Code::Corrupt, format!("the history of {name} lacks blocks")))
}

/// Returns the next block of a download that has begun at this time, and outlasts an outage of the store.
pub(super) async fn next_block(
    node: &Histories,
    restore: &mut Restore,
    begun: Duration,
) -> Result<Option<Vec<u8>>, Failed> {
    let clock = &node.env.clock;
    let retry_for = clock.now().saturating_sub(begun).clamp(BLOCK_RETRY_MIN, BLOCK_RETRY_MAX);
    let mut waited = Duration::ZERO;
    let mut backoff = BLOCK_BACKOFF;
    loop {
        match restore.next_block().await {
            Err(error @ (Failed::Store(_) | Failed::Denied(_))) if waited < retry_for => {
                if waited.is_zero() {
                    // An embedded node shows only errors.
                    tracing::error!(name = %restore.manifest().name, %error, "a download is interrupted; retrying");
                }
                let delay = backoff.next_delay();
                waited += delay;
                clock.sleep(delay).await;
            }
            read => return read,
        }
    }
}
