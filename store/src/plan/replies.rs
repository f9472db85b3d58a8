//! Decides whether a caller may add to the table of replies (R6), which all callers share.
//!
//! A fixed share would slow down a cluster's only application. A share therefore follows the free room: one caller can
//! take most of the table, but never the rest. The state does not record callers, so each node counts its own proposals.

use std::collections::BTreeMap;

use crate::access::Who;
use crate::meta::apply::request;
use crate::meta::state::{REQUESTS_MAX, REQUESTS_RESERVED};
use crate::meta::{Command, State};
use crate::time::LogTime;

/// A share, as a multiple of the free room. A single caller thus leaves a ninth of the table to the others.
const SHARE_PER_FREE: usize = 8;
/// Smallest share, in replies. It lets leases use their reserve when no other room is left.
const SHARE_MIN: usize = REQUESTS_RESERVED / 16;
/// Resolution of the counts, in milliseconds of log time. With the longest deadline, it bounds their number.
const TICK_MILLIS: u64 = 1000;

/// The owner of a share. A caller's leases have their own, so that its saves cannot make them expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    who: Who,
    is_for_leases: bool,
}

/// The number of unexpired replies that each caller has caused through one node.
#[derive(Debug, Default)]
pub struct Shares {
    used: BTreeMap<Account, usize>,
    by_expiry: BTreeMap<(LogTime, Account), usize>,
}

impl Shares {
    /// Counts a command that is about to be proposed, or returns false if its caller has used up its share. Operators,
    /// the callers of an open cluster and retries of applied requests are always admitted.
    pub fn admit(&mut self, state: &State, command: &Command) -> bool {
        let (who @ (Who::Key(_) | Who::Application(_)), command) = command.unwrapped() else { return true };
        let Some(new) = request::of(command).filter(|it| state.answer(it.id).is_none()) else { return true };
        self.expire(state.time);
        let account = Account { who, is_for_leases: request::room_for(command) >= REQUESTS_MAX };
        self.take(account, new.until, state.answers.len())
    }

    fn take(&mut self, account: Account, until: LogTime, stored: usize) -> bool {
        let free = (REQUESTS_MAX - REQUESTS_RESERVED).saturating_sub(stored);
        let used = self.used.entry(account).or_default();
        if *used >= SHARE_MIN.max(free * SHARE_PER_FREE) {
            return false;
        }
        *used += 1;
        let expiry = LogTime(until.0.div_ceil(TICK_MILLIS).saturating_mul(TICK_MILLIS));
        *self.by_expiry.entry((expiry, account)).or_default() += 1;
        true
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
    fn flood_through_up_to_forty_nodes_takes_most_of_the_table_and_leaves_room() {
        let room = REQUESTS_MAX - REQUESTS_RESERVED;
        for nodes in [1, 3, 40] {
            let mut flooding: Vec<Shares> = (0..nodes).map(|_| Shares::default()).collect();
            let mut stored = 0;
            while !flooding.is_empty() {
                flooding.retain_mut(|shares| shares.take(BUSY, UNTIL, stored));
                stored += flooding.len();
            }
            assert!((room / 9 * 8..room - 1000).contains(&stored), "{nodes} nodes have stored {stored}");
        }
    }

    #[test]
    fn used_up_share_refuses_only_its_own_new_requests_until_they_expire() {
        let request = Request { id: RequestId(Uuid::nil()), until: UNTIL };
        let segment = SegmentId(Uuid::nil());
        let pin = |who| Command::Pin { request, segment, version: Version(1) }.by(who);
        let used = REQUESTS_MAX * SHARE_PER_FREE;
        let mut shares = Shares { used: [(BUSY, used)].into(), by_expiry: [((UNTIL, BUSY), used)].into() };
        let mut state = State::default();
        state.time = UNTIL;
        assert!(!shares.admit(&state, &pin(BUSY.who)));
        assert!(shares.admit(&state, &pin(Who::Application(NodeId(2)))));
        assert!(shares.admit(&state, &Command::Renew { request, segment, epoch: Epoch(1) }.by(BUSY.who)));

        let mut answered = state.clone();
        let answer = Answer { until: UNTIL, fingerprint: 0, reply: Ok(Outcome::Done) };
        answered.answers.insert(request.id, Arc::new(answer));
        assert!(shares.admit(&answered, &pin(BUSY.who)), "a retry adds no reply");

        state.time = LogTime(UNTIL.0 + 1);
        assert!(shares.admit(&state, &pin(BUSY.who)));
        assert_eq!(shares.used, [(BUSY, 1)].into());
    }
}
