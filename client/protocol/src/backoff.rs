//! The delays between the attempts of a retry loop. The caller sleeps, so the simulation can use its own clock.

use std::time::Duration;

/// A sequence of delays that is constant, doubles up to a maximum, or grows linearly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    growth: Growth,
    next: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Growth {
    Doubling { max: Duration },
    Linear,
}

impl Backoff {
    /// Creates a sequence that starts at `first` and doubles up to `max`, which is at least `first`.
    pub const fn doubling(first: Duration, max: Duration) -> Self {
        Self { first, growth: Growth::Doubling { max }, next: first }
    }

    /// Creates a sequence of the multiples of `step`. It has no maximum, so the caller needs a deadline.
    pub const fn linear(step: Duration) -> Self {
        Self { first: step, growth: Growth::Linear, next: step }
    }

    /// Creates a sequence that repeats `delay`.
    pub const fn constant(delay: Duration) -> Self {
        Self::doubling(delay, delay)
    }

    /// Returns the delay before the next attempt, and advances the sequence.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = match self.growth {
            Growth::Doubling { max } => delay.saturating_mul(2).min(max),
            Growth::Linear => delay.saturating_add(self.first),
        };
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

    #[test]
    fn linear_delays_grow_by_the_first_delay() {
        let mut backoff = Backoff::linear(Duration::from_secs(2));
        assert_eq!([(); 4].map(|()| backoff.next_delay().as_secs()), [2, 4, 6, 8]);
    }
}
