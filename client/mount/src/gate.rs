//! Admission of requests: none runs after the mount has been closed, or after another one has panicked.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use fuser::Errno;
use tokio::sync::watch;

use super::wait_until;

/// Longest wait at closing for the requests that are running.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The running requests of one mount.
#[derive(Default)]
pub(super) struct Gate {
    closed: AtomicBool,
    running: AtomicUsize,
    /// Number of running requests that write mapped pages back.
    writebacks: AtomicUsize,
    writeback_ended: AtomicBool,
    broken: watch::Sender<bool>,
}

impl Gate {
    /// Runs `request` unless the gate is closed.
    pub(super) fn run<T>(&self, request: impl FnOnce() -> io::Result<T>) -> Result<T, Errno> {
        self.running.fetch_add(1, SeqCst);
        let outcome = (!self.closed.load(SeqCst)).then(|| catch_unwind(AssertUnwindSafe(request)));
        self.running.fetch_sub(1, SeqCst);
        match outcome {
            None => Err(Errno::ENOTCONN),
            Some(Ok(result)) => Ok(result?),
            Some(Err(_)) => {
                self.closed.store(true, SeqCst);
                self.set_broken();
                Err(Errno::EIO)
            }
        }
    }

    /// Runs a request that writes mapped pages back.
    pub(super) fn run_writeback<T>(&self, request: impl FnOnce() -> io::Result<T>) -> Result<T, Errno> {
        self.writebacks.fetch_add(1, SeqCst);
        let result = self.run(request);
        self.writeback_ended.store(true, SeqCst);
        self.writebacks.fetch_sub(1, SeqCst);
        result
    }

    /// Returns whether mapped pages were being written back at any time since the previous call.
    pub(super) fn take_writeback(&self) -> bool {
        self.writebacks.load(SeqCst) > 0 || self.writeback_ended.swap(false, SeqCst)
    }

    /// Refuses further requests, and waits for the running ones.
    pub(super) fn close(&self) {
        self.closed.store(true, SeqCst);
        if !wait_until(DRAIN_TIMEOUT, || self.running.load(SeqCst) == 0) {
            tracing::warn!(timeout = ?DRAIN_TIMEOUT, "closing the mount while a request is still running");
        }
    }

    pub(super) fn set_broken(&self) {
        self.broken.send_replace(true);
    }

    pub(super) async fn until_broken(&self) {
        let _ = self.broken.subscribe().wait_for(|broken| *broken).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_gate_runs_no_request() {
        let gate = Gate::default();
        assert_eq!(gate.run(|| Ok(7)), Ok(7));
        gate.close();
        assert_eq!(gate.run(|| Ok(7)), Err(Errno::ENOTCONN));
    }

    #[test]
    fn a_panic_breaks_the_mount_and_closes_the_gate() {
        let gate = Gate::default();
        assert_eq!(gate.run::<()>(|| panic!("planted")), Err(Errno::EIO));
        assert!(*gate.broken.borrow());
        assert_eq!(gate.run(|| Ok(())), Err(Errno::ENOTCONN));
    }
}
