//! The owner's side of a push: sends a new version to one target node, which becomes a holder.
//!
//! The block table is computed while the payload is sent, and follows it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client_protocol::wire::patches::{Predecessor, RangePushAfter};
use cairn_client_protocol::wire::ranges::{Ask, Checksums, HoleList, RangePush, Shortcuts};
use cairn_client_protocol::wire::{self, Frame, Push, PushAnswer, PushDone, Refusal, RefusalCode, Sealed, WireError};
use cairn_store::crash_point;
use cairn_store::disk::is_unreadable;
use cairn_store::id::{CopyId, NodeId};
use cairn_store::segment::Receipt;
use tokio::io::AsyncWriteExt;
use tokio::sync::SemaphorePermit;

use super::Transfers;
use super::digest::PendingTable;
use super::range_sender::{RangeSender, holes_of, out_of_place};
use crate::cluster::links::LinkError;
use crate::env::{Progress, ReadAt, Stream, is_transient};
use crate::support::jobs::Meter;

/// Time that a holder may take to make a copy durable, as a multiple of the idle time-out.
const FSYNC_TIMEOUT_FACTOR: u32 = 8;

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
    /// The target was still receiving an earlier version when the save was committed.
    #[error("the node is catching up")]
    Skipped,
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

    /// Returns whether the cause may be damage to the bytes that were pushed.
    pub fn may_be_damage(&self) -> bool {
        match self {
            Self::Source => true,
            Self::Refused(refusal) => refusal.code == RefusalCode::Corrupt,
            Self::Io(error) | Self::Wire(WireError::Io(error)) => {
                error.kind() == io::ErrorKind::InvalidData || is_unreadable(error)
            }
            _ => false,
        }
    }
}

/// The push of a version to one target.
pub struct Pushing<'a> {
    /// This node's transfers.
    pub transfers: &'a Transfers,
    /// The target.
    pub target: NodeId,
    /// The copy to make.
    pub push: Push,
    /// The version that it resembles. Below level 4, that is always the previous one.
    pub predecessor: Predecessor,
    /// The bytes.
    pub source: Arc<dyn ReadAt>,
    /// Their block table.
    pub table: PendingTable,
    /// Whether another target takes its bytes from this one.
    pub is_followed: bool,
    /// The progress of this push alone.
    pub meter: Arc<Meter>,
}

impl Pushing<'_> {
    /// Sends the version and waits for the target's receipt.
    pub async fn run(&self, shortcuts: Shortcuts) -> Result<Receipt, PushError> {
        let Self { transfers, meter, .. } = self;
        let (_permit, _stop, progress) = self.start().await?;
        let mut stream = if transfers.members_know_ranges() {
            self.send_ranges(shortcuts, progress).await?
        } else {
            let (stream, limits) = (self.begin(&self.push).await?, transfers.limits.payload());
            stream.send_payload(&transfers.env, self.source.clone(), 0, limits, progress).await?
        };
        meter.reach(self.push.size);
        crash_point!("push.sent");
        self.seal(&mut stream).await?;
        // The holder now syncs the copy, which can take longer than the idle time-out.
        let done = meter.while_ticking(&transfers.env, wire::receive(&mut stream));
        let done = transfers.env.timeout(transfers.receipt_timeout(), done).await;
        accept_receipt(transfers, self.target, self.push.copy, stream, done.ok_or(PushError::Silent)??)
    }

    /// Waits for a permit. Also returns the callback for sent bytes, which fails once the guard is dropped.
    pub(super) async fn start(&self) -> Result<(SemaphorePermit<'_>, StopOnDrop, Progress), PushError> {
        let Self { transfers, meter, .. } = self;
        let permit =
            meter.while_queued(&transfers.env, transfers.pushing.acquire()).await.map_err(|_| PushError::Silent)?;
        let stopped = StopOnDrop::default();
        let (sent, counted, stop) = (meter.clone(), transfers.count_sent(), stopped.0.clone());
        let progress: Progress = Arc::new(move |bytes| {
            sent.add(bytes);
            counted(bytes)?;
            // A separate thread sends the payload. Dropping this future does not stop that thread, but this error does.
            if stop.load(Ordering::Relaxed) { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
        });
        Ok((permit, stopped, progress))
    }

    async fn begin(&self, request: &impl Frame) -> Result<Box<dyn Stream>, PushError> {
        let answered =
            self.transfers.request::<_, PushError>(self.target, request, self.transfers.limits.idle).await?;
        let (stream, PushAnswer(answer)) = answered.ok_or(PushError::Silent)?;
        answer.map_err(PushError::Refused)?;
        crash_point!("push.begin");
        Ok(stream)
    }

    /// Serves the target's requests until it has all bytes.
    async fn send_ranges(&self, shortcuts: Shortcuts, progress: Progress) -> Result<Box<dyn Stream>, PushError> {
        let Self { transfers, push, source, is_followed, meter, .. } = self;
        let holes = HoleList::of(&holes_of(&transfers.env, source).await?);
        let request = RangePush { push: push.clone(), holes, shortcuts, is_followed: *is_followed };
        let mut stream = match self.predecessor == Predecessor::of(push) {
            true => self.begin(&request).await?,
            false => self.begin(&RangePushAfter(request, self.predecessor)).await?,
        };
        let mut supply = RangeSender::new(transfers, source.clone(), push.size, progress);
        loop {
            let ask;
            (stream, ask) = supply.next(stream).await?;
            match ask {
                Ask::Checksums(from) => match self.table.checksums(from).await {
                    checksums if checksums.is_empty() => return Err(PushError::Source),
                    checksums => transfers.send_reply(&mut stream, &Checksums(checksums)).await?,
                },
                Ask::Progress(at) => {
                    meter.reach(at.min(push.size));
                    meter.tick(1);
                }
                Ask::End => return Ok(stream),
                Ask::Bytes(_) | Ask::Written(_) => return Err(out_of_place(&ask).into()),
            }
        }
    }

    /// Sends the digest and the block table.
    async fn seal(&self, stream: &mut Box<dyn Stream>) -> Result<(), PushError> {
        let Some(Ok(table)) = self.table.whole().await else { return Err(PushError::Source) };
        let time = self.transfers.cluster.view.borrow().state.time;
        let sealed = Sealed { digest: table.digest(), table: table.as_bytes().len() as u64, time };
        let sent = async {
            wire::send(stream, &sealed).await?;
            stream.write_all(table.as_bytes()).await?;
            stream.flush().await.map_err(PushError::from)
        };
        self.transfers.env.timeout(self.transfers.limits.idle, sent).await.ok_or(PushError::Silent)?
    }
}

impl Transfers {
    /// Returns the time that a holder may take to make a copy durable.
    pub(super) fn receipt_timeout(&self) -> Duration {
        self.limits.idle * FSYNC_TIMEOUT_FACTOR
    }
}

/// Checks the target's last reply, and keeps the connection.
pub(super) fn accept_receipt(
    transfers: &Transfers,
    target: NodeId,
    copy: CopyId,
    stream: Box<dyn Stream>,
    PushDone(done): PushDone,
) -> Result<Receipt, PushError> {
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
pub(super) struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
