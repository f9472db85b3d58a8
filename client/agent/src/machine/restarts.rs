//! Decides when a failed command is restarted, and from which state.

use std::mem::take;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;

/// Delay before the first restart, and before each further pin. If the fault is not in the state and ends during the
/// latter, the command continues from an older version than necessary.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// Delays before consecutive restarts.
const BACKOFF: Backoff = Backoff::doubling(PAUSE_MIN, Duration::from_secs(10));

/// The state from which a command is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum From {
    /// The state that the command left at the path.
    Here,
    /// The newest version.
    Newest,
    /// The second newest version.
    Older,
    /// The newest pinned version that is older still. Agents pin versions that are known to be good.
    Pinned,
    /// The next older version that an agent has pinned. A pin from just before a crash may have the fault too.
    FurtherPin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Restart {
    pub(super) pause: Duration,
    pub(super) from: From,
}

/// The restarts of one ownership.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restarts {
    limit: u32,
    count: u32,
    backoff: Backoff,
    has_further_pin: bool,
}

impl Restarts {
    /// Allows at most `limit` consecutive restarts.
    pub(super) fn new(limit: u32) -> Self {
        Self { limit, count: 0, backoff: BACKOFF, has_further_pin: false }
    }

    /// Allows or forbids one restart beyond the limit, from the next older pin.
    pub(super) fn set_further_pin(&mut self, is_allowed: bool) {
        self.has_further_pin = is_allowed;
    }

    /// Returns the next restart, or `None` if the limit is reached. A run that `was_steady` resets the count.
    ///
    /// The first restarts keep the state, since the cause may be transient and unrelated to it. The last three use
    /// progressively older versions, as far as `fall_back` allows.
    pub(super) fn next(&mut self, was_steady: bool) -> Option<Restart> {
        if was_steady {
            *self = Self::new(self.limit);
        }
        if self.count >= self.limit {
            return take(&mut self.has_further_pin).then_some(Restart { pause: PAUSE_MIN, from: From::FurtherPin });
        }
        let pause = self.backoff.next_delay();
        self.count += 1;
        let versions = (self.limit - 1).min(3);
        let from = match (self.count + versions).saturating_sub(self.limit) {
            0 => From::Here,
            1 => From::Newest,
            2 => From::Older,
            _ => From::Pinned,
        };
        Some(Restart { pause, from })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(limit: u32) -> Vec<Restart> {
        let mut restarts = Restarts::new(limit);
        std::iter::from_fn(|| restarts.next(false)).collect()
    }

    #[test]
    fn backoff_grows_up_to_a_limit() {
        let pauses: Vec<u128> = all(8).iter().map(|restart| restart.pause.as_millis()).collect();
        assert_eq!(pauses, [200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
    }

    #[test]
    fn the_last_restarts_use_saved_versions() {
        let from = |limit| all(limit).iter().map(|restart| restart.from).collect::<Vec<_>>();
        assert_eq!(from(0), []);
        assert_eq!(from(1), [From::Here]);
        assert_eq!(from(2), [From::Here, From::Newest]);
        assert_eq!(from(3), [From::Here, From::Newest, From::Older]);
        assert_eq!(from(4), [From::Here, From::Newest, From::Older, From::Pinned]);
        assert_eq!(from(5), [From::Here, From::Here, From::Newest, From::Older, From::Pinned]);
    }

    #[test]
    fn stable_run_resets_the_backoff() {
        let mut restarts = Restarts::new(3);
        let runs = [false, false, true];
        assert_eq!(runs.map(|was_steady| restarts.next(was_steady).unwrap().pause.as_millis()), [200, 400, 200]);
    }

    #[test]
    fn stable_run_resets_the_restart_count() {
        let mut restarts = Restarts::new(1);
        assert!(restarts.next(false).is_some());
        assert_eq!(restarts.next(false), None);
        assert!(restarts.next(true).is_some());
        assert_eq!(Restarts::new(0).next(true), None);
    }
}
