//! The owner's side of a push: sends a new version to one target node, which becomes a holder.
//!
//! The block table is computed while the payload is sent, and follows it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client::wire::sparse::{HoleList, SparsePush};
use cairn_client::wire::{self, Push, PushAnswer, PushDone, Refusal, RefusalCode, Sealed, WireError};
use cairn_store::crash_point;
use cairn_store::digest::BlockTable;
use cairn_store::disk::Holes;
use cairn_store::id::NodeId;
use cairn_store::segment::Receipt;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use super::Transfers;
use super::sparse::{Outgoing, holes_of};
use crate::cluster::links::LinkError;
use crate::env::{Progress, ReadAt, is_transient};
use crate::jobs::Meter;

/// Reason why a target did not become a holder. Except for `Source`, another target may succeed.
#[derive(Debug, thiserror::Error)]
pub enum PushError {
    /// The connection to the target failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The connection broke, or the target sent an invalid message.
    #[error("the transfer failed: {0}")]
    Wire(#[from] WireError),
    /// The connection broke while data was being sent.
    #[error("the transfer failed: {0}")]
    Io(#[from] io::Error),
    /// The target refused the copy.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// The target did not reply in time.
    #[error("the target did not reply in time")]
    Silent,
    /// The leader receives no heartbeats from the target.
    #[error("the target is down")]
    Down,
    /// The source could not be read, or changed while it was read. No other target can succeed.
    #[error("the source could not be read or has changed")]
    Source,
}

impl PushError {
    /// Returns whether the target or this node lacks resources for now, so that the same target may succeed later.
    pub fn is_busy(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.code == RefusalCode::Busy,
            Self::Link(LinkError::Io(_, error)) | Self::Io(error) => is_transient(error),
            _ => false,
        }
    }
}

/// The block table of a source: `None` while it is being computed, then the table or the error.
pub type TableWatch = watch::Receiver<Option<Result<Arc<BlockTable>, String>>>;

/// Sends `source` to `target` and waits for its receipt.
pub async fn push(
    transfers: &Transfers,
    target: NodeId,
    push: Push,
    source: Arc<dyn ReadAt>,
    mut table: TableWatch,
    meter: Arc<Meter>,
) -> Result<Receipt, PushError> {
    let limits = transfers.limits.payload();
    let copy = push.copy;

    let _permit =
        meter.while_queued(&transfers.env, transfers.pushing.acquire()).await.map_err(|_| PushError::Silent)?;
    let holes =
        if transfers.members_know_holes() { holes_of(&transfers.env, &source).await? } else { Holes::default() };
    let answered = if holes.is_empty() {
        transfers.request::<_, PushError>(target, &push, limits.idle).await?
    } else {
        transfers.request::<_, PushError>(target, &SparsePush(push, HoleList::of(&holes)), limits.idle).await?
    };
    let (mut stream, PushAnswer(answer)) = answered.ok_or(PushError::Silent)?;
    answer.map_err(PushError::Refused)?;
    crash_point!("push.begin");
    let stopped = StopOnDrop::default();
    let (sent, counted, stop) = (meter.clone(), transfers.metrics.sent.clone(), stopped.0.clone());
    let progress: Progress = Arc::new(move |bytes| {
        sent.add(bytes);
        counted.inc_by(bytes);
        // A separate thread sends the payload. Dropping this future does not stop that thread, but this error does.
        if stop.load(Ordering::Relaxed) { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    });
    let payload = Outgoing { source, holes, offset: 0 };
    stream = payload.send(&transfers.env, stream, limits, progress, |skipped| meter.add(skipped)).await?;

    crash_point!("push.sent");
    let table = match table.wait_for(Option::is_some).await {
        Ok(ready) => match ready.as_ref() {
            Some(Ok(table)) => table.clone(),
            _ => return Err(PushError::Source),
        },
        Err(_) => return Err(PushError::Source),
    };
    let time = transfers.cluster.view.borrow().state.time;
    let sealed = Sealed { digest: table.digest(), table: table.as_bytes().len() as u64, time };
    let sent = async {
        wire::send(&mut stream, &sealed).await?;
        stream.write_all(table.as_bytes()).await?;
        stream.flush().await.map_err(PushError::from)
    };
    transfers.env.timeout(transfers.limits.idle, sent).await.ok_or(PushError::Silent)??;
    // The holder now syncs the copy, which can take longer than the idle time-out.
    let timeout = transfers.limits.idle * FSYNC_TIMEOUT_FACTOR;
    let done = transfers.env.timeout(timeout, meter.while_ticking(&transfers.env, wire::receive(&mut stream))).await;
    let PushDone(done) = done.ok_or(PushError::Silent)??;
    let receipt = done.map_err(PushError::Refused)?;
    crash_point!("push.receipt");
    if receipt.copy != copy || receipt.node != target {
        return Err(PushError::Wire(WireError::Body("the receipt is for another copy".into())));
    }
    transfers.keep(target, stream);
    Ok(receipt)
}

/// Sets a flag when dropped, to cancel work on a blocking thread.
#[derive(Default)]
pub(super) struct StopOnDrop(pub(super) Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Time that a holder may take to make a copy durable, as a multiple of the idle time-out.
const FSYNC_TIMEOUT_FACTOR: u32 = 8;
