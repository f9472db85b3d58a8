//! The first exchange of a push or a pull, on a kept connection or a new one.

use std::time::Duration;

use cairn_client_protocol::wire::{self, Frame, WireError};
use cairn_store::id::NodeId;
use tokio::io::AsyncWriteExt;

use super::Transfers;
use crate::cluster::links::{LinkError, Port};
use crate::env::Stream;

impl Transfers {
    /// Sends a request to a member's data port. Returns the connection and the reply, or `None` if there is no reply
    /// within `limit`.
    pub(super) async fn request<A: Frame, E: From<LinkError> + From<WireError>>(
        &self,
        to: NodeId,
        request: &impl Frame,
        limit: Duration,
    ) -> Result<Option<(Box<dyn Stream>, A)>, E> {
        let mut message = Vec::new();
        wire::send(&mut message, request).await?;
        self.exchange(to, &message, limit).await
    }

    /// Works like [`Transfers::request`], for an encoded frame and the bytes that follow it.
    pub(super) async fn exchange<A: Frame, E: From<LinkError> + From<WireError>>(
        &self,
        to: NodeId,
        message: &[u8],
        limit: Duration,
    ) -> Result<Option<(Box<dyn Stream>, A)>, E> {
        let exchange = |mut stream: Box<dyn Stream>| {
            self.env.timeout(limit, async move {
                stream.write_all(message).await?;
                stream.flush().await?;
                wire::receive(&mut stream).await.map(|answer| (stream, answer))
            })
        };
        let links = &self.cluster.links;
        // The connection may date from before the cluster was closed.
        if let Some(kept) = links.idle.take(to, self.env.clock.now())
            && (kept.is_trusted() || !links.is_closed())
        {
            match exchange(kept).await {
                // The member has closed the connection, or has restarted.
                Some(Err(WireError::Io(_))) => {}
                ended => return Ok(ended.transpose()?),
            }
        }
        let stream = links.dial(to, Port::Data, None).await?;
        Ok(exchange(stream).await.transpose()?)
    }

    /// Keeps a connection whose transfer has ended.
    pub(super) fn keep(&self, to: NodeId, stream: Box<dyn Stream>) {
        if self.members_know_ranges() {
            self.cluster.links.idle.keep(to, stream, self.env.clock.now());
        }
    }
}
