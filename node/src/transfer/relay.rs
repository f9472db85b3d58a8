//! A link in a chain: one holder reads the copy that another is still receiving.
//!
//! The follower reads the file, so it can lag by any amount without slowing the holder before it. If that holder
//! stalls or fails, the follower continues with the owner.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::wire::ranges::{Ask, Follow, Written};
use cairn_client_protocol::wire::{PushAnswer, Refusal, RefusalCode, WireError};
use cairn_store::crash_point;
use cairn_store::id::{CopyId, NodeId};
use tokio::sync::watch;

use super::push::PushError;
use super::range_sender::{RangeSender, out_of_place};
use super::{Transfers, too_busy};
use crate::env::{ReadAt, Stream};
use crate::storage::refusal;

/// Time for which a follower waits for a copy to appear, or to grow by one block.
const STALL_MAX: Duration = Duration::from_secs(2);

/// A copy that may still be growing.
#[derive(Clone)]
pub(super) struct Growing {
    pub(super) file: Arc<dyn ReadAt>,
    /// The final size, in bytes.
    pub(super) size: u64,
    /// Number of bytes that can be read.
    pub(super) written: watch::Receiver<u64>,
}

/// The unfinished copies on this node that have a follower.
#[derive(Default)]
pub(super) struct Relays(watch::Sender<BTreeMap<CopyId, Growing>>);

/// Withdraws a copy from the [`Relays`] when it is dropped.
pub(super) struct Offered<'a>(&'a Relays, CopyId);

impl Relays {
    pub(super) fn offer(&self, copy: CopyId, growing: Growing) -> Offered<'_> {
        self.0.send_modify(|all| drop(all.insert(copy, growing)));
        Offered(self, copy)
    }
}

impl Drop for Offered<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|all| drop(all.remove(&self.1)));
    }
}

/// Serves one follower.
pub(super) async fn serve(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    Follow(copy): Follow,
) -> Result<Box<dyn Stream>, WireError> {
    let permit = transfers.serving.try_acquire().map_err(|_| too_busy());
    let (Growing { file, size, mut written }, _permit) = match async { Ok((permit?, find(transfers, copy).await?)) }
        .await
    {
        Ok((permit, growing)) => (growing, permit),
        Err(refused) => return transfers.send_reply(&mut stream, &PushAnswer(Err(refused))).await.map(|()| stream),
    };
    transfers.send_reply(&mut stream, &PushAnswer(Ok(()))).await?;
    crash_point!("relay.begin");
    let mut supply = RangeSender::new(transfers, file, size, transfers.count_sent());
    loop {
        let ask;
        (stream, ask) = supply.next(stream).await?;
        match ask {
            Ask::Written(had) => {
                let grown =
                    async { written.wait_for(|written| *written > had).await.map_or(had, |written| *written) };
                let reply = Written(transfers.env.timeout(STALL_MAX, grown).await.unwrap_or(had));
                transfers.send_reply(&mut stream, &reply).await?;
            }
            Ask::Progress(_) => {}
            Ask::End => return Ok(stream),
            Ask::Bytes(_) | Ask::Checksums(_) => return Err(out_of_place(&ask)),
        }
    }
}

/// Returns a copy whose push may have ended, or may not have begun yet.
async fn find(transfers: &Transfers, copy: CopyId) -> Result<Growing, Refusal> {
    let mut relays = transfers.relays.0.subscribe();
    let offered = relays.borrow().get(&copy).cloned();
    if let Some(growing) = offered {
        return Ok(growing);
    }
    if let Ok(published) = transfers.env.on_disk(move |disk| disk.open_copy(copy)).await {
        let size = published.toc.table.size();
        return Ok(Growing { file: published.content, size, written: watch::channel(size).1 });
    }
    let offered = async { relays.wait_for(|all| all.contains_key(&copy)).await.ok()?.get(&copy).cloned() };
    let offered = transfers.env.timeout(STALL_MAX, offered).await.flatten();
    offered.ok_or_else(|| refusal(RefusalCode::Gone, "this node is not receiving that copy"))
}

/// Starts to follow a copy on another node, and returns the connection.
pub(super) async fn follow(transfers: &Transfers, node: NodeId, copy: CopyId) -> Result<Box<dyn Stream>, PushError> {
    let answered = transfers.request::<_, PushError>(node, &Follow(copy), 2 * STALL_MAX).await?;
    let (stream, PushAnswer(answer)) = answered.ok_or(PushError::Silent)?;
    answer.map(|()| stream).map_err(PushError::Refused)
}

/// Waits until the followed copy has more than `had` bytes, and returns their number.
pub(super) async fn written(transfers: &Transfers, stream: &mut Box<dyn Stream>, had: u64) -> Result<u64, WireError> {
    transfers.send_reply(stream, &Ask::Written(had)).await?;
    match transfers.receive_frame(stream, 2 * STALL_MAX).await? {
        Written(written) if written > had => Ok(written),
        Written(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "its own transfer has stalled").into()),
    }
}
