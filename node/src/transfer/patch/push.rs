//! The push of a patch: the owner offers it, and the holder stores it and issues a receipt.

use std::sync::Arc;

use cairn_client_protocol::wire::patches::{PatchAnswer, PatchPush};
use cairn_client_protocol::wire::{self, PushDone, RefusalCode, WireError};
use cairn_store::crash_point;
use cairn_store::segment::Receipt;

use super::{Declined, PatchReceiver, PatchSource};
use crate::env::Stream;
use crate::storage::refusal;
use crate::transfer::push::{PushError, Pushing, accept_receipt};
use crate::transfer::{Transfers, receive, too_busy};

impl Pushing<'_> {
    /// Offers the version as a patch, and waits for the target's receipt. `None` if the target needs the whole version.
    pub async fn run_patch(&self, source: &PatchSource) -> Result<Option<Receipt>, PushError> {
        let Self { transfers, target, push, meter, .. } = self;
        let time = transfers.cluster.view.borrow().state.time;
        let offer = PatchPush {
            push: push.clone(),
            predecessor: self.predecessor,
            digest: source.table.digest(),
            time,
            allows_note: source.small.is_some(),
        };
        if let Some(small) = &source.small
            && let Some(receipt) = self.run_small_patch(offer.clone(), small).await?
        {
            return Ok(Some(receipt));
        }
        let (_permit, _stop, progress) = self.start().await?;
        let answered = transfers.request::<_, PushError>(*target, &offer, transfers.limits.idle).await?;
        let (stream, PatchAnswer(answer)) = answered.ok_or(PushError::Silent)?;
        let Some(since) = answer.map_err(PushError::Refused)? else {
            transfers.keep(*target, stream);
            return Ok(None);
        };
        let (mut stream, _) = source.send(transfers, stream, since, progress).await?;
        crash_point!("push.patch-sent");
        let done = meter.while_ticking(&transfers.env, wire::receive(&mut stream));
        match transfers.env.timeout(transfers.receipt_timeout(), done).await.ok_or(PushError::Silent)?? {
            PushDone(Err(refused)) if matches!(refused.code, RefusalCode::Gone | RefusalCode::Corrupt) => {
                transfers.keep(*target, stream);
                Ok(None)
            }
            done => {
                meter.reach(push.size);
                accept_receipt(transfers, *target, push.copy, stream, done).map(Some)
            }
        }
    }
}

/// Receives a copy as a patch of this node's previous version. The refusal `Gone` asks for the whole version.
pub(in crate::transfer) async fn receive(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    PatchPush { push, predecessor, digest, time, .. }: PatchPush,
) -> Result<Box<dyn Stream>, WireError> {
    let storage = &transfers.storage;
    let admitted = async {
        let permit = transfers.acquire_serve_permit().await.ok_or_else(too_busy)?;
        receive::check(transfers, &push)?;
        let turn = storage.patch_turn(push.segment).await.ok_or_else(too_busy)?;
        Ok(storage
            .find_parent(&turn, predecessor.segment, predecessor.version.next())
            .await
            .map(|parent| (parent, turn, permit)))
    };
    let (parent, turn, _permit) = match admitted.await {
        Ok(Some(admitted)) => admitted,
        other => return transfers.send_reply(&mut stream, &PatchAnswer(other.map(|_| None))).await.map(|()| stream),
    };
    transfers.send_reply(&mut stream, &PatchAnswer(Ok(Some(parent.digest)))).await?;
    let (wanted, limits) = ((push.size, digest), transfers.limits.payload());
    let receiver = PatchReceiver { transfers, parent, wanted, limits, meter: Arc::default() };
    let (mut stream, received) = receiver.run(stream, turn).await?;
    crash_point!("receive.patched");
    let done = match received {
        Ok((patched, _)) => {
            let toc = receive::toc_of(transfers, &push, patched.content().table().clone(), time);
            storage.publish_patched(patched, toc).await.map_err(|error| storage.refuse_io(&error))
        }
        Err(whole @ Declined::NeedsWhole) => {
            let refused = PushDone(Err(refusal(RefusalCode::Gone, whole.to_string())));
            return transfers.send_reply(&mut stream, &refused).await.map(|()| stream);
        }
        Err(Declined::Mismatch) => Err(receive::corrupted()),
        Err(Declined::Disk(error)) => Err(storage.refuse_io(&error)),
    };
    receive::reply(transfers, &mut stream, &push, done).await?;
    Ok(stream)
}
