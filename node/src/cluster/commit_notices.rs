//! Lets the leader's next entry announce the commit of the one before it.
//!
//! openraft sends each member a *commit notice*, an append without entries, as soon as an entry is committed. For a
//! program that commits in sequence, those are half of all Raft messages. A busy leader therefore holds a notice back,
//! and drops it if another append follows. A member that has just proposed or read waits for its notices, and gets them at
//! once.

mod frequency;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_store::id::NodeId;
use futures::{Stream, StreamExt, stream};

use crate::env::Clock;
use frequency::Frequency;

/// Longest delay of a notice.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// Time after a member's request in which its notices are not delayed.
const URGENT_FOR: Duration = Duration::from_millis(100);

/// Decides which notices may wait.
pub struct CommitNotices {
    /// Number of notices to one member within two seconds from which the leader is busy.
    busy_from: usize,
    notices: Frequency<NodeId>,
    urgent_until: Mutex<BTreeMap<NodeId, Duration>>,
}

impl CommitNotices {
    /// Creates the record of a node that has sent nothing yet.
    pub fn new(busy_from: usize) -> Self {
        Self { busy_from, notices: Frequency::default(), urgent_until: Mutex::default() }
    }

    /// Records that a member has sent a proposal or a linearizable read.
    pub fn note_request(&self, member: NodeId, now: Duration) {
        let mut urgent = self.urgent_until.lock().unwrap_or_else(PoisonError::into_inner);
        urgent.retain(|_, until| *until > now);
        urgent.insert(member, now + URGENT_FOR);
    }

    /// Counts a notice, and returns whether it may wait.
    pub(super) fn may_wait(&self, member: NodeId, now: Duration) -> bool {
        let is_busy = self.notices.is_frequent(member, self.busy_from, now);
        let urgent = self.urgent_until.lock().unwrap_or_else(PoisonError::into_inner);
        is_busy && urgent.get(&member).is_none_or(|until| *until <= now)
    }
}

/// Returns `appends` without each one that `may_wait` and is followed by another in time.
pub(super) fn coalesce<T>(
    appends: impl Stream<Item = T> + Unpin,
    clock: Arc<dyn Clock>,
    may_wait: impl Fn(&T) -> bool,
) -> impl Stream<Item = T> {
    stream::unfold((appends.fuse(), clock, may_wait), |(mut appends, clock, may_wait)| async move {
        let mut append = appends.next().await?;
        if may_wait(&append) {
            tokio::select! {
                biased;
                next = appends.next() => append = next.unwrap_or(append),
                () = clock.sleep(DELAY_MAX) => {}
            }
        }
        Some((append, (appends, clock, may_wait)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::real::SystemClock;

    #[tokio::test(start_paused = true)]
    async fn notice_is_dropped_only_for_a_later_append() {
        let appends = stream::iter(["entry 1", "commit 1", "entry 2", "commit 2"]).chain(stream::pending());
        let sent = coalesce(appends, Arc::new(SystemClock::default()), |append| append.starts_with("commit"));
        assert_eq!(sent.take(3).collect::<Vec<_>>().await, ["entry 1", "entry 2", "commit 2"]);
    }

    #[test]
    fn notice_waits_only_at_a_busy_leader_and_not_after_a_request() {
        let notices = CommitNotices::new(1);
        let may_wait = |now| notices.may_wait(NodeId(2), now);
        assert_eq!([Duration::ZERO; 2].map(may_wait), [false, true]);
        notices.note_request(NodeId(2), Duration::ZERO);
        assert_eq!([Duration::ZERO, URGENT_FOR].map(may_wait), [false, true]);
    }
}
