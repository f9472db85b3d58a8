//! The push of a small patch. The owner passes the client's patch file on, in one message.

use std::io::ErrorKind;
use std::sync::Arc;

use cairn_client_protocol::wire::patches::{PatchPush, SmallPatchPush};
use cairn_client_protocol::wire::{PushDone, Refusal, RefusalCode, WireError};
use cairn_store::crash_point;
use cairn_store::disk::read_patch_file;
use cairn_store::segment::Receipt;

use crate::env::Stream;
use crate::storage::patches::SmallPatch;
use crate::storage::refusal;
use crate::transfer::push::{PushError, Pushing, accept_receipt};
use crate::transfer::small::{Small, receive_bytes, send_message};
use crate::transfer::{Transfers, receive, too_busy};

impl Pushing<'_> {
    /// Sends a small patch, and waits for the target's receipt. `None` if the target cannot patch the parent.
    pub(super) async fn run_small_patch(
        &self,
        offer: PatchPush,
        small: &SmallPatch,
    ) -> Result<Option<Receipt>, PushError> {
        let Self { transfers, target, push, meter, .. } = self;
        let header = SmallPatchPush { offer, parent: small.parent, length: small.file.len() as u64 };
        let (stream, done) = send_message(transfers, *target, &header, &small.file, meter).await?;
        crash_point!("push.patch-sent");
        if matches!(&done.0, Err(refused) if matches!(refused.code, RefusalCode::Gone | RefusalCode::Corrupt)) {
            transfers.keep(*target, stream);
            return Ok(None);
        }
        let receipt = accept_receipt(transfers, *target, push.copy, stream, done)?;
        transfers.metrics.sent.inc_by(small.patch.data_bytes());
        meter.add(small.patch.data_bytes());
        meter.reach(push.size);
        Ok(Some(receipt))
    }
}

/// Receives a small patch.
pub(in crate::transfer) async fn receive(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    header: SmallPatchPush,
) -> Result<Box<dyn Stream>, WireError> {
    let (bytes, permit) = receive_bytes(transfers, &mut stream, header.length).await?;
    let stored = match permit {
        Some(_) => store(transfers, &header, Small::of(bytes.into())).await,
        None => Err(too_busy()),
    };
    match stored.transpose() {
        Some(done) => receive::reply(transfers, &mut stream, &header.offer.push, done).await?,
        None => {
            let declined = refusal(RefusalCode::Gone, "this node cannot patch that parent");
            transfers.send_reply(&mut stream, &PushDone(Err(declined))).await?;
        }
    }
    Ok(stream)
}

/// Applies the patch, and publishes the result if it has the expected digest (R21). `None` without an intact parent.
async fn store(transfers: &Transfers, header: &SmallPatchPush, file: Small) -> Result<Option<Receipt>, Refusal> {
    let Transfers { storage, metrics, .. } = transfers;
    let PatchPush { push, predecessor, digest, time, .. } = &header.offer;
    receive::check(transfers, push)?;
    let corrupted = || {
        metrics.checksum_failures.inc();
        receive::corrupted()
    };
    let (patch, _) =
        read_patch_file(&file).ok().filter(|(patch, _)| patch.size() == push.size).ok_or_else(corrupted)?;
    let data = patch.data_bytes();
    let small = Arc::new(SmallPatch { parent: header.parent, patch, file: file.bytes });
    let turn = storage.patch_turn(push.segment).await.ok_or_else(too_busy)?;
    let patched = match storage.apply_small(turn, *predecessor, small).await {
        Ok(Some((_, patched))) => patched,
        Err(error) if error.kind() != ErrorKind::InvalidData => return Err(storage.refuse_io(&error)),
        Ok(None) | Err(_) => return Ok(None),
    };
    crash_point!("receive.patched");
    let toc = receive::toc_of(transfers, push, patched.content().table().clone(), *time);
    if toc.digest != *digest {
        return Err(corrupted());
    }
    metrics.received.inc_by(data);
    metrics.reused.inc_by(push.size - data);
    storage.publish_patched(patched, toc).await.map(Some).map_err(|error| storage.refuse_io(&error))
}
