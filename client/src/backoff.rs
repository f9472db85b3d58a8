//! The delays between the attempts of a retry loop. The caller sleeps, so the simulation can use its own clock.

use std::time::Duration;

/// A sequence of delays that doubles up to a maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Creates a sequence that starts at `first` and doubles up to `max`, which is at least `first`.
    pub const fn doubling(first: Duration, max: Duration) -> Self {
        Self { first, max, next: first }
    }

    /// Creates a sequence that repeats `delay`.
    pub const fn constant(delay: Duration) -> Self {
        Self::doubling(delay, delay)
    }

    /// Returns the delay before the next attempt, and advances the sequence.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Restarts the sequence after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_restart_after_a_reset() {
        let mut backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }
}
