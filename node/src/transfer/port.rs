//! The data port. Each connection carries one request at a time.

use std::io::ErrorKind;
use std::sync::Arc;

use cairn_client_protocol::wire::commit_log::KeepLog;
use cairn_client_protocol::wire::patches::{PatchPull, PatchPush, RangePushAfter, SmallPatchPush};
use cairn_client_protocol::wire::ranges::{
    Follow, PROBE, RangePull, RangePush, RangesSupported, SmallPull, SmallPush,
};
use cairn_client_protocol::wire::{
    self, AskBackup, AskWholeBackup, Frame, Kind, Pull, Push, Refusal, RefusalCode, WireError,
};
use cairn_store::level::Level;

use super::{Transfers, backup, patch, receive, relay, serve, small};
use crate::access::admit::Speaker;
use crate::access::gate::caller::Caller;
use crate::cluster::snapshot;
use crate::commit_log::keeper;
use crate::env::Stream;
use crate::storage::refusal;

/// Maximum size of a client's request, in bytes. It consists of ids and a digest.
const CLIENT_REQUEST_BYTES_MAX: usize = 4 << 10;

/// Serves a connection after its handshake, until the peer closes it.
pub async fn serve_connection(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    caller: &Arc<Caller>,
) -> Result<(), WireError> {
    let is_member = matches!(caller.speaker, Speaker::Node(_));
    let bytes_max = if is_member { wire::BODY_BYTES_MAX } else { CLIENT_REQUEST_BYTES_MAX };
    loop {
        let frame = transfers.env.timeout(transfers.limits.idle, wire::receive_at_most(&mut stream, bytes_max)).await;
        let Some(frame) = frame else { return Ok(()) };
        let (kind, body) = match frame {
            // The peer has no more requests.
            Err(WireError::Io(e)) if e.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            other => other?,
        };
        if !caller.is_admitted() {
            return Ok(());
        }
        caller.note_request();
        if kind == KeepLog::NUMBER && is_member {
            Box::pin(keeper::serve(&transfers.logs, stream, wire::decode(&body)?, caller)).await;
            return Ok(());
        }
        stream = serve_request(transfers, stream, kind, &body, caller).await?;
    }
}

async fn serve_request(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    kind: u16,
    body: &[u8],
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    // Only members may write, or read an unfinished copy.
    let is_member = matches!(caller.speaker, Speaker::Node(_));
    match kind {
        Pull::NUMBER => match wire::decode(body)? {
            PROBE => transfers.send_reply(&mut stream, &RangesSupported).await.map(|()| stream),
            pull => serve::serve_whole(transfers, stream, pull, caller).await,
        },
        RangePull::NUMBER => serve::serve_ranges(transfers, stream, wire::decode(body)?, caller).await,
        PatchPull::NUMBER => serve::serve_patch(transfers, stream, wire::decode(body)?, caller).await,
        SmallPull::NUMBER if is_member => serve::serve_small(transfers, stream, wire::decode(body)?, caller).await,
        AskBackup::NUMBER => backup::serve(transfers, stream, wire::decode(body)?, Level::FIRST, caller).await,
        AskWholeBackup::NUMBER => {
            let AskWholeBackup(ask) = wire::decode(body)?;
            backup::serve(transfers, stream, ask, Level::SECOND, caller).await
        }
        Push::NUMBER if is_member => receive::receive_whole(transfers, stream, wire::decode(body)?).await,
        RangePush::NUMBER if is_member => receive::receive_ranges(transfers, stream, wire::decode(body)?, None).await,
        RangePushAfter::NUMBER if is_member => {
            let RangePushAfter(push, predecessor) = wire::decode(body)?;
            receive::receive_ranges(transfers, stream, push, Some(predecessor)).await
        }
        SmallPush::NUMBER if is_member => small::receive(transfers, stream, wire::decode(body)?).await,
        PatchPush::NUMBER if is_member => patch::push::receive(transfers, stream, wire::decode(body)?).await,
        SmallPatchPush::NUMBER if is_member => patch::small::receive(transfers, stream, wire::decode(body)?).await,
        Follow::NUMBER if is_member => relay::serve(transfers, stream, wire::decode(body)?).await,
        _ if kind == Kind::Snapshot as u16 && is_member => {
            snapshot::receive(&transfers.cluster, stream, body, || caller.is_admitted()).await
        }
        _ => {
            let refused = WireError::Kind { found: kind, wanted: Pull::NUMBER };
            caller.audit("transfer", "", None, Some(&refused));
            Err(refused)
        }
    }
}

/// Returns the refusal for a connection that exceeds the connection limit.
pub fn too_many() -> Refusal {
    refusal(RefusalCode::Busy, "this node has reached its limit of concurrent connections")
}
