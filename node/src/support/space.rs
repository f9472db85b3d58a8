//! The latest measurement of free disk space. `background::local::space` takes the measurements.

use crate::env::Env;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Time that a caller waits for a new measurement before it uses the previous one.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);

/// A measurement of free disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measurement {
    /// Free bytes. `None` before the first measurement.
    pub free: Option<u64>,
    /// Bytes that the node keeps for its log and its snapshots.
    pub reserve: u64,
    /// Bytes that stay free for a program on the same disk. The node's own reserve is a part of them.
    pub program_reserve: u64,
    /// Whether less than the reserve is free.
    pub low: bool,
    /// Time of the measurement, by the node's clock.
    pub at: Duration,
}

/// The latest measurement of free disk space.
#[derive(Debug)]
pub struct Space {
    seen: watch::Sender<Measurement>,
    asked: Notify,
    /// The sum of all promises, in bytes.
    promised: AtomicU64,
    /// The number of permits to use the program's reserve.
    permits: AtomicU64,
    /// The bytes that stay free for the next merge of a stack. A permit covers them too.
    merge_reserve: AtomicU64,
}

/// The right of all writes to use the program's reserve, because no program runs. It ends when dropped.
#[derive(Debug)]
pub struct ReservePermit<'a>(&'a Space);

impl Drop for ReservePermit<'_> {
    fn drop(&mut self) {
        self.0.permits.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Disk space for a write that cannot allocate it in advance. Released when dropped.
#[derive(Debug)]
pub struct Promise {
    space: Arc<Space>,
    bytes: u64,
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.space.promised.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Space {
    /// Creates the initial state: nothing is measured, and space is not considered low.
    pub fn new(now: Duration, reserve: u64) -> Self {
        Self {
            seen: watch::Sender::new(Measurement { free: None, reserve, program_reserve: 0, low: false, at: now }),
            asked: Notify::new(),
            promised: AtomicU64::new(0),
            permits: AtomicU64::new(0),
            merge_reserve: AtomicU64::new(0),
        }
    }

    /// Returns the latest measurement.
    pub fn seen(&self) -> Measurement {
        *self.seen.borrow()
    }

    /// Returns the number of bytes that saves must leave free: the disk's reserve, and the space that is promised.
    pub fn reserve(&self) -> u64 {
        let Measurement { reserve, program_reserve, .. } = self.seen();
        let is_permitted = self.permits.load(Ordering::Relaxed) > 0;
        let for_merge = self.merge_reserve.load(Ordering::Relaxed);
        let kept = if is_permitted { reserve } else { reserve.max(program_reserve).saturating_add(for_merge) };
        kept.saturating_add(self.promised.load(Ordering::Relaxed))
    }

    /// Makes saves leave this many bytes for the next merge, without which the disk would stay full.
    pub fn reserve_for_merge(&self, bytes: u64) {
        self.merge_reserve.store(bytes, Ordering::Relaxed);
    }

    /// Lets writes use the program's reserve.
    pub fn permit_reserve(&self) -> ReservePermit<'_> {
        self.permits.fetch_add(1, Ordering::Relaxed);
        ReservePermit(self)
    }

    /// Makes all other writes leave `bytes` more bytes free (R17).
    pub fn promise(self: &Arc<Self>, bytes: u64) -> Promise {
        self.promised.fetch_add(bytes, Ordering::Relaxed);
        Promise { space: self.clone(), bytes }
    }

    /// Returns whether the disk is below its reserve. A leader then accepts only commands that free space or keep the
    /// cluster running (R17).
    pub fn is_low(&self) -> bool {
        self.seen().low
    }

    /// Requests a measurement and returns whether the disk is above its reserve. Uses the previous measurement if the
    /// disk is slow.
    pub async fn has_room_now(&self, env: &Env) -> bool {
        let (asked, mut seen) = (env.clock.now(), self.seen.subscribe());
        self.asked.notify_one();
        // Use the latest measurement, even after a time-out.
        let _ = env.timeout(MEASURE_TIMEOUT, seen.wait_for(|seen| seen.at >= asked)).await;
        !self.is_low()
    }

    /// Waits until a caller requests a measurement.
    pub async fn requested(&self) {
        self.asked.notified().await;
    }

    /// Records a measurement and returns the previous one.
    pub fn record(&self, measurement: Measurement) -> Measurement {
        self.seen.send_replace(measurement)
    }
}
