//! Keeps the records of this node's [unfinished uploads](cairn_node_history::Drafts) in its data directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_node_history::{DraftRecord, Drafts};
use cairn_store::disk::Disk;
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use futures::FutureExt;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

use super::Histories;

/// Maximum number of segments with a record. The uploads of further ones start over after a restart.
const RECORDS_MAX: usize = 64;
/// Interval between two searches for the records of segments that are gone.
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Records = BTreeMap<SegmentId, DraftRecord>;

/// The content of the file. `None` until it has been read.
#[derive(Default)]
pub(super) struct DraftFile(Mutex<Option<Records>>);

impl Histories {
    /// Returns a segment's drafts, which store their changes here.
    pub(super) async fn drafts_of(self: &Arc<Self>, segment: SegmentId) -> Drafts {
        let record = self.draft_records().await.get(&segment).cloned().unwrap_or_default();
        let node = self.clone();
        Drafts::new(record, move |record| {
            let node = node.clone();
            async move { node.store_drafts(segment, record).await }.boxed()
        })
    }

    /// Deletes the parts of the uploads whose segments were removed or replaced, until the node stops.
    pub(crate) async fn collect_drafts(self: Arc<Self>) {
        while !self.cluster.stop.is_set() {
            self.env.rest(ORPHAN_CHECK_INTERVAL).await;
            self.abandon_orphaned_drafts().await;
        }
    }

    async fn abandon_orphaned_drafts(&self) {
        let recorded = self.draft_records().await.clone();
        let is_orphaned = |state: &State, id| !state.segments.contains_key(&id);
        let local = self.cluster.now().state;
        if self.tier().is_err() || !recorded.keys().any(|id| is_orphaned(&local, *id)) {
            return;
        }
        // After a restart, the local state may be outdated.
        let Ok(state) = self.read_state().await else { return };
        for (id, record) in recorded.into_iter().filter(|(id, _)| is_orphaned(&state, *id)) {
            record.abandon(|name| self.history(name)).await;
            self.store_drafts(id, DraftRecord::default()).await;
        }
    }

    async fn store_drafts(&self, segment: SegmentId, record: DraftRecord) {
        let mut records = self.draft_records().await;
        records.remove(&segment);
        if !record.is_empty() && records.len() < RECORDS_MAX {
            records.insert(segment, record);
        }
        let encoded = serde_json::to_vec(&*records);
        let stored = self.env.on_disk(move |disk| disk.write_history_uploads(&encoded?)).await;
        // No promise depends on this record, and the upload may be what frees a full disk.
        if let Err(error) = stored {
            tracing::warn!(%error, "failed to record an upload; a restart would send its parts again");
        }
    }

    async fn draft_records(&self) -> MappedMutexGuard<'_, Records> {
        let mut known = self.drafts.0.lock().await;
        if known.is_none() {
            let stored = self.env.on_disk(Disk::read_history_uploads).await.ok().flatten();
            *known = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        }
        MutexGuard::map(known, Option::get_or_insert_default)
    }
}
