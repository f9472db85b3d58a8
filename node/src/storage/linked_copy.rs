//! Twins: the copies of a rollback. Each is a second name for the file of an older version, with its own `.toc`, or an
//! empty patch of a patched copy.

use std::io::ErrorKind;
use std::sync::Arc;

use cairn_client_protocol::api::Error;
use cairn_store::disk::Toc;
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::patch::PatchBuilder;
use cairn_store::segment::{Epoch, Version};

use super::Storage;
use super::verify::verify;
use crate::raft::rpc::{Report, Verdict};
use crate::support::jobs::Meter;

impl Storage {
    /// Verifies `copy`, and makes a durable copy of `version` from it. A bad copy is reported, and gets no twin. The
    /// twin belongs to the same segment, or to the `other` one.
    ///
    /// # Errors
    /// The copy was deleted meanwhile, or the disk is full or has failed.
    pub async fn twin(
        &self,
        copy: CopyId,
        other: Option<SegmentId>,
        version: Version,
        epoch: Epoch,
        meter: &Arc<Meter>,
    ) -> Result<Report, Error> {
        let verdict = verify(self, copy, meter.clone()).await;
        if verdict != Verdict::Good {
            self.act_on(copy, None, verdict).await;
            return Ok(Report::Verified(verdict));
        }
        let state = self.cluster.now().state;
        let unknown = || Error::unavailable("this node does not know the segment");
        let other = other.map(|id| state.segments.get(&id).ok_or_else(unknown)).transpose()?;
        let (twin, spare) = (self.env.copy_id(), self.space.reserve());
        let made = async {
            let old = self.env.on_disk(move |disk| disk.open_copy(copy)).await?;
            let mut toc = Toc { copy: twin, version, epoch, until: self.cluster.commit_window(), ..old.toc };
            if let Some(other) = other {
                (toc.segment, toc.name) = (other.id, other.name.clone());
            }
            if old.patched.is_some() {
                let unchanged = PatchBuilder::new(toc.table.size(), 1).finish();
                let patching =
                    self.force_patch(self.patching.wait(&toc.segment).await, copy, unchanged, meter).await?;
                return self.publish_patched(self.env.blocking(move || patching.finish()).await??, toc).await;
            }
            let linked = self.env.on_disk(move |disk| disk.twin(copy, twin, spare));
            meter.while_copying(&self.env, toc.table.size(), linked).await?;
            self.publish(toc).await
        };
        match meter.while_ticking(&self.env, made).await {
            Ok(receipt) => Ok(Report::Twinned(receipt)),
            Err(error) => {
                self.discard(twin).await;
                Err(match error.kind() {
                    ErrorKind::NotFound | ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                        Error::unavailable(error.to_string())
                    }
                    _ => self.storage_failed(&error, "free space before you retry"),
                })
            }
        }
    }
}
