//! Spaces out the leader's messages to each member.
//!
//! openraft sends three kinds of message to every member at once: each entry, a *commit notice* for it, which is an append
//! without entries, and a heartbeat for each read. A larger cluster has more entries and reads, so the leader's messages
//! would grow with the square of its size. Three rules prevent that:
//!
//! - A member that does not vote and is up to date gets its next append only after a gap, in which entries accumulate.
//! - Such a member gets no heartbeat soon after another message, because only the voters' replies confirm a read.
//! - A busy leader holds a commit notice back, and drops it if another append follows.
//!
//! A member that has just proposed or read waits for its appends, and gets them at once. Those messages still
//! grow with the number of members that send requests all the time.

mod frequency;
pub(super) mod streams;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use cairn_store::id::NodeId;
use tokio::sync::Notify;

use crate::env::Clock;
use crate::support::limits::Limits;
use frequency::Frequency;

/// Longest gap between two appends. It must stay well below the 300 ms by which an agent with the newest version claims
/// before the others, because a gap delays the news of an expired lease.
const GAP_MAX: Duration = Duration::from_millis(100);
/// Time for which the appends to an expedited member are not delayed.
const URGENT_FOR: Duration = Duration::from_millis(100);
/// A dropped heartbeat lengthens a member's silence by at most this fraction of `limits.down_after`.
const SILENCE_DIVISOR: u32 = 16;

/// The members to which this node sends Raft's messages.
pub struct Spacing {
    rules: Rules,
    /// Raft's links to a member keep its entry alive.
    recipients: Mutex<BTreeMap<NodeId, Weak<Recipient>>>,
}

#[derive(Clone, Copy)]
struct Rules {
    /// Time after a message in which heartbeats are dropped.
    quiet: Duration,
    gap_per_non_voter: Duration,
    busy_commits: usize,
}

impl Spacing {
    /// Creates the state before the first message. Periodic heartbeats have this `interval`, and may be a little early.
    pub fn new(interval: Duration, limits: &Limits) -> Self {
        let rules = Rules {
            quiet: (interval * 3 / 4).min(limits.down_after / SILENCE_DIVISOR),
            gap_per_non_voter: limits.gap_per_non_voter,
            busy_commits: limits.busy_commits,
        };
        Self { rules, recipients: Mutex::default() }
    }

    /// Ends a member's current gap, and sends its next appends without a delay.
    pub fn expedite(&self, member: NodeId, now: Duration) {
        let Some(recipient) = self.recipients().get(&member).and_then(Weak::upgrade) else { return };
        recipient.recent().urgent_until = now + URGENT_FOR;
        recipient.expedited.notify_waiters();
    }

    /// Returns the state that all links to a member share.
    pub(super) fn recipient(&self, member: NodeId) -> Arc<Recipient> {
        let mut recipients = self.recipients();
        recipients.retain(|_, recipient| recipient.strong_count() > 0);
        recipients.get(&member).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::new(Recipient { rules: self.rules, recent: Mutex::default(), expedited: Notify::new() });
            recipients.insert(member, Arc::downgrade(&new));
            new
        })
    }

    fn recipients(&self) -> MutexGuard<'_, BTreeMap<NodeId, Weak<Recipient>>> {
        self.recipients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decides when one member gets its messages.
pub(super) struct Recipient {
    rules: Rules,
    recent: Mutex<Recent>,
    expedited: Notify,
}

/// The effects of the recent messages from and to a member.
#[derive(Default)]
struct Recent {
    notices: Frequency,
    urgent_until: Duration,
    quiet_until: Duration,
}

impl Recipient {
    /// Returns whether to send a heartbeat, if the member does not vote.
    pub(super) fn admit_heartbeat(&self, now: Duration) -> bool {
        let mut recent = self.recent();
        let is_due = now >= recent.quiet_until;
        if is_due {
            recent.quiet_until = now + self.rules.quiet;
        }
        is_due
    }

    /// Counts a commit notice, and returns whether it may wait.
    pub(super) fn may_delay_notice(&self, now: Duration) -> bool {
        let mut recent = self.recent();
        recent.notices.is_frequent(self.rules.busy_commits, now) && now >= recent.urgent_until
    }

