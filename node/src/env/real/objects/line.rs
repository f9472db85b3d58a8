//! The line to a store, which all its requests share: whether bytes are moving, how fast they may, and how many large
//! requests fit side by side.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::Either;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{Instant, sleep_until};

/// Smallest and largest piece of a body that is sent at one time, in bytes.
const PIECE_BYTES_MIN: u64 = 1 << 10;
const PIECE_BYTES_MAX: u64 = 64 << 10;
/// Number of pieces into which the bytes of one second are divided. A head waits for at most one piece of each upload.
const PIECES_PER_SECOND: u64 = 4;
/// Time for which an unused rate is saved up. Timers are too coarse to delay each piece.
const BURST: Duration = Duration::from_millis(50);
/// Size from which a request takes turns with others on a slow line, in bytes.
const LARGE_BYTES: usize = 1 << 20;
/// Rate of a large request from which the line counts as fast, in bytes per second.
const FAST_RATE: f64 = (512 << 10) as f64;

#[derive(Debug)]
pub(super) struct Line {
    /// Maximum rate of all uploads, in bytes per second.
    rate: AtomicU64,
    /// Whether the last large request has succeeded at [`FAST_RATE`].
    is_fast: AtomicBool,
    /// Shared by the large requests on a fast line, and exclusive on a slow one.
    turns: Arc<RwLock<()>>,
    times: Mutex<Times>,
}

#[derive(Debug)]
struct Times {
    /// The time at which the rate allows the next piece.
    next_piece: Instant,
    /// The time until which bytes are known or assumed to move.
    moving_until: Instant,
    /// The requests that are sending.
    senders: Vec<Arc<Sender>>,
}

/// A request with a large body.
#[derive(Debug, Default)]
pub(super) struct Sender {
    /// The path of its URL.
    path: String,
    /// Number of bytes that its connection has taken.
    pub(super) sent: AtomicU64,
}

impl Default for Line {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            rate: u64::MAX.into(),
            is_fast: false.into(),
            turns: Arc::default(),
            times: Times { next_piece: now, moving_until: now, senders: Vec::new() }.into(),
        }
    }
}

impl Line {
    pub(super) fn limit_rate(&self, rate: u64) {
        self.rate.store(rate.max(1), Ordering::Relaxed);
    }

    pub(super) fn piece_bytes(&self) -> usize {
        let bytes = (self.rate.load(Ordering::Relaxed) / PIECES_PER_SECOND).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        bytes.try_into().unwrap_or(usize::MAX)
    }

    /// Returns the time at which the rate allows these bytes to be sent.
    pub(super) fn reserve(&self, bytes: usize) -> Instant {
        let now = Instant::now();
        let mut times = self.times();
        let start = times.next_piece.max(now.checked_sub(BURST).unwrap_or(now));
        times.next_piece = start + Duration::from_secs_f64(bytes as f64 / self.rate.load(Ordering::Relaxed) as f64);
        start.max(now)
    }

    /// Waits until the rate allows bytes that are written all at once. The wait counts as progress.
    pub(super) async fn pace(self: &Arc<Self>, bytes: usize) {
        let start = self.reserve(bytes);
        if start > Instant::now() {
            let _sending = self.sending("");
            self.move_until(start);
            sleep_until(start).await;
        }
    }

    /// Records that bytes move until this time.
    pub(super) fn move_until(&self, end: Instant) {
        let mut times = self.times();
        times.moving_until = times.moving_until.max(end);
    }

    /// Registers a sender. Once the last one has ended, no bytes are assumed to move.
    pub(super) fn sending(self: &Arc<Self>, path: &str) -> Sending {
        let sender = Arc::new(Sender { path: path.into(), ..Sender::default() });
        self.times().senders.push(sender.clone());
        Sending { line: self.clone(), sender }
    }

