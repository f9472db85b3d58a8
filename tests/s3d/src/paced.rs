//! HTTP bodies that are rate-limited or truncated.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use s3s::StdError;
use tokio::time::Instant;

use crate::faults::Fault;

/// Chunk size of a rate-limited body, in bytes. Small chunks keep the flow steady.
const PIECE_BYTES: usize = 16 << 10;

/// Delay before a cut, so that the preceding bytes are sent.
const BEFORE_CUT: Duration = Duration::from_millis(20);

/// Shared flag that is set when the request body or the reply body is cut.
#[derive(Clone, Default)]
pub(crate) struct Cut(Arc<AtomicBool>);

impl Cut {
    /// Returns whether a body was cut.
    pub(crate) fn happened(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// A body with a fault's rate limit and cut applied.
pub(crate) struct Paced {
    frames: BoxStream<'static, Result<Frame<Bytes>, StdError>>,
    /// Size of the original body. The announced length must not depend on the fault.
    size: SizeHint,
}

impl Paced {
    /// Wraps `body` as `fault` specifies.
    pub(crate) fn new<B>(body: B, fault: &Fault, cut: &Cut) -> Self
    where
        B: Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<StdError>,
    {
        let size = body.size_hint();
        if fault.rate.is_none() && fault.cut.is_none() {
            let frames = http_body_util::BodyStream::new(body).map(|frame| frame.map_err(Into::into)).boxed();
            return Self { frames, size };
        }
        let rate = fault.rate.map(|rate| rate.get());
        let flow = Flow {
            body,
            rest: Bytes::new(),
            passed: 0,
            since: Instant::now(),
            rate,
            end: fault.cut,
            cut: cut.clone(),
        };
        Self { frames: futures::stream::try_unfold(flow, Flow::next).boxed(), size }
    }
}

impl Body for Paced {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        self.frames.poll_next_unpin(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.size.exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.size
    }
}

/// Progress of a paced body.
struct Flow<B> {
    body: B,
    /// Bytes that were received but not yet forwarded.
    rest: Bytes,
    passed: u64,
    since: Instant,
    rate: Option<u64>,
    /// Number of bytes after which the body is cut.
    end: Option<u64>,
    cut: Cut,
}

impl<B> Flow<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<StdError>,
{
    /// Returns the next frame once the rate limit allows it.
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, StdError> {
        while self.rest.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame.map_err(Into::into)?.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Ok(Some((trailers, self))),
            }
        }
        let left = self.end.map_or(u64::MAX, |end| end.saturating_sub(self.passed));
        if left == 0 {
            self.cut.0.store(true, Ordering::Release);
            tokio::time::sleep(BEFORE_CUT).await;
            return Err("connection dropped by an injected fault".into());
        }
        let most = self.rate.map_or(usize::MAX, |_| PIECE_BYTES).min(usize::try_from(left).unwrap_or(usize::MAX));
        let piece = self.rest.split_to(self.rest.len().min(most));
        self.passed += piece.len() as u64;
        if let Some(rate) = self.rate {
            tokio::time::sleep_until(self.since + Duration::from_secs_f64(self.passed as f64 / rate as f64)).await;
        }
        Ok(Some((Frame::data(piece), self)))
    }
}
