//! The data port. Each connection carries one request at a time.

use std::io::ErrorKind;
use std::sync::Arc;

use cairn_client::wire::{self, Body, Kind, Refusal, RefusalCode, WireError};

use super::{backup, receive, refusal, serve, snapshot};
use crate::admit::Speaker;
use crate::core::Core;
use crate::env::Stream;
use tokio::sync::OwnedSemaphorePermit;

/// Serves a connection after its handshake, until the peer closes it.
pub async fn serve_connection(
    core: Arc<Core>,
    mut stream: Box<dyn Stream>,
    speaker: Speaker,
) -> Result<(), WireError> {
    loop {
        let frame = core.env.timeout(core.limits.idle, wire::receive_bytes(&mut stream)).await;
        let Some(frame) = frame else { return Ok(()) };
        let (kind, body) = match frame {
            // The peer has no more requests.
            Err(WireError::Io(e)) if e.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            other => other?,
        };
        stream = if kind == Kind::Pull as u16 {
            serve::serve(&core, stream, wire::decode(&body)?, speaker).await?
        } else if kind == Kind::AskBackup as u16 {
            backup::serve(&core, stream, wire::decode(&body)?).await?
        } else if kind == Kind::Push as u16 && member(speaker) {
            receive::receive(&core, stream, wire::decode(&body)?).await?
        } else if kind == Kind::Snapshot as u16 && member(speaker) {
            snapshot::receive(&core, stream, &body).await?
        } else {
            return Err(WireError::Kind { found: kind, wanted: Kind::Pull as u16 });
        };
    }
}

impl Core {
    /// Sends a reply within the idle time-out, so that a peer that does not read cannot hold a permit for ever.
    pub async fn send_reply<B: Body>(&self, stream: &mut Box<dyn Stream>, answer: &B) -> Result<(), WireError> {
        let late = || Err(WireError::Io(ErrorKind::TimedOut.into()));
        self.env.timeout(self.limits.idle, wire::send(stream, answer)).await.unwrap_or_else(late)
    }

    /// Acquires a permit to serve a transfer. Gives up after half the idle time-out, before the peer does.
    pub async fn acquire_serve_permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.serving.clone().acquire_owned();
        self.env.timeout(self.limits.idle / 2, permit).await?.ok()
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
