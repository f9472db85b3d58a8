//! Counts recent events.

use std::time::Duration;

/// Weight of a frequent event. Events near the threshold thus stay frequent.
const FREQUENT_WEIGHT: usize = 4;

/// The events of the current second and of the one before.
#[derive(Default)]
pub(super) struct Frequency {
    second: u64,
    current: usize,
    previous: usize,
}

impl Frequency {
    /// Counts an event. Returns whether those two seconds have `min` earlier ones.
    pub(super) fn is_frequent(&mut self, min: usize, now: Duration) -> bool {
        for _ in (self.second..now.as_secs()).take(2) {
            self.previous = std::mem::take(&mut self.current);
            self.second = now.as_secs();
        }
        let is_frequent = self.previous + self.current >= min;
        self.current += if is_frequent { FREQUENT_WEIGHT } else { 1 };
        is_frequent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_stay_frequent_at_a_lower_rate_until_they_rest() {
        let mut frequency = Frequency::default();
        let found = [5, 5, 6, 7, 9].map(|at| frequency.is_frequent(2, Duration::from_secs(at)));
        assert_eq!(found, [false, false, true, true, false]);
    }
}
