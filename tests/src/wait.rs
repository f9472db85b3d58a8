//! Waits for a condition by polling.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;

/// Time-out for any wait in a test, sized for two busy cores.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Set when a soak is interrupted. All waits then fail, and clean-up runs as the errors propagate.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Calls `poll` until it returns a value. Panics after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`until`], but interruptible and with the time-out `limit`.
///
/// # Errors
/// The wait times out or is interrupted, or `poll` fails.
pub fn within<T>(
    limit: Duration,
    what: &str,
    mut poll: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = poll()? {
            return Ok(found);
        }
        pause(POLL_INTERVAL)?;
        if start.elapsed() >= limit {
            bail!("timed out waiting until {what}");
        }
    }
}

/// Sleeps for `span`, for example while a fault is active or between two faults.
///
/// # Errors
/// The sleep was interrupted.
pub fn pause(span: Duration) -> anyhow::Result<()> {
    let end = Instant::now() + span;
    loop {
        if INTERRUPTED.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        std::thread::sleep(left.min(POLL_INTERVAL));
    }
}

/// Interrupts all current and future calls of [`within`] and [`pause`].
pub fn interrupt() {
    INTERRUPTED.store(true, Ordering::Relaxed);
}
