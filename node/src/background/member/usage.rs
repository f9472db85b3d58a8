//! Measures the bytes that this node's copies take, and reports large changes to the cluster.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::meta::Command;
use cairn_store::plan::usage::is_report_due;

use crate::core::Core;
use crate::core::pace::Pace;

/// Minimum delay between two measurements.
const MEASURE_DELAY_MIN: Duration = Duration::from_secs(1);
/// Maximum delay between two measurements.
const MEASURE_DELAY_MAX: Duration = Duration::from_secs(30);
/// Delay after a measurement, as a multiple of its duration.
const MEASURE_DELAY_FACTOR: u32 = 100;

/// Measures and reports until the node stops.
pub async fn report_usage(core: Arc<Core>) {
    let mut reported_at = core.env.clock.now();
    let mut pace = Pace::new(&core);
    while !core.stop.is_set() {
        let begun = core.env.clock.now();
        let measured = core.storage.measure().await;
        let (now, node) = (core.env.clock.now(), core.me());
        let reported = core.cluster.view.borrow().state.measured.get(&node).copied();
        if let Ok(bytes) = measured
            && is_report_due(reported, bytes, core.cluster.profile.capacity, now.saturating_sub(reported_at))
        {
            reported_at = now;
            // If the report fails, the next measurement repeats it.
            let _ = core.cluster.propose_and_see(Command::Measured { node, bytes }, now + core.limits.idle).await;
        }
        let delay = now.saturating_sub(begun) * MEASURE_DELAY_FACTOR;
        pace.rest(delay.clamp(MEASURE_DELAY_MIN, MEASURE_DELAY_MAX).max(core.limits.upkeep)).await;
    }
}
