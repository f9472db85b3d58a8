//! Thins out the heartbeats to a member that does not vote.
//!
//! openraft confirms each read with a heartbeat to every member, although only the voters' replies count. A larger
//! cluster also has more reads, so those messages would grow with the square of its size.

use std::time::Duration;

/// A dropped heartbeat lengthens a member's silence by at most this fraction of `limits.down_after`.
const SILENCE_DIVISOR: u32 = 16;

/// The heartbeats to one member.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeats {
    /// Time after a heartbeat in which further ones are dropped.
    spacing: Duration,
    next: Duration,
}

impl Heartbeats {
    /// Creates the state before the first heartbeat. The periodic ones have this `interval`, and may be a little early.
    pub fn new(interval: Duration, down_after: Duration) -> Self {
        Self { spacing: (interval * 3 / 4).min(down_after / SILENCE_DIVISOR), next: Duration::ZERO }
    }

    /// Returns whether to send a heartbeat.
    pub(super) fn admit(&mut self, is_voter: bool, now: Duration) -> bool {
        let is_due = is_voter || now >= self.next;
        if is_due {
            self.next = now + self.spacing;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(is_voter: bool, down_after_ms: u64) -> Vec<u64> {
        let mut heartbeats = Heartbeats::new(Duration::from_millis(100), Duration::from_millis(down_after_ms));
        let times = [0, 10, 70, 99, 110, 200].into_iter();
        times.filter(|ms| heartbeats.admit(is_voter, Duration::from_millis(*ms))).collect()
    }

    #[test]
    fn only_a_voter_gets_a_heartbeat_for_each_read() {
        assert_eq!(sent(true, 3000), [0, 10, 70, 99, 110, 200]);
        assert_eq!(sent(false, 3000), [0, 99, 200]);
    }

    #[test]
    fn fewer_heartbeats_are_dropped_if_a_short_silence_marks_a_member_down() {
        assert_eq!(sent(false, 200), [0, 70, 99, 200]);
    }
}
