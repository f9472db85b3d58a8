//! The holder's side of a pull: sends a copy to a loader, which verifies it block by block.

use std::io;
use std::sync::Arc;

use cairn_client::wire::sparse::HoleList;
use cairn_client::wire::{self, Offer, Pull, PullAnswer, Refusal, RefusalCode, WireError};
use cairn_store::access::{Names, Right};
use cairn_store::crash_point;
use cairn_store::digest::{BLOCK_BYTES, block_count};
use cairn_store::disk::{Holes, Toc, is_unreadable};
use tokio::io::AsyncWriteExt;

use super::sparse::{Outgoing, holes_of};
use super::{QUARANTINED, Transfers};
use crate::admit::Speaker;
use crate::env::{Progress, ReadAt, Stream, is_transient};
use crate::gate::caller::Caller;
use crate::storage::refusal;

/// The block table and the open file of a local copy.
type Opened = (Toc, Arc<dyn ReadAt>);

/// The form of the payload that a loader has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// All bytes.
    Plain,
    /// The list of holes, and the bytes outside them.
    Sparse,
}

/// Serves one pull.
///
/// A copy that appears damaged is verified in the background. An absent copy triggers that check only if a member
/// requested it, because a client can invent ids.
pub async fn serve(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    pull: Pull,
    form: Form,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    let Some(_permit) = transfers.acquire_serve_permit_for(caller).await else {
        let busy = refusal(RefusalCode::Busy, "this node has reached its limit of concurrent transfers");
        transfers.send_reply(&mut stream, &PullAnswer(Err(busy))).await?;
        return Ok(stream);
    };
    let (toc, source) = match open(transfers, &pull, caller).await? {
        Ok(opened) => opened,
        Err(refused) => {
            transfers.send_reply(&mut stream, &PullAnswer(Err(refused))).await?;
            return Ok(stream);
        }
    };
    crash_point!("serve.begin");
    let size = toc.table.size();
    let table = toc.table.as_bytes();
    let offer = Offer { size, digest: toc.digest, table: table.len() as u64 };
    let holes = match form {
        Form::Plain => Holes::default(),
        Form::Sparse => holes_of(&transfers.env, &source).await?,
    };
    let sent = async {
        wire::send(&mut stream, &PullAnswer(Ok(offer))).await?;
        stream.write_all(table).await?;
        if form == Form::Sparse {
            wire::send(&mut stream, &HoleList::of(&holes)).await?;
        }
        Ok(stream.flush().await?)
    };
    let late = || Err(WireError::Io(io::ErrorKind::TimedOut.into()));
    transfers.env.timeout(transfers.limits.idle, sent).await.unwrap_or_else(late)?;
    let offset = pull.from_block.saturating_mul(BLOCK_BYTES as u64).min(size);
    let limits = transfers.limits.payload();
    let counted = transfers.metrics.sent.clone();
    let progress: Progress = Arc::new(move |bytes| {
        counted.inc_by(bytes);
        Ok(())
    });
    let bytes = holes.data_bytes(offset..size);
    let sent = Outgoing { source, holes, offset }.send(&transfers.env, stream, limits, progress, drop).await;
    crash_point!("serve.sent");
    let Pull { request, copy, .. } = pull;
    match &sent {
        Ok(_) => tracing::info!(name = %toc.name, %request, %copy, bytes, "sent a copy to a loader"),
        Err(error) => {
            tracing::info!(name = %toc.name, %request, %copy, %error, "failed to send a copy to a loader")
        }
    }
    if sent.as_ref().err().is_some_and(is_unreadable) {
        transfers.storage.suspect(pull.copy);
    }
    Ok(sent?)
}

/// Opens a copy and holds it open, so that it is sent completely even if it is unlinked meanwhile (R13).
async fn open(transfers: &Transfers, pull: &Pull, caller: &Caller) -> io::Result<Result<Opened, Refusal>> {
    let (disk, copy) = (transfers.env.disk.clone(), pull.copy);
    let opened = transfers.env.blocking(move || {
        let opened = disk.read_toc(copy).and_then(|toc| Ok((toc, disk.open_copy(copy)?)));
        let gone = opened.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        // Distinguish a quarantined copy from one that never existed.
        let quarantined = gone && disk.quarantined().is_ok_and(|quarantined| quarantined.contains(&copy));
        opened.map_err(|e| (e, quarantined))
    });
    let (toc, source) = match opened.await? {
        Ok((toc, source)) => (toc, Arc::<dyn ReadAt>::from(source)),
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
    if let Err(denial) = caller.may(Right::Load, Names::One(&toc.name)) {
        caller.audit("read copy", toc.name.as_str(), Some(pull.request), Some(&denial));
        // The denial contains the name, which this caller may not see.
        return Ok(Err(refusal(RefusalCode::Stranger, "this key lacks the right \"load\" on the name of this copy")));
    }
    let size = toc.table.size();
    if source.size() != size {
        transfers.storage.suspect(copy);
        return Ok(Err(refusal(RefusalCode::Corrupt, "the copy has the wrong size")));
    }
    // A bad offset is no fault of the copy, and must not let a peer trigger a full verification.
    if pull.from_block > block_count(size) {
        return Ok(Err(refusal(RefusalCode::Other, "the requested block is beyond the end of the copy")));
    }
    Ok(Ok((toc, source)))
}
