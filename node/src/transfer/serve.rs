//! The holder's side of a pull: sends a copy to a loader, which verifies it block by block.

use std::io;
use std::sync::Arc;

use cairn_client_protocol::wire::patches::PatchPull;
use cairn_client_protocol::wire::ranges::{Ask, HoleList, RangePull, SmallPull};
use cairn_client_protocol::wire::{self, Offer, Pull, PullAnswer, Refusal, RefusalCode, WireError};
use cairn_store::access::{Names, Right};
use cairn_store::crash_point;
use cairn_store::digest::{BLOCK_BYTES, Digest, block_count};
use cairn_store::disk::{OpenCopy, is_unreadable};
use tokio::io::AsyncWriteExt;

use super::patch::{History, PatchSource};
use super::range_sender::{RangeSender, holes_of, out_of_place};
use super::{QUARANTINED, Transfers, small, too_busy};
use crate::access::admit::Speaker;
use crate::access::gate::caller::Caller;
use crate::env::{ReadAt, Stream, is_transient};
use crate::storage::refusal;
use crate::support::repeats::routine;

/// The form of the payload that a loader has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// All bytes from a block on.
    Whole,
    /// The list of holes, and then the ranges that the loader requests.
    Ranges,
    /// The list of holes and all bytes, in one message.
    Small,
    /// The changes since the version with this digest.
    Patch(Digest),
}

/// Sends a copy from one block to its end.
pub async fn serve_whole(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    pull: Pull,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    serve(transfers, stream, pull, Form::Whole, caller).await
}

/// Sends the ranges of a copy that the loader requests.
pub async fn serve_ranges(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    RangePull { request, copy }: RangePull,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    serve(transfers, stream, Pull { request, copy, from_block: 0 }, Form::Ranges, caller).await
}

/// Sends a small copy.
pub async fn serve_small(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    SmallPull(RangePull { request, copy }): SmallPull,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    serve(transfers, stream, Pull { request, copy, from_block: 0 }, Form::Small, caller).await
}

/// Sends the changes in a copy since the loader's version.
pub async fn serve_patch(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    PatchPull { request, copy, since }: PatchPull,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    serve(transfers, stream, Pull { request, copy, from_block: 0 }, Form::Patch(since), caller).await
}

/// Serves one pull.
///
/// A copy that appears damaged is verified in the background. An absent copy triggers that check only if a member
/// requested it, because a client can invent ids.
async fn serve(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    pull: Pull,
    form: Form,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    // The name is known only once the copy is open. A key that may load no name at all needs no permit for that.
    if let Err(denial) = caller.may(Right::Load, Names::Some("")) {
        caller.audit("read copy", "", Some(pull.request), Some(&denial));
        return transfers.send_reply(&mut stream, &PullAnswer(Err(may_not_load()))).await.map(|()| stream);
    }
    let Some(_permit) = transfers.acquire_serve_permit_for(caller).await else {
        return transfers.send_reply(&mut stream, &PullAnswer(Err(too_busy()))).await.map(|()| stream);
    };
    let OpenCopy { toc, content: source, patched } = match open(transfers, &pull, caller).await? {
        Ok(opened) => opened,
        Err(refused) => return transfers.send_reply(&mut stream, &PullAnswer(Err(refused))).await.map(|()| stream),
    };
    crash_point!("serve.begin");
    let (size, table) = (toc.table.size(), toc.table.as_bytes());
    let offer = Offer { size, digest: toc.digest, table: table.len() as u64 };
    let mut head = Vec::new();
    wire::send(&mut head, &PullAnswer(Ok(offer))).await?;
    if !matches!(form, Form::Patch(_)) {
        head.extend_from_slice(table);
    }
    if matches!(form, Form::Ranges | Form::Small) {
        wire::send(&mut head, &HoleList::of(&holes_of(&transfers.env, &source).await?)).await?;
    }
    let sent = async {
        if form == Form::Small {
            let (source, mut bytes) = (source.clone(), vec![0; small::length_of(size)?]);
            head.extend(transfers.env.blocking(move || source.read_exact_at(&mut bytes, 0).map(|()| bytes)).await??);
        }
        let offered = async { stream.write_all(&head).await.and(stream.flush().await) };
        let limit = transfers.time_limit_for(head.len() as u64);
        transfers.env.timeout(limit, offered).await.ok_or(io::Error::from(io::ErrorKind::TimedOut))??;
        match form {
            Form::Whole => send_whole(transfers, stream, source, pull.from_block).await,
            Form::Ranges => send_ranges(transfers, stream, source).await,
            Form::Small => {
                transfers.metrics.sent.inc_by(size);
                Ok((stream, size))
            }
            Form::Patch(since) => {
                let table = Arc::new(toc.table.clone());
                let history = patched.map_or(History::Unknown, |(_, content)| History::Stack(Arc::new(content)));
                PatchSource::new(source, table, history).send(transfers, stream, since, transfers.count_sent()).await
            }
        }
    };
    let sent = sent.await;
    crash_point!("serve.sent");
    let (name, Pull { request, copy, .. }) = (toc.name, pull);
    match &sent {
        Ok((_, bytes)) => routine!(transfers.cluster, name, "sent a copy to a loader", %name, %request, %copy, bytes),
        Err(error) => tracing::info!(%name, %request, %copy, %error, "failed to send a copy to a loader"),
    }
    if matches!(&sent, Err(WireError::Io(error)) if is_unreadable(error)) {
        transfers.storage.suspect(copy);
    }
    Ok(sent?.0)
}

