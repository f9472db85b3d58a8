//! Collects the bytes of a push from the cheapest source of each block: an earlier version on this node, the holder
//! before it in the chain, or the owner.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::wire::WireError;
use cairn_client_protocol::wire::ranges::{Ask, Checksums, Span};
use cairn_store::digest::{BLOCK_BYTES, Checksum};
use cairn_store::disk::Holes;
use cairn_store::id::{CopyId, NodeId};

use super::base::Base;
use super::partial_copy::{BlockCheck, PartialCopy};
use super::push::PushError;
use super::{Transfers, relay};
use crate::env::Stream;

/// Interval at which the owner gets a report while another holder sends the bytes.
const REPORT_EVERY: Duration = Duration::from_millis(500);

/// The holder's side of one push.
pub(super) struct RangeReceiver<'a, C> {
    pub(super) transfers: &'a Transfers,
    pub(super) partial: &'a PartialCopy<C>,
    pub(super) holes: &'a Holes,
    pub(super) base: Option<Arc<Base>>,
}

impl<C: BlockCheck> RangeReceiver<'_, C> {
    /// Fills the partial copy, and returns the connection to the owner.
    pub(super) async fn run(
        &self,
        mut owner: Box<dyn Stream>,
        upstream: Option<(NodeId, CopyId)>,
    ) -> Result<Box<dyn Stream>, WireError> {
        let (transfers, mut checksums) = (self.transfers, Vec::new());
        if let Some((node, copy)) = upstream
            && let Err(error) = self.follow(&mut owner, &mut checksums, node, copy).await?
        {
            if self.partial.has_fault() {
                return Err(WireError::Io(std::io::Error::other("the disk failed")));
            }
            let (node, at) = (transfers.cluster.name_of(node), self.partial.rest().start);
            tracing::warn!(%node, at, %error, "a link of the chain failed; continuing with the owner");
        }
        while let Some(end) = self.next_end(&mut owner, &mut checksums).await? {
            owner = self.receive(owner, &checksums, end).await?;
        }
        transfers.send_reply(&mut owner, &Ask::End).await?;
        Ok(owner)
    }

    /// Takes bytes from another holder. The outer error concerns the owner, and the inner one that holder.
    async fn follow(
        &self,
        owner: &mut Box<dyn Stream>,
        checksums: &mut Vec<Checksum>,
        node: NodeId,
        copy: CopyId,
    ) -> Result<Result<(), PushError>, WireError> {
        let transfers = self.transfers;
        let mut link = self.reporting(owner, relay::follow(transfers, node, copy)).await?;
        loop {
            let mut stream = match link {
                Ok(stream) => stream,
                Err(error) => return Ok(Err(error)),
            };
            let Some(end) = self.next_end(owner, checksums).await? else {
                if transfers.send_reply(&mut stream, &Ask::End).await.is_ok() {
                    transfers.keep(node, stream);
                }
                return Ok(Ok(()));
            };
            let span = async {
                let written = relay::written(transfers, &mut stream, self.partial.rest().start).await?;
                self.receive(stream, checksums, end.min(written)).await
            };
            link = self.reporting(owner, span).await?.map_err(PushError::from);
        }
    }

    /// Returns the offset up to which the next span can be planned, or `None` if no byte is missing. With a base, that
    /// takes the owner's checksums, which it computes meanwhile.
    async fn next_end(
        &self,
        owner: &mut Box<dyn Stream>,
        checksums: &mut Vec<Checksum>,
    ) -> Result<Option<u64>, WireError> {
        let (rest, known) = (self.partial.rest(), checksums.len() as u64);
        if rest.is_empty() || self.base.is_none() {
            return Ok((!rest.is_empty()).then_some(rest.end));
        }
        if known * BLOCK_BYTES as u64 <= rest.start {
            self.transfers.send_reply(owner, &Ask::Checksums(known)).await?;
            let Checksums(more) = self.transfers.receive_frame(owner, self.transfers.limits.idle).await?;
            if more.is_empty() {
                return Err(WireError::Body("the owner sent no checksums".into()));
            }
            checksums.extend(more);
        }
        Ok(Some(rest.end.min(checksums.len() as u64 * BLOCK_BYTES as u64)))
    }

    /// Writes the next span, which ends at `end` or earlier.
    async fn receive(
        &self,
        stream: Box<dyn Stream>,
        checksums: &[Checksum],
        end: u64,
    ) -> Result<Box<dyn Stream>, WireError> {
        let has = |index| self.base.as_ref().is_some_and(|base| base.has(index, checksums));
        let span = Span::first(self.holes, self.partial.rest().start..end, has);
        let limits = self.transfers.limits.payload();
        self.partial.receive_span(self.transfers, stream, (span, self.holes, self.base.clone()), limits).await
    }

    /// Awaits `work`, and keeps the owner from timing out meanwhile.
    async fn reporting<T>(&self, owner: &mut Box<dyn Stream>, work: impl Future<Output = T>) -> Result<T, WireError> {
        let mut work = pin!(work);
        loop {
            self.transfers.send_reply(owner, &Ask::Progress(self.partial.rest().start)).await?;
            if let Some(done) = self.transfers.env.timeout(REPORT_EVERY, work.as_mut()).await {
                return Ok(done);
            }
        }
    }
}
