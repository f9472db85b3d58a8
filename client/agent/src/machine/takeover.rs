//! Measures a takeover on the standby's own clock, from what it has seen of the former owner. No decision depends on it.

use std::time::Duration;

use cairn_client_protocol::api::apps::{Takeover, TakeoverCause};
use cairn_store::segment::{Epoch, Version};

use super::event::{Event, Seen};

/// The measurement.
#[derive(Debug, Default)]
pub(super) struct TakeoverTimer {
    former: Option<Ownership>,
    /// The takeover with which the current ownership has begun.
    pub(super) last: Option<Takeover>,
}

/// The ownership of another node.
#[derive(Debug)]
struct Ownership {
    epoch: Epoch,
    /// The longest remaining time of its lease, which is nearly the whole duration.
    lease: Duration,
    head: Option<Version>,
    /// Arrival of `head`. `None` if it was there at the first look.
    saved_at: Option<Duration>,
    is_synced: bool,
    end: Option<(TakeoverCause, Duration)>,
}

impl TakeoverTimer {
    pub(super) fn record(&mut self, now: Duration, event: &Event) {
        match event {
            Event::Seen(Some(seen), _) if !seen.ours => self.follow(now, seen),
            Event::Claimed { epoch, .. } => {
                self.last = None;
                self.former.take_if(|former| former.epoch.next() != *epoch);
            }
            Event::Started(_) => self.last = self.former.take().and_then(|former| former.until(now)).or(self.last),
            _ => {}
        }
    }

    fn follow(&mut self, now: Duration, seen: &Seen) {
        let Seen { epoch, head, is_synced, .. } = *seen;
        let first = seen.lease.map(|lease| Ownership { epoch, lease, head, saved_at: None, is_synced, end: None });
        self.former = self.former.take().filter(|former| former.epoch == epoch).or(first);
        let Some(former) = &mut self.former else { return };
        if std::mem::replace(&mut former.head, head) != head {
            former.saved_at = Some(now);
        }
        let cause = if seen.owner.is_some() { TakeoverCause::Expiry } else { TakeoverCause::Release };
        former.end = former.end.or(Some((cause, now))).filter(|_| seen.lease.is_none());
        former.lease = former.lease.max(seen.lease.unwrap_or_default());
        former.is_synced = is_synced;
    }
}

impl Ownership {
    fn until(self, started_at: Duration) -> Option<Takeover> {
        let millis = |from, to: Duration| u64::try_from(to.saturating_sub(from).as_millis()).unwrap_or(u64::MAX);
        let (cause, ended_at) = self.end?;
        let (since, lost_ms) = match cause {
            // An owner that is only cut off keeps running for most of its lease.
            TakeoverCause::Expiry => {
                (ended_at.saturating_sub(self.lease), self.saved_at.map(|at| millis(at, ended_at)))
            }
            // Only the former owner knows whether it has saved its last state.
            TakeoverCause::Release => (ended_at, None),
        };
        Some(Takeover {
            cause,
            length_ms: millis(since, started_at),
            // Zero stands for `--sync`. The node passes it on only if it has the proof.
            lost_ms: if self.is_synced { Some(0) } else { lost_ms.map(|lost| lost.max(1)) },
            unproven: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::id::SegmentId;

    use super::*;
    use crate::machine::Here;

    fn look(head: u64, lease: Option<u64>, is_synced: bool) -> Event {
        let seen = Seen {
            segment: SegmentId(Default::default()),
            epoch: Epoch(1),
            ours: false,
            owner: "n2".parse().ok(),
            lease: lease.map(Duration::from_secs),
            former_owner: Default::default(),
            is_outranked: false,
            head: Some(Version(head)),
            is_synced,
            received: None,
            pinned: Default::default(),
        };
        Event::Seen(Some(seen), Here::Copy)
    }

    /// Each look has its second, the head, and the seconds that remain of the lease. The command starts at second 21.
    fn measure(looks: &[(u64, u64, Option<u64>)], is_synced: bool) -> Option<(u64, Option<u64>)> {
        let mut timer = TakeoverTimer::default();
        for &(second, head, lease) in looks {
            timer.record(Duration::from_secs(second), &look(head, lease, is_synced));
        }
        timer.record(Duration::from_secs(21), &Event::Started(1));
        timer.last.map(|takeover| (takeover.length_ms, takeover.lost_ms))
    }

    #[test]
    fn takeover_counts_from_the_last_renewal_and_its_loss_from_the_last_version() {
        // The first expiry is followed by a revival.
        let looks = [(0, 1, Some(4)), (6, 1, None), (12, 2, Some(5)), (20, 2, None)];
        assert_eq!(measure(&looks, false), Some((6000, Some(8000))));
        assert_eq!(measure(&looks, true), Some((6000, Some(0))));
        assert_eq!(measure(&looks[2..], false), Some((6000, None)), "the version's age is unknown");
        assert_eq!(measure(&looks[3..], true), None);
    }

    /// Such a rollback may have abandoned a commit log.
    #[test]
    fn loss_is_unknown_after_a_rollback_without_an_owner() {
        let mut rolled_back = look(2, None, true);
        if let Event::Seen(Some(seen), _) = &mut rolled_back {
            seen.epoch = cairn_store::steering::epoch_after_rollback(seen.epoch);
        }
        let mut timer = TakeoverTimer::default();
        for event in [look(1, Some(5), true), look(1, None, true), rolled_back, Event::Started(1)] {
            timer.record(Duration::ZERO, &event);
        }
        assert_eq!(timer.last, None);
    }
}