/// The connection, and the number of bytes that were sent.
type Sent = Result<(Box<dyn Stream>, u64), WireError>;

async fn send_whole(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    source: Arc<dyn ReadAt>,
    from_block: u64,
) -> Sent {
    let (size, limits) = (source.size(), transfers.limits.payload());
    let offset = from_block.saturating_mul(BLOCK_BYTES as u64).min(size);
    Ok((stream.send_payload(&transfers.env, source, offset, limits, transfers.count_sent()).await?, size - offset))
}

async fn send_ranges(transfers: &Transfers, mut stream: Box<dyn Stream>, source: Arc<dyn ReadAt>) -> Sent {
    let size = source.size();
    let mut supply = RangeSender::new(transfers, source, size, transfers.count_sent());
    loop {
        let ask;
        (stream, ask) = supply.next(stream).await?;
        match ask {
            Ask::Progress(_) => {}
            Ask::End => return Ok((stream, supply.sent)),
            Ask::Bytes(_) | Ask::Checksums(_) | Ask::Written(_) => return Err(out_of_place(&ask)),
        }
    }
}

/// Opens a copy or an image's tar stream, and holds it open, so that it is sent completely even if it is unlinked meanwhile (R13).
async fn open(transfers: &Transfers, pull: &Pull, caller: &Caller) -> io::Result<Result<OpenCopy, Refusal>> {
    let (disk, copy) = (transfers.env.disk.clone(), pull.copy);
    let tar = transfers.storage.open_tar(copy).await;
    let opened = transfers.env.blocking(move || {
        let opened = tar.map_or_else(|| disk.open_copy(copy), Ok);
        let gone = opened.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        // Distinguish a quarantined copy from one that never existed.
        let quarantined = gone && disk.quarantined().is_ok_and(|quarantined| quarantined.contains(&copy));
        opened.map_err(|e| (e, quarantined))
    });
    let opened = match opened.await? {
        Ok(opened) => opened,
        Err((_, true)) => return Ok(Err(refusal(RefusalCode::Corrupt, QUARANTINED))),
        Err((e, false)) => {
            if e.kind() != io::ErrorKind::NotFound || matches!(caller.speaker, Speaker::Node(_)) {
                transfers.storage.suspect(copy);
            }
            return Ok(Err(match e.kind() {
                io::ErrorKind::NotFound => refusal(RefusalCode::Gone, "this node has no such copy"),
                io::ErrorKind::InvalidData => refusal(RefusalCode::Corrupt, format!("the copy cannot be read: {e}")),
                _ if is_transient(&e) => refusal(RefusalCode::Busy, format!("the copy cannot be read now: {e}")),
                _ => refusal(RefusalCode::Other, format!("the copy cannot be read: {e}")),
            }));
        }
    };
    let OpenCopy { toc, content, .. } = &opened;
    if let Err(denial) = caller.may(Right::Load, Names::One(&toc.name)) {
        caller.audit("read copy", toc.name.as_str(), Some(pull.request), Some(&denial));
        return Ok(Err(may_not_load()));
    }
    let size = toc.table.size();
    if content.size() != size {
        transfers.storage.suspect(copy);
        return Ok(Err(refusal(RefusalCode::Corrupt, "the copy has the wrong size")));
    }
    // A bad offset is no fault of the copy, and must not let a peer trigger a full verification.
    if pull.from_block > block_count(size) {
        return Ok(Err(refusal(RefusalCode::Other, "the requested block is beyond the end of the copy")));
    }
    Ok(Ok(opened))
}

/// Returns the refusal for a key without the right. It omits the name, which the caller may not see.
fn may_not_load() -> Refusal {
    refusal(RefusalCode::Stranger, "this key lacks the right \"load\" on the name of this copy")
}
