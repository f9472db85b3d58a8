//! Logs how often the frequent events have occurred that the logs omit.

use std::sync::Arc;
use std::time::Duration;

use crate::access::gate::caller::AUDIT;
use crate::core::Core;

/// The period in which events are counted.
const PERIOD: Duration = Duration::from_secs(60);

/// Logs the counts after each period, until the node stops.
pub async fn log_repeats(core: Arc<Core>) {
    while !core.stop.is_set() {
        core.env.clock.sleep(PERIOD).await;
        log_counts(&core);
    }
}

/// Ends the current period, and logs its counts.
pub(crate) fn log_counts(core: &Core) {
    for (event, times) in core.cluster.log_repeats.end_period() {
        tracing::info!(event, times, "omitted a frequent event");
    }
    for (event, times) in core.cluster.audit_repeats.end_period() {
        tracing::info!(target: AUDIT, event, times, "audit");
    }
}
