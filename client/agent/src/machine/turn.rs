//! The order in which agents claim a name whose lease has ended: the newest intact files win (R24).
//!
//! A lease also expires during an outage of the quorum. The former owner then has files that no version has, so it
//! claims the name at once, and the standbys wait for it. Otherwise each standby claims after a delay that grows with
//! the number of versions it lacks, and is longer if another standby has [precedence](super::precedence).

use std::time::Duration;

use cairn_client_protocol::api::agent::FormerOwner;
use cairn_store::segment::{Epoch, Version};

use super::event::{Here, Seen};

/// Delay before a claim, for each version that this node lacks.
const DELAY_PER_MISSING_VERSION: Duration = Duration::from_millis(300);
/// Missing versions beyond this number add no delay.
const MISSING_VERSIONS_MAX: u64 = 5;
/// Delay before a claim, if another standby is fitter. It outlasts that one's own delay and a preferred node's head start.
const DELAY_IF_OUTRANKED: Duration = Duration::from_secs(5);
/// Longest wait for a former owner that is alive but does not claim the name.
const HEAD_START_MAX: Duration = Duration::from_secs(60);

/// The next step for a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Keep following the name.
    Follow,
    /// Leave the name to its former owner for now.
    Defer,
    /// Claim the name after this delay.
    Claim(Duration),
}

/// One standby's place in that order.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The epoch whose owner has a head start, and the end of that.
    head_start: Option<(Epoch, Duration)>,
}

impl Turns {
    /// Decides whether this agent follows the name or claims it.
    pub(super) fn next(&mut self, now: Duration, seen: Option<&Seen>, here: Here) -> Turn {
        let Some(seen) = seen else { return Turn::Claim(Duration::ZERO) };
        // A lease held by this node belonged to an earlier agent that has exited: each node runs one agent per name.
        if seen.lease.is_some() && !seen.ours {
            return Turn::Follow;
        }
        if matches!(here, Here::Ours { .. }) {
            return Turn::Claim(Duration::ZERO);
        }
        if self.defers(now, seen) {
            return Turn::Defer;
        }
        let number = |version: Option<Version>| version.map_or(0, |version| version.0);
        let missing = number(seen.head).saturating_sub(number(seen.received)).min(MISSING_VERSIONS_MAX);
        let rank = if seen.is_outranked { DELAY_IF_OUTRANKED } else { Duration::ZERO };
        Turn::Claim(rank + DELAY_PER_MISSING_VERSION * u32::try_from(missing).unwrap_or(u32::MAX))
    }

    fn defers(&mut self, now: Duration, seen: &Seen) -> bool {
        let begun = self.head_start.filter(|(epoch, _)| *epoch == seen.epoch);
        self.head_start = match seen.former_owner {
            FormerOwner::Returning => begun.or(Some((seen.epoch, now + HEAD_START_MAX))),
            // One late reply neither starts a wait nor ends it.
            FormerOwner::Silent => begun,
            FormerOwner::Gone => return false,
        };
        self.head_start.is_some_and(|(_, until)| now < until)
    }
}
