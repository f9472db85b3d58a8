//! The loader's side of the pull of a patch.

use std::sync::Arc;

use cairn_client_protocol::wire::PullAnswer;
use cairn_client_protocol::wire::patches::PatchPull;
use cairn_store::digest::Mismatch;
use cairn_store::plan::source::Holder;

use super::{Declined, PatchReceiver};
use crate::storage::patches::Patched;
use crate::support::jobs::Meter;
use crate::transfer::Transfers;
use crate::transfer::pull::{PullError, Wanted};

/// Pulls a version as a patch of this node's previous one. Returns the version and the number of bytes transferred, or
/// `None` if this node needs the whole version.
pub(in crate::transfer) async fn pull(
    transfers: &Transfers,
    source: &Holder,
    Wanted { request, segment, version, size, digest, limits }: Wanted,
    meter: &Arc<Meter>,
) -> Result<Option<(Patched, u64)>, PullError> {
    let turn = meter.while_queued(&transfers.env, transfers.storage.queue_for_patch(segment)).await;
    let Some(parent) = transfers.storage.find_parent(&turn, segment, version).await else { return Ok(None) };
    let pull = PatchPull { request, copy: source.copy, since: parent.digest };
    let answered = transfers.request::<_, PullError>(source.node, &pull, limits.idle).await?;
    let (stream, PullAnswer(answer)) = answered.ok_or(PullError::Silent)?;
    let offer = answer.map_err(PullError::Refused)?;
    if (offer.size, offer.digest) != (size, digest) {
        return Err(Mismatch::Table.into());
    }
    let receiver = PatchReceiver { transfers, parent, wanted: (size, digest), limits, meter: meter.clone() };
    let (stream, received) = receiver.run(stream, turn).await?;
    transfers.keep(source.node, stream);
    match received {
        Ok(received) => Ok(Some(received)),
        Err(Declined::NeedsWhole) => Ok(None),
        Err(Declined::Mismatch) => Err(Mismatch::Table.into()),
        Err(Declined::Disk(error)) => Err(PullError::Disk(error)),
    }
}
