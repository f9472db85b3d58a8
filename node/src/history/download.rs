//! Downloads a version of a history into local storage, as the only version of a new segment.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::history::Which;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_node_history::{Choice, Error as Failed, Restore};
use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::{BlockTable, TableBuilder};
use cairn_store::disk::{Allocation, Toc};
use cairn_store::id::{CopyId, RequestId, SegmentId};
use cairn_store::meta::Command;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Registration, Segment, Version, VersionRecord};
use cairn_store::time::LogTime;

use super::{Histories, HistoryRole, explain};
use crate::support::jobs::Meter;

/// Number of attempts to read one block. Giving up discards all earlier blocks.
const BLOCK_ATTEMPTS: u32 = 6;
const BLOCK_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(10));
const FREE_SPACE: &str = "free some space, or choose another disk with --node-dir";

/// The version to download, and its place in the new segment.
pub(crate) struct Wanted {
    pub(crate) which: Which,
    /// The segment starts in a generation after this epoch.
    pub(crate) after: Epoch,
    /// The number under which the bytes become a new version, for a rollback.
    pub(crate) renumbered: Option<Version>,
}

/// Makes a durable copy. Returns the command that registers it, and the version's number in the history.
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
    let restore = Restore::open(&node.history(name), choice).await.map_err(|error| explain(name, error))?;
    let mut manifest = restore.manifest().clone();
    let original = manifest.version;
    if let Some(version) = wanted.renumbered {
        manifest = Manifest {
            version,
            request: RequestId(node.env.uuid()),
            created_ms: node.env.clock.wall().0,
            ..manifest
        };
    }
    let segment = Box::new(segment_of(node, name, &manifest, wanted.after));
    let Manifest { version, digest, attributes, .. } = manifest;
    let copy = node.env.copy_id();
    let written = write(node, name, restore, copy, meter).await;
    if written.is_err() {
        node.storage.discard(copy).await;
    }
    let toc = Toc {
        cluster: node.cluster.id(),
        node: node.cluster.me(),
        copy,
        segment: segment.id,
        name: name.clone(),
        version,
        epoch: segment.epoch,
        digest,
        table: written?,
        until: node.cluster.commit_window(),
    };
    let receipt = node.storage.publish(toc).await.map_err(|error| node.storage.storage_failed(&error, FREE_SPACE))?;
    Ok((Command::Import { segment, attributes, receipt }, original))
}

fn segment_of(node: &Histories, name: &Name, manifest: &Manifest, epoch: Epoch) -> Segment {
    let wanted = if node.setup.role == HistoryRole::Member { manifest.replicas } else { 0 };
    let record = VersionRecord { owner: node.cluster.me(), wanted, ..manifest.record() };
    let epoch = epoch.max(manifest.segment_epoch);
    Segment {
        id: SegmentId(node.env.uuid()),
        name: name.clone(),
        kind: manifest.kind,
        owner: None,
        epoch,
        head: manifest.version,
        modified: record.created,
        versions: [(manifest.version, Arc::new(record))].into(),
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
    let failed = |error| node.storage.storage_failed(&error, FREE_SPACE);
    let size = restore.manifest().size;
    meter.expect(size);
    let (mut file, _room) = node.storage.create(copy, size, Allocation::Guessed).await.map_err(failed)?;
    let mut table = TableBuilder::new(size);
    while let Some(block) = next_block(node, &mut restore).await.map_err(|error| explain(name, error))? {
        meter.add(block.len() as u64);
        let append = move || {
            table.push(&block);
            file.append(&block).map(|()| (file, table))
        };
        (file, table) = node.env.blocking(append).await.flatten().map_err(failed)?;
    }
    node.env.blocking(move || file.sync()).await.flatten().map_err(failed)?;
    table.finish().ok_or_else(|| Error::new(Code::Corrupt, format!("the history of {name} lacks blocks")))
}

async fn next_block(node: &Histories, restore: &mut Restore) -> Result<Option<Vec<u8>>, Failed> {
    let mut backoff = BLOCK_BACKOFF;
    for _ in 1..BLOCK_ATTEMPTS {
        match restore.next_block().await {
            Err(Failed::Store(_)) => node.env.clock.sleep(backoff.next_delay()).await,
            read => return read,
        }
    }
    restore.next_block().await
}
