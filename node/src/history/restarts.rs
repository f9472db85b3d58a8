//! Keeps an embedded node's [`Restarts`] in its data directory.
//!
//! A member of a cluster has none, because its restart does not end the writer on another member.

use cairn_client_protocol::api::Error;
use cairn_node_history::{Restart, Restarts};
use cairn_store::disk::Disk;
use cairn_store::id::SegmentId;
use tokio::sync::Mutex;

use super::Histories;

const FREE_SPACE: &str = "free some space on the disk of the node's directory";

/// The durable record. `None` until it includes the start of this process.
#[derive(Default)]
pub(super) struct RestartFile(Mutex<Option<Restarts>>);

impl Histories {
    /// Records the start of this process, once. That must precede each take, and each save without the store.
    pub(crate) async fn record_start(&self) -> Result<(), Error> {
        let mut known = self.restarts.0.lock().await;
        if known.is_some() || self.setup.lease().is_none() {
            return Ok(());
        }
        let state = self.read_state().await?;
        let update = move |disk: &Disk| {
            let stored = disk.read_restarts()?;
            let restarts = stored.as_ref().map(|bytes| Restarts::decode(bytes, &state)).unwrap_or_default();
            let restarts = restarts.after_start(&state);
            let bytes = restarts.encode()?;
            if stored.map_or(restarts != Restarts::default(), |stored| stored != bytes) {
                disk.write_restarts(&bytes)?;
            }
            Ok(restarts)
        };
        let updated = self.env.on_disk(update).await;
        *known = Some(updated.map_err(|error| self.storage.storage_failed(&error, FREE_SPACE))?);
        Ok(())
    }

    /// Records a successful take. That must precede the writer's first upload.
    pub(super) async fn record_take(&self, segment: SegmentId, writer: u32) -> Result<(), Error> {
        let mut known = self.restarts.0.lock().await;
        let Some(restarts) = known.as_ref().and_then(|known| known.after_take(segment, writer)) else {
            return Ok(());
        };
        let written = self.env.on_disk(move |disk| disk.write_restarts(&restarts.encode()?).map(|()| restarts)).await;
        *known = Some(written.map_err(|error| self.storage.storage_failed(&error, FREE_SPACE))?);
        Ok(())
    }

    pub(super) async fn restart_of(&self, segment: SegmentId) -> Option<Restart> {
        self.restarts.0.lock().await.as_ref()?.of(segment)
    }
}
