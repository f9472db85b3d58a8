//! Records when there is a quorum, and logs why there is none while a majority of the voters is unreachable.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::contact::ADVICE;
use crate::core::Core;

/// Time without a quorum before the first log line. An election or a node restart takes less.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// Interval between log lines.
const REPEAT_EVERY: Duration = Duration::from_secs(60);

/// Watches the quorum until the node stops.
pub async fn report(core: Arc<Core>) {
    let mut lines = Lines::default();
    while !core.stop.is_set() {
        if let Some(at) = core.cluster.quorum_seen() {
            core.cluster.uptime.confirm(at);
        }
        let reason = core.cluster.explain_no_quorum();
        if lines.is_due(reason.is_some(), core.env.clock.now())
            && let Some(reason) = reason
        {
            tracing::warn!(%reason, hint = ADVICE, "there is no quorum");
        }
        core.env.rest(core.limits.work).await;
    }
}

/// Rate limit for the log lines.
#[derive(Debug, Default)]
struct Lines {
    since: Option<Duration>,
    last: Option<Duration>,
}

impl Lines {
    /// Returns whether a line is due at `now` and, if so, records it as written.
    fn is_due(&mut self, silent: bool, now: Duration) -> bool {
        if !silent {
            *self = Self::default();
            return false;
        }
        let since = *self.since.get_or_insert(now);
        let (from, delay) = self.last.map_or((since, SILENT_FOR), |last| (last, REPEAT_EVERY));
        let due = now.saturating_sub(from) >= delay;
        if due {
            self.last = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_quorum_is_logged_after_five_seconds_then_every_minute() {
        let mut lines = Lines::default();
        let due: Vec<u64> = (0..200).filter(|now| lines.is_due(*now != 150, Duration::from_secs(*now))).collect();
        assert_eq!(due, [5, 65, 125, 156]);
    }
}