    /// Waits for the gap after an acknowledged append that was `sent` at that time, if the member does not vote and is
    /// up to date. The gap grows with the number of `non_voters`, so a small cluster hardly has one.
    pub(super) async fn leave_gap(&self, clock: &dyn Clock, sent: Duration, non_voters: usize) {
        let expedited = self.expedited.notified();
        let is_urgent = {
            let mut recent = self.recent();
            // openraft counts a member's silence from the sending of the last acknowledged message.
            recent.quiet_until = recent.quiet_until.max(sent + self.rules.quiet);
            clock.now() < recent.urgent_until
        };
        if is_urgent {
            return;
        }
        let gap = self.rules.gap_per_non_voter.saturating_mul(u32::try_from(non_voters).unwrap_or(u32::MAX));
        tokio::select! {
            biased;
            () = expedited => {}
            () = clock.sleep(gap.min(GAP_MAX)) => {}
        }
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use cairn_store::time::WallTime;
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use tokio::time::Instant;

    use super::*;

    const MEMBER: NodeId = NodeId(2);

    /// The clock of a paused runtime, which only sleeps advance.
    pub(super) struct PausedClock(Instant);

    #[allow(clippy::disallowed_methods, reason = "it implements the env's clock")]
    impl PausedClock {
        pub(super) fn new() -> Self {
            Self(Instant::now())
        }
    }

    #[allow(clippy::disallowed_methods, reason = "it implements the env's clock")]
    impl Clock for PausedClock {
        fn now(&self) -> Duration {
            self.0.elapsed()
        }

        fn wall(&self) -> WallTime {
            WallTime(0)
        }

        fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
            Box::pin(tokio::time::sleep(span))
        }
    }

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn spacing(limits: Limits) -> (Spacing, Arc<Recipient>) {
        let spacing = Spacing::new(ms(100), &limits);
        let recipient = spacing.recipient(MEMBER);
        (spacing, recipient)
    }

    fn sent_heartbeats(limits: Limits) -> Vec<u64> {
        let (_, recipient) = spacing(limits);
        [0, 10, 70, 99, 110, 200].into_iter().filter(|at| recipient.admit_heartbeat(ms(*at))).collect()
    }

    #[test]
    fn only_periodic_heartbeats_are_sent_unless_a_short_silence_marks_a_member_down() {
        assert_eq!(sent_heartbeats(Limits::default()), [0, 99, 200]);
        assert_eq!(sent_heartbeats(Limits { down_after: ms(200), ..Limits::default() }), [0, 70, 99, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn append_replaces_a_heartbeat_on_another_link() {
        let (spacing, appends) = spacing(Limits::default());
        let clock = PausedClock::new();
        clock.sleep(ms(50)).await;
        appends.leave_gap(&clock, ms(0), 1).await;
        let heartbeats = spacing.recipient(MEMBER);
        assert_eq!([ms(74), ms(75)].map(|at| heartbeats.admit_heartbeat(at)), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn gap_grows_with_the_cluster_up_to_its_limit() {
        let (_, recipient) = spacing(Limits::default());
        for (non_voters, gap) in [(1, 5), (5, 25), (1000, 100)] {
            let clock = PausedClock::new();
            recipient.leave_gap(&clock, ms(0), non_voters).await;
            assert_eq!(clock.now(), ms(gap));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn expedited_member_skips_its_gap_and_the_next_ones() {
        let (spacing, recipient) = spacing(Limits::default());
        let clock = PausedClock::new();
        let mut gap = pin!(recipient.leave_gap(&clock, ms(0), 100));
        spacing.expedite(NodeId(3), clock.now());
        assert!(gap.as_mut().now_or_never().is_none());
        spacing.expedite(MEMBER, clock.now());
        assert!(gap.now_or_never().is_some());
        assert!(recipient.leave_gap(&clock, ms(0), 100).now_or_never().is_some());
        clock.sleep(URGENT_FOR).await;
        assert!(recipient.leave_gap(&clock, ms(0), 100).now_or_never().is_none());
    }

    #[test]
    fn notice_waits_only_at_a_busy_leader_and_not_for_an_expedited_member() {
        let (spacing, recipient) = spacing(Limits { busy_commits: 1, ..Limits::default() });
        let may_delay = |now| recipient.may_delay_notice(now);
        assert_eq!([Duration::ZERO; 2].map(may_delay), [false, true]);
        spacing.expedite(MEMBER, Duration::ZERO);
        assert_eq!([Duration::ZERO, URGENT_FOR].map(may_delay), [false, true]);
    }
}
