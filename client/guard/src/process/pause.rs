//! A pause: the command is suspended for a cut, at most for a limit.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::suspension::{Purpose, Suspension};
use crate::messages::{PauseEnd, PauseReport};
use crate::slice::Slice;

/// A pause. Dropping it resumes the command.
pub(super) struct Pause {
    /// The agent's number for this pause.
    pub(super) number: u64,
    begun: Instant,
    ends_at: Instant,
    suspension: Suspension,
}

impl Pause {
    pub(super) fn new(number: u64, limit: Duration, slice: Option<Slice>) -> Self {
        let begun = Instant::now();
        Self { number, begun, ends_at: begun + limit, suspension: Suspension::new(Purpose::Cut, slice) }
    }

    /// Resumes the command.
    pub(super) fn end(self, mut end: PauseEnd) -> PauseReport {
        if end == PauseEnd::Resumed && self.suspension.is_broken() {
            end = PauseEnd::Failed("another process has thawed the cgroup during the pause".into());
        }
        PauseReport::Ended(end, self.begun.elapsed())
    }

    /// Waits until no process can run, and returns them all. The next call waits for the limit. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Vec<i32>, PauseEnd> {
        if self.suspension.is_complete {
            sleep_until(self.ends_at).await;
            return Err(PauseEnd::Expired);
        }
        match timeout_at(self.ends_at, self.suspension.complete()).await {
            Ok(Ok(())) => Ok(self.suspension.processes().map(|pid| pid.as_raw_nonzero().get()).collect()),
            Ok(Err(why)) => Err(PauseEnd::Failed(why)),
            Err(_) => Err(self.suspension.straggler().map_or(PauseEnd::Expired, |process| {
                PauseEnd::Failed(format!("{process} cannot be stopped within --pause-max"))
            })),
        }
    }
}
