//! Takes only the changes since an earlier version that this node has.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_client_protocol::api::Error;
use cairn_store::id::NodeId;

use super::{Fetch, Obtained, Sources, Taken, disk_failed};
use crate::env::{Pace, PayloadLimits};
use crate::raft::rpc::Verdict;
use crate::support::jobs::Meter;
use crate::transfer::patch;
use crate::transfer::pull::Wanted;

impl Fetch<'_> {
    /// Makes the copy as a patch of this node's previous version, if that is similar. Records in `failed` the holders
    /// that did not deliver.
    pub(super) async fn take_patch(
        &self,
        wanted: Wanted,
        failed: &mut BTreeMap<NodeId, Taken>,
        meter: &Arc<Meter>,
    ) -> Result<Option<Obtained>, Error> {
        let transfers = self.transfers;
        if self.from == Sources::Global || !transfers.may_patch(wanted.size) {
            return Ok(None);
        }
        // Saves of the name wait while a patch is written, so a limited rate is kept by a delay afterwards.
        let unpaced = Wanted { limits: PayloadLimits { rate_max: 0, ..wanted.limits }, ..wanted };
        let mut pace = Pace::new(wanted.limits, transfers.env.clock.now());
        for holder in self.holders().into_iter().filter(|holder| holder.up) {
            let (patched, bytes) = match patch::pull::pull(transfers, &holder, unpaced, meter).await {
                Ok(Some(pulled)) => pulled,
                Ok(None) => break,
                Err(error) => {
                    failed.insert(holder.node, self.judge(&holder, (0, Err(error)), &mut Vec::new())?);
                    continue;
                }
            };
            meter.reach(wanted.size);
            let toc = self.toc_of(transfers.env.copy_id(), patched.content().table().clone());
            let published =
                meter.while_ticking(&transfers.env, transfers.storage.publish_patched(patched, toc)).await;
            let receipt = published.map_err(|error| disk_failed(transfers, &error))?;
            // The patch has not read the blocks that it shares with its parent.
            let verdict = match self.counted {
                true => transfers.repaired.verify(transfers, receipt.copy, unpaced.limits, meter).await,
                false => self.verify(receipt.copy, meter).await,
            };
            if matches!(verdict, Verdict::Corrupt | Verdict::Missing) {
                transfers.storage.act_on(receipt.copy, Some(self.segment.id), verdict).await;
                break;
            }
            // The bytes are here, so only the maximum rate matters.
            let _ = pace.moved(bytes, transfers.env.clock.now());
            let early = pace.early(transfers.env.clock.now());
            if !early.is_zero() {
                meter.while_queued(&transfers.env, transfers.env.clock.sleep(early)).await;
            }
            let sources = vec![(Some(holder.node), bytes), (Some(transfers.cluster.me()), wanted.size - bytes)];
            return Ok(Some(Obtained { copy: receipt.copy, receipt: Some(receipt), sources, replaces: false }));
        }
        Ok(None)
    }
}
