//! The data port. Each connection carries one request at a time.

use std::io::ErrorKind;

use cairn_client::wire::sparse::{PROBE, SparsePull, SparsePush, SparseSupported};
use cairn_client::wire::{self, AskWholeBackup, Frame, Kind, Pull, Refusal, RefusalCode, WireError};
use cairn_store::disk::Allocation;
use cairn_store::level::Level;

use super::serve::Form;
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
            let pull: Pull = wire::decode(&body)?;
            if pull == PROBE {
                transfers.send_reply(&mut stream, &SparseSupported).await?;
                continue;
            }
            serve::serve(transfers, stream, pull, Form::Plain, caller).await?
        } else if kind == SparsePull::NUMBER {
            let SparsePull(pull) = wire::decode(&body)?;
            serve::serve(transfers, stream, pull, Form::Sparse, caller).await?
        } else if kind == Kind::AskBackup as u16 {
            backup::serve(transfers, stream, wire::decode(&body)?, Level::FIRST, caller).await?
        } else if kind == AskWholeBackup::NUMBER {
            let AskWholeBackup(ask) = wire::decode(&body)?;
            backup::serve(transfers, stream, ask, Level::NEWEST, caller).await?
        } else if kind == Kind::Push as u16 && member(caller.speaker) {
            // From the level of sparse pushes on, a plain push shows that the file has no holes.
            let allocation = if transfers.members_know_holes() { Allocation::full() } else { Allocation::Guessed };
            receive::receive(transfers, stream, wire::decode(&body)?, allocation).await?
        } else if kind == SparsePush::NUMBER && member(caller.speaker) {
            let SparsePush(push, holes) = wire::decode(&body)?;
            let allocation = Allocation::Known(holes.checked(push.size)?);
            receive::receive(transfers, stream, push, allocation).await?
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