    /// Returns the bytes that the running requests for a file name have sent.
    pub(super) fn in_flight(&self, file_name: &str) -> u64 {
        let times = self.times();
        times.senders.iter().filter(|it| it.path.ends_with(file_name)).map(|it| it.sent.load(Ordering::Relaxed)).sum()
    }

    /// Returns the time since bytes have last moved.
    pub(super) fn idle_for(&self) -> Duration {
        self.times().moving_until.elapsed()
    }

    /// Waits until a request with this body may start.
    ///
    /// A failed request loses all its bytes. A line that fails every minute may carry one part in that time, but not two.
    pub(super) async fn turn(self: &Arc<Self>, bytes: usize) -> Turn {
        let is_fast = || self.is_fast.load(Ordering::Relaxed);
        let guard = if bytes < LARGE_BYTES {
            None
        } else if is_fast() {
            Some(Either::Left(self.turns.clone().read_owned().await))
        } else {
            let exclusive = self.turns.clone().write_owned().await;
            // The request before this one may just have shown that the line is fast.
            Some(if is_fast() { Either::Left(exclusive.downgrade()) } else { Either::Right(exclusive) })
        };
        Turn { line: self.clone(), bytes, _guard: guard }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See [`Line::sending`].
pub(super) struct Sending {
    line: Arc<Line>,
    pub(super) sender: Arc<Sender>,
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut times = self.line.times();
        times.senders.retain(|sender| !Arc::ptr_eq(sender, &self.sender));
        if times.senders.is_empty() {
            times.moving_until = times.moving_until.min(Instant::now());
        }
    }
}

/// The permission to send one request.
pub(super) struct Turn {
    line: Arc<Line>,
    bytes: usize,
    _guard: Option<Either<OwnedRwLockReadGuard<()>, OwnedRwLockWriteGuard<()>>>,
}

impl Turn {
    /// Sends the request, and judges the line by it.
    pub(super) async fn send<T, E>(self, request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let begun = Instant::now();
        let reply = request.await;
        if self.bytes >= LARGE_BYTES {
            let is_fast = reply.is_ok() && begun.elapsed().as_secs_f64() * FAST_RATE <= self.bytes as f64;
            self.line.is_fast.store(is_fast, Ordering::Relaxed);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Sends requests that each take `seconds`. Returns the second at which each has started.
    async fn starts(line: &Arc<Line>, sizes: &[usize], seconds: u64) -> Vec<u64> {
        let begun = Instant::now();
        let request = async || {
            let start = begun.elapsed().as_secs();
            sleep(Duration::from_secs(seconds)).await;
            Ok::<_, ()>(start)
        };
        join_all(sizes.iter().map(async |bytes| line.turn(*bytes).await.send(request()).await.unwrap())).await
    }

    #[tokio::test(start_paused = true)]
    async fn large_requests_run_side_by_side_only_after_a_fast_one() {
        let line = Arc::<Line>::default();
        assert_eq!(starts(&line, &[8 << 20, 8 << 20, 100], 30).await, [0, 30, 0]);
        assert_eq!(starts(&line, &[8 << 20; 2], 1).await, [0, 1]);
        assert_eq!(starts(&line, &[8 << 20; 2], 1).await, [0, 0]);
        line.turn(8 << 20).await.send(async { Err::<(), _>(()) }).await.unwrap_err();
        assert_eq!(starts(&line, &[8 << 20; 2], 30).await, [0, 30]);
    }

    #[tokio::test(start_paused = true)]
    async fn rate_is_shared_and_idle_time_is_not_saved_up() {
        let line = Arc::<Line>::default();
        line.limit_rate(1000);
        sleep(Duration::from_secs(60)).await;
        let begun = Instant::now();
        join_all([1000, 3000, 1].map(|bytes| line.pace(bytes))).await;
        assert_eq!(begun.elapsed(), Duration::from_secs(4) - BURST);
        assert_eq!(line.idle_for(), Duration::ZERO);
    }
}
