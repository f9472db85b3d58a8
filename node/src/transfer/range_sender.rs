//! The sender's side of a transfer in ranges: sends the bytes that the receiver requests.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::wire::WireError;
use cairn_client_protocol::wire::ranges::{Ask, check_ranges};
use cairn_store::disk::{Holes, SPARSE_BYTES_MIN};

use super::Transfers;
use super::packed::Packed;
use crate::env::{Env, Progress, ReadAt, Stream};

/// Most bytes that the sockets are assumed to hold when the sender has finished a payload.
const BUFFERED_BYTES_MAX: u64 = 8 << 20;
/// Time that a whole transfer gets beyond that at the minimum rate, as a multiple of the idle time-out.
const GRACE_FACTOR: u32 = 4;

/// The state of one transfer.
pub(super) struct RangeSender<'a> {
    transfers: &'a Transfers,
    source: Arc<dyn ReadAt>,
    /// The bytes that may still be requested.
    rest: Range<u64>,
    progress: Progress,
    /// The end of the whole transfer. A receiver could otherwise hold a permit for ever by reporting progress.
    deadline: Duration,
    /// Number of bytes sent.
    pub(super) sent: u64,
}

impl<'a> RangeSender<'a> {
    /// Starts to offer the first `size` bytes of `source`.
    pub(super) fn new(transfers: &'a Transfers, source: Arc<dyn ReadAt>, size: u64, progress: Progress) -> Self {
        let allowed = transfers.time_for(size).saturating_add(transfers.limits.idle * GRACE_FACTOR);
        let deadline = transfers.env.clock.now().saturating_add(allowed);
        Self { transfers, source, rest: 0..size, progress, deadline, sent: 0 }
    }

    /// Serves requests for bytes until another message arrives. Returns that message and the connection.
    pub(super) async fn next(&mut self, mut stream: Box<dyn Stream>) -> Result<(Box<dyn Stream>, Ask), WireError> {
        let Transfers { env, limits, .. } = self.transfers;
        let mut buffered = 0;
        while env.clock.now() <= self.deadline {
            // The receiver may still be reading the previous payload.
            let limit = self.transfers.time_limit_for(buffered);
            let ranges = match self.transfers.receive_frame(&mut stream, limit).await? {
                Ask::Bytes(ranges) => ranges,
                other => return Ok((stream, other)),
            };
            self.rest.start = check_ranges(&ranges, self.rest.clone())?;
            let payload = Arc::new(Packed::new(self.source.clone(), ranges));
            buffered = payload.size().min(BUFFERED_BYTES_MAX);
            self.sent += payload.size();
            stream = stream.send_payload(env, payload, 0, limits.payload(), self.progress.clone()).await?;
        }
        let text = format!("the transfer is slower than {} bytes per second", limits.rate_min);
        Err(io::Error::new(io::ErrorKind::TimedOut, text).into())
    }
}

impl Transfers {
    /// Returns the time that `bytes` take at the minimum rate.
    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_secs(bytes / self.limits.rate_min.max(1))
    }

    /// Returns the time-out for a message of `bytes`.
    pub(super) fn time_limit_for(&self, bytes: u64) -> Duration {
        self.limits.idle.saturating_add(self.time_for(bytes))
    }

    /// Returns a callback that counts sent bytes in the metrics.
    pub(super) fn count_sent(&self) -> Progress {
        let sent = self.metrics.sent.clone();
        Arc::new(move |bytes| {
            sent.inc_by(bytes);
            Ok(())
        })
    }
}

/// Returns the error for a message that has no place in this kind of transfer.
pub(super) fn out_of_place(ask: &Ask) -> WireError {
    WireError::Body(format!("this transfer does not allow the request {ask:?}"))
}

/// Returns the holes of `source`.
pub(super) async fn holes_of(env: &Env, source: &Arc<dyn ReadAt>) -> io::Result<Holes> {
    if source.size() < SPARSE_BYTES_MIN {
        return Ok(Holes::default());
    }
    let source = source.clone();
    env.blocking(move || source.holes()).await
}
