//! A pause: the command is suspended for a cut, at most for a limit.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::suspension::{Purpose, Suspension};
use crate::enclosure::Enclosure;
use crate::messages::{PauseEnd, PauseReport};

/// A pause. Dropping it resumes the command.
pub struct Pause<E: Enclosure> {
    /// The agent's number for this pause.
    pub number: u64,
    begun: Instant,
    ends_at: Instant,
    suspension: Suspension<E>,
}

impl<E: Enclosure> Pause<E> {
    /// Prepares a pause of this process's descendants, and of the enclosure.
    pub fn new(number: u64, limit: Duration, enclosure: Option<E>) -> Self {
        let begun = Instant::now();
        Self { number, begun, ends_at: begun + limit, suspension: Suspension::new(Purpose::Cut, enclosure) }
    }

    /// Resumes the command.
    pub fn end(self, mut end: PauseEnd) -> PauseReport {
        if end == PauseEnd::Resumed && self.suspension.is_broken() {
            end = PauseEnd::Failed("another process has thawed the cgroup during the pause".into());
        }
        PauseReport::Ended(end, self.begun.elapsed())
    }

    /// Waits until no process can run, and returns them all. The next call waits for the limit. Cancel-safe.
    pub async fn next(&mut self) -> Result<Vec<i32>, PauseEnd> {
        if self.suspension.is_complete {
            sleep_until(self.ends_at).await;
            return Err(PauseEnd::Expired);
        }
        match timeout_at(self.ends_at, self.suspension.complete()).await {
            Ok(Ok(())) => Ok(self.suspension.processes().map(|pid| pid.as_raw_nonzero().get()).collect()),
            Ok(Err(why)) => Err(PauseEnd::Failed(why)),
            Err(_) => Err(self.suspension.obstacle().map_or(PauseEnd::Expired, PauseEnd::Failed)),
        }
    }
}
