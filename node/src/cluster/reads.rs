//! Concurrent linearizable reads share one request to the leader.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, MutexGuard};

use crate::raft::types::LogId;

/// The rounds of one node. One runs at a time, and serves every read that arrived before it began.
#[derive(Default)]
pub(super) struct Reads {
    begun: AtomicU64,
    /// The number and the result of the last round that succeeded. Locked during a round.
    last: Mutex<(u64, Option<LogId>)>,
}

/// The next step of a read.
pub(super) enum Next<'a> {
    /// Use this entry, which a later round has found.
    Known(Option<LogId>),
    /// Ask the leader.
    Ask(Round<'a>),
}

/// A round that is running.
pub(super) struct Round<'a>(u64, MutexGuard<'a, (u64, Option<LogId>)>);

impl Reads {
    /// Waits for the rounds ahead of this read.
    pub(super) async fn join(&self) -> Next<'_> {
        // A round that has begun may miss an entry that was committed before this call.
        let earlier = self.begun.load(Ordering::SeqCst);
        let last = self.last.lock().await;
        match *last {
            (round, index) if round > earlier => Next::Known(index),
            _ => Next::Ask(Round(self.begun.fetch_add(1, Ordering::SeqCst) + 1, last)),
        }
    }
}

impl Round<'_> {
    /// Shares the result with the waiting reads.
    pub(super) fn succeed(mut self, index: Option<LogId>) {
        *self.1 = (self.0, index);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn read_uses_only_a_round_that_began_after_it() {
        let reads = Reads::default();
        let Some(Next::Ask(first)) = reads.join().now_or_never() else { panic!("no round has run") };
        let (mut second, mut third) = (pin!(reads.join()), pin!(reads.join()));
        assert!(second.as_mut().now_or_never().is_none() && third.as_mut().now_or_never().is_none());
        first.succeed(None);
        let Some(Next::Ask(round)) = second.now_or_never() else { panic!("the first round is too old") };
        round.succeed(None);
        assert!(matches!(third.now_or_never(), Some(Next::Known(None))));
        assert!(matches!(reads.join().now_or_never(), Some(Next::Ask(_))));
    }
}
