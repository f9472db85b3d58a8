//! File operations for which the caller can stop waiting.
//!
//! Nothing interrupts a write to a frozen file system or a hung disk. Such an operation therefore runs on a thread of its
//! own, which holds none of the caller's locks, and which completes it whenever the disk returns.

use std::io::{self, ErrorKind};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

/// Time-out of an operation that a working disk completes at once.
pub const SHORT_WRITE_MAX: Duration = Duration::from_secs(5);
/// Interval at which the caller checks whether it must stop waiting.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `work`, and fails with `TimedOut` after `limit`.
pub fn run_within<T: Send + 'static>(limit: Duration, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let begun = Instant::now();
    let timed_out = || io::Error::new(ErrorKind::TimedOut, format!("the disk has not replied for {limit:?}"));
    run_while(|| if begun.elapsed() < limit { Ok(()) } else { Err(timed_out()) }, work)
}

/// Runs `work`, and waits for it until `check` fails.
pub fn run_while<T: Send + 'static>(
    check: impl Fn() -> io::Result<()>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (done, result) = sync_channel(1);
    std::thread::Builder::new().spawn(move || drop(done.send(work())))?;
    loop {
        match result.recv_timeout(CHECK_INTERVAL) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => check()?,
            Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("a file operation has panicked")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_work_times_out_and_still_completes() {
        let (done, result) = sync_channel(0);
        let abandoned = run_within(Duration::ZERO, move || done.send("completed"));
        assert_eq!(abandoned.unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(result.recv(), Ok("completed"));
    }
}
