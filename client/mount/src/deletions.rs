//! The deleted files whose space is about to be freed.
//!
//! A deleted file stays open below until the kernel forgets it, which happens only after `unlink` or `close` has
//! returned. A program that makes room on a full disk expects that room at once, so its next write waits here.

use std::collections::HashMap;
use std::io::{ErrorKind, Result};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::nodes::Id;
use super::{THREADS, lock, wait_until};

/// Time after which a deleted file that the kernel has not forgotten is taken to be still in use.
const FORGET_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of serving threads that may wait. One must remain to receive the kernel's request.
const WAITERS_MAX: usize = THREADS - 1;

pub(super) struct Deletions {
    /// The time at which each deleted node lost its name or was last closed. Each has a descriptor, which bounds them.
    begun: Mutex<HashMap<Id, Instant>>,
    waiters: Semaphore,
}

impl Default for Deletions {
    fn default() -> Self {
        Self { begun: Mutex::default(), waiters: Semaphore::new(WAITERS_MAX) }
    }
}

impl Deletions {
    pub(super) fn begin(&self, id: Id) {
        lock(&self.begun).insert(id, Instant::now());
    }

    /// Records that the node's file is closed below.
    pub(super) fn end(&self, id: Id) {
        lock(&self.begun).remove(&id);
    }

    /// Runs `change`. If the disk is full, runs it once more after the pending deletions.
    pub(super) fn retry_if_full<T>(&self, change: impl Fn() -> Result<T>) -> Result<T> {
        match change() {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                if let Ok(_waiting) = self.waiters.try_acquire() {
                    wait_until(FORGET_TIMEOUT, || {
                        lock(&self.begun).values().all(|begun| begun.elapsed() > FORGET_TIMEOUT)
                    });
                }
                change()
            }
            result => result,
        }
    }
}
