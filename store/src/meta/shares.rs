//! Decides whether a caller may add to the table of replies (R6), which all callers share.
//!
//! A fixed share would slow down a cluster's only application. A share therefore follows the free room: one caller can
//! take most of the table, and is refused before it is full. The state does not record callers, so each node
//! counts its own proposals.

use std::collections::BTreeMap;

use crate::access::Who;
use crate::meta::apply::request;
use crate::meta::state::{REQUESTS_MAX, REQUESTS_RESERVED};
use crate::meta::{Command, State};
use crate::time::LogTime;

/// A share, as a multiple of the free room. A single caller thus leaves a ninth of the table to the others.
const SHARE_PER_FREE: usize = 8;
/// Leases may also take one of this many parts of their free reserve, however full the rest of the table is.
const RESERVE_PARTS: usize = 4;
/// Resolution of the counts, in milliseconds of log time. With the longest deadline, it bounds their number.
const TICK_MILLIS: u64 = 1000;

/// The owner of a share. A caller's leases have their own, so that its saves cannot make them expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    who: Who,
    is_for_leases: bool,
}

impl Account {
    fn share(self, stored: usize) -> usize {
        let common = (REQUESTS_MAX - REQUESTS_RESERVED).saturating_sub(stored) * SHARE_PER_FREE;
        let reserve = REQUESTS_MAX.saturating_sub(stored).min(REQUESTS_RESERVED);
        common + if self.is_for_leases { reserve / RESERVE_PARTS } else { 0 }
    }
}

/// The refusal of a caller that has used up its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cluster's table of replies is nearly full: this key has added {used}, and its share is now {share}")]
pub struct UsedUp {
    used: usize,
    share: usize,
}

/// The number of unexpired replies that each caller has caused through one node.
#[derive(Debug, Default)]
pub struct Shares {
    used: BTreeMap<Account, usize>,
    by_expiry: BTreeMap<(LogTime, Account), usize>,
}

impl Shares {
    /// Counts a command that is about to be proposed for `who`. Operators, callers without a key and retries of applied
    /// requests are always admitted.
    ///
    /// # Errors
    /// The caller has used up its share.
    pub fn admit(&mut self, state: &State, who: Who, command: &Command) -> Result<(), UsedUp> {
        let is_limited = match who {
            Who::Key(_) => true,
            Who::Application(_) => state.access.is_closed,
            Who::Anonymous | Who::Operator(_) => false,
        };
        let Some(new) = request::of(command).filter(|it| is_limited && state.answer(it.id).is_none()) else {
            return Ok(());
        };
        self.expire(state.time);
        let account = Account { who, is_for_leases: request::room_for(command) >= REQUESTS_MAX };
        self.take(account, new.until, state.answers.len())
    }

    fn take(&mut self, account: Account, until: LogTime, stored: usize) -> Result<(), UsedUp> {
        let share = account.share(stored);
        let used = self.used.entry(account).or_default();
        if *used > share {
            return Err(UsedUp { used: *used, share });
        }
        *used += 1;
        let expiry = LogTime(until.0.div_ceil(TICK_MILLIS).saturating_mul(TICK_MILLIS));
        *self.by_expiry.entry((expiry, account)).or_default() += 1;
        Ok(())
    }

    fn expire(&mut self, now: LogTime) {
        while let Some(oldest) = self.by_expiry.first_entry().filter(|oldest| oldest.key().0 < now) {
            let ((_, account), expired) = oldest.remove_entry();
            if let Some(used) = self.used.remove(&account).filter(|used| *used > expired) {
                self.used.insert(account, used - expired);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;
    use crate::id::{NodeId, RequestId, SegmentId};
    use crate::meta::{Answer, Outcome, Request};
    use crate::segment::{Epoch, Version};

    const UNTIL: LogTime = LogTime(60_000);
    const BUSY: Account = Account { who: Who::Application(NodeId(1)), is_for_leases: false };

    #[test]
    fn flood_through_one_node_or_many_takes_most_of_the_table_and_leaves_room() {
        let room = REQUESTS_MAX - REQUESTS_RESERVED;
        for nodes in [1, 3, 100] {
            let mut flooding: Vec<Shares> = (0..nodes).map(|_| Shares::default()).collect();
            let mut stored = 0;
            while !flooding.is_empty() {
                flooding.retain_mut(|shares| shares.take(BUSY, UNTIL, stored).is_ok());
                stored += flooding.len();
            }
            assert!((room / 9 * 8..room - 300).contains(&stored), "{nodes} nodes have stored {stored}");
        }
    }

    #[test]
    fn leases_keep_a_part_of_the_reserve_when_the_rest_is_full() {
        let leases = Account { is_for_leases: true, ..BUSY };
        assert_eq!([BUSY, leases].map(|account| account.share(REQUESTS_MAX - REQUESTS_RESERVED)), [0, 32_768]);
        assert_eq!(leases.share(REQUESTS_MAX), 0);
    }

    #[test]
    fn used_up_share_refuses_only_its_own_new_requests_until_they_expire() {
        let request = Request { id: RequestId(Uuid::nil()), until: UNTIL };
        let segment = SegmentId(Uuid::nil());
        let pin = Command::Pin { request, segment, version: Version(1) };
        let used = REQUESTS_MAX * SHARE_PER_FREE;
        let mut shares = Shares { used: [(BUSY, used)].into(), by_expiry: [((UNTIL, BUSY), used)].into() };
        let mut state = State { time: UNTIL, ..State::default() };
        assert!(shares.admit(&state, BUSY.who, &pin).is_ok(), "the cluster is open");
        state.access.is_closed = true;
        assert!(shares.admit(&state, BUSY.who, &pin).is_err());
        assert!(shares.admit(&state, Who::Application(NodeId(2)), &pin).is_ok());
        assert!(shares.admit(&state, BUSY.who, &Command::Renew { request, segment, epoch: Epoch(1) }).is_ok());

        let mut answered = state.clone();
        let answer = Answer { until: UNTIL, fingerprint: 0, reply: Ok(Outcome::Done) };
        answered.answers.insert(request.id, Arc::new(answer));
        assert!(shares.admit(&answered, BUSY.who, &pin).is_ok(), "a retry adds no reply");

        state.time = LogTime(UNTIL.0 + 1);
        assert!(shares.admit(&state, BUSY.who, &pin).is_ok());
        assert_eq!(shares.used, [(BUSY, 1)].into());
    }
}
