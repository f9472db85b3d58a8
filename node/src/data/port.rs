//! The data port. Each connection carries one request at a time.

use std::io::ErrorKind;

use cairn_client::wire::{self, Kind, Refusal, RefusalCode, WireError};

use super::{Transfers, backup, receive, serve};
use crate::admit::Speaker;
use crate::cluster::snapshot;
use crate::env::Stream;
use crate::gate::caller::Caller;
use crate::storage::refusal;

/// Serves a connection after its handshake, until the peer closes it.
pub async fn serve_connection(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    caller: &Caller,
) -> Result<(), WireError> {
    loop {
        let frame = transfers.env.timeout(transfers.limits.idle, wire::receive_bytes(&mut stream)).await;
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
        stream = if kind == Kind::Pull as u16 {
            serve::serve(transfers, stream, wire::decode(&body)?, caller).await?
        } else if kind == Kind::AskBackup as u16 {
            backup::serve(transfers, stream, wire::decode(&body)?, caller).await?
        } else if kind == Kind::Push as u16 && member(caller.speaker) {
            receive::receive(transfers, stream, wire::decode(&body)?).await?
        } else if kind == Kind::Snapshot as u16 && member(caller.speaker) {
            snapshot::receive(&transfers.cluster, stream, &body).await?
        } else {
            return Err(WireError::Kind { found: kind, wanted: Kind::Pull as u16 });
        };
    }
}

/// Whether the peer is a member. Only members may write; clients may only read.
fn member(speaker: Speaker) -> bool {
    matches!(speaker, Speaker::Node(_))
}

/// Returns the refusal for a connection that exceeds the connection limit.
pub fn too_many() -> Refusal {
    refusal(RefusalCode::Busy, "this node has reached its limit of concurrent connections")
}
