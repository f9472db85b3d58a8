//! The load: one client that adds records until a write fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_tests::wait::until;

use super::Client;

pub(super) struct Writer {
    acknowledged: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// Starts to write to a program that already has `records` records, with `delay` after each record.
    pub(super) fn start(mut client: Client, records: u64, delay: Duration) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(records));
        let shared = Arc::clone(&acknowledged);
        let thread = std::thread::spawn(move || {
            while client(shared.load(Ordering::SeqCst) + 1).is_some() {
                shared.fetch_add(1, Ordering::SeqCst);
                std::thread::sleep(delay);
            }
        });
        Self { acknowledged, thread }
    }

    /// Returns the number of the last acknowledged record.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    pub(super) fn is_running(&self) -> bool {
        !self.thread.is_finished()
    }

    /// Waits until a write has failed, and returns the number of the last acknowledged record.
    pub(super) fn end(&self) -> u64 {
        until("the client has lost its connection", || (!self.is_running()).then(|| self.acknowledged()))
    }
}
