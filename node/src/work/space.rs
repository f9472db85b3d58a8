//! Measures free disk space on behalf of commands, health checks and probes. They use the latest measurement and its
//! age, or wait for the next one. A hung disk then blocks only this task, not one thread per request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::id::NodeId;
use futures::future::join_all;
use tokio::sync::{Notify, watch};

use crate::core::{Core, Limits};
use crate::env::Disk;
use crate::raft::rpc;

/// Space kept free for snapshots, as a multiple of the latest snapshot's size.
const SNAPSHOTS: u64 = 2;
/// Interval between measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Time that a caller waits for a new measurement before it uses the previous one.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time-out for another node's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A measurement of free disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measurement {
    /// Free bytes. `None` before the first measurement.
    pub free: Option<u64>,
    /// Bytes that saves must leave free.
    pub reserve: u64,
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
}

impl Space {
    /// Creates the initial state: nothing is measured, and space is not considered low.
    pub fn new(now: Duration, reserve: u64) -> Self {
        Self {
            seen: watch::Sender::new(Measurement { free: None, reserve, low: false, at: now }),
            asked: Notify::new(),
        }
    }

    /// Returns the latest measurement.
    pub fn seen(&self) -> Measurement {
        *self.seen.borrow()
    }
}

/// Measures free space periodically until the node stops.
pub async fn watch_space(core: Arc<Core>) {
    while !core.stop.is_set() {
        let at = core.env.clock.now();
        let snapshot = core.env.on_disk(Disk::snapshot_bytes).await;
        let reserve = snapshot.map_or(core.reserve(), |size| reserve(&core.limits, size));
        if let Some(free) = core.free_for_copies().await {
            let low = free < reserve;
            let before = core.space.seen.send_replace(Measurement { free: Some(free), reserve, low, at });
            if before.low != low {
                tracing::warn!(low, free, reserve, "free disk space crossed the reserve");
            }
        }
        tokio::select! {
            biased;
            () = core.space.asked.notified() => {}
            () = core.env.clock.sleep(MEASURE_EVERY) => {}
        }
    }
}

/// Returns a reserve that fits the next snapshot. Without snapshots, the log would grow until it fills the disk.
fn reserve(limits: &Limits, snapshot: u64) -> u64 {
    limits.reserve.max(snapshot.saturating_mul(SNAPSHOTS))
}

impl Core {
    /// Returns the number of bytes that saves must leave free.
    pub fn reserve(&self) -> u64 {
        self.space.seen().reserve
    }

    /// Returns whether the disk is below its reserve. A leader then accepts only commands that free space or keep the
    /// cluster running (R17).
    pub fn nearly_full(&self) -> bool {
        self.space.seen().low
    }

    /// Measures again and returns whether the disk is above its reserve. Uses the previous measurement if the disk is
    /// slow.
    pub async fn has_room_now(&self) -> bool {
        let (asked, mut seen) = (self.env.clock.now(), self.space.seen.subscribe());
        self.space.asked.notify_one();
        // Use the latest measurement, even after a time-out.
        let _ = self.env.timeout(MEASURE_TIMEOUT, seen.wait_for(|seen| seen.at >= asked)).await;
        !self.nearly_full()
    }

    /// Asks each of `nodes` whether its disk is above its reserve. Nodes that do not reply are omitted.
    pub async fn with_room(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, bool> {
        let asked = nodes.map(|node| async move {
            if node == self.me() {
                return Some((node, self.has_room_now().await));
            }
            let ask = |peer: rpc::PeerClient| async move { peer.has_room(rpc::context()).await };
            self.links.ask(node, REPLY_TIMEOUT, ask).await.ok().map(|room| (node, room))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}
