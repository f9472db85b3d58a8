//! Measures free disk space on behalf of commands, health checks and probes. They use the latest measurement and its
//! age, or wait for the next one. A hung disk then blocks only this task, not one thread per request.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::plan::room::program_reserve;

use crate::core::Core;
use crate::env::Disk;
use crate::storage::usable;
use crate::support::limits::Limits;
use crate::support::space::Measurement;

/// Space kept free for snapshots, as a multiple of the latest snapshot's size.
const SNAPSHOTS: u64 = 2;
/// Interval between measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Measures free space periodically until the node stops.
pub async fn watch_space(core: Arc<Core>) {
    while !core.stop.is_set() {
        let at = core.env.clock.now();
        let measure = |disk: &Disk| Ok((disk.snapshot_bytes(), disk.space()?));
        if let Ok((snapshot, space)) = core.env.on_disk(measure).await {
            let reserve = snapshot.map_or(core.storage.space.seen().reserve, |size| reserve(&core.limits, size));
            let program_reserve = if core.limits.is_embedded { program_reserve(space.total) } else { 0 };
            let free = usable(space);
            let low = free < reserve;
            let before =
                core.storage.space.record(Measurement { free: Some(free), reserve, program_reserve, low, at });
            if before.low != low {
                tracing::warn!(low, free, reserve, "free disk space crossed the reserve");
            }
        }
        if let Err(error) = core.storage.tidy_tars(core.storage.space.is_low()).await {
            core.storage.refuse_io(&error);
        }
        tokio::select! {
            biased;
            () = core.storage.space.requested() => {}
            () = core.env.rest(MEASURE_EVERY) => {}
        }
    }
}

/// Returns a reserve that fits the next snapshot. Without snapshots, the log would grow until it fills the disk.
fn reserve(limits: &Limits, snapshot: u64) -> u64 {
    limits.reserve.max(snapshot.saturating_mul(SNAPSHOTS))
}
