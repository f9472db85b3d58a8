//! The time for which this node has been part of a quorum without an outage.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Shortest time without a quorum that counts as an outage. The election after a leader's death takes less.
const OUTAGE_MIN: Duration = Duration::from_secs(3);

/// The first and the last sign of a quorum since the last outage. A start or a freeze of this node counts as an outage.
#[derive(Debug, Default)]
pub(crate) struct Uptime(Mutex<Option<(Duration, Duration)>>);

impl Uptime {
    /// Records that there was a quorum at this time, and returns for how long there has been one.
    pub(crate) fn confirm(&self, at: Duration) -> Duration {
        let mut signs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (first, last) = signs.filter(|(_, last)| at < *last + OUTAGE_MIN).unwrap_or((at, at));
        *signs = Some((first, last.max(at)));
        at.saturating_sub(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_restarts_after_an_outage_but_not_after_an_election() {
        let uptime = Uptime::default();
        let spans = [10, 12, 11, 14, 17, 18].map(|at| uptime.confirm(Duration::from_secs(at)).as_secs());
        assert_eq!(spans, [0, 2, 1, 4, 0, 1]);
    }
}
