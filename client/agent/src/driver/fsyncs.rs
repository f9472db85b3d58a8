//! The commits for which the command's fsyncs wait, with `--sync` (R23).
//!
//! They run beside the machine's saves, because those wait for hooks, and a hook may wait for an fsync.

use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::segment::Epoch;
use tokio::time::{Instant, sleep};

use super::saver::Saver;
use crate::host::Host;
use crate::machine::Event;

/// Delays after a failed commit. The retries end with the command, and so at the latest with the lease.
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(10), Duration::from_millis(500));
/// Shortest interval between two successes that are reported to the machine.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The commits of one ownership.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commits {
    epoch: Epoch,
    /// `None` unless the last commit has failed.
    backoff: Option<Backoff>,
}

impl Commits {
    pub(super) fn new(epoch: Epoch) -> Self {
        Self { epoch, backoff: None }
    }

    /// Commits until there is an event for the machine. All fsyncs that arrive during one commit share the next.
    pub(super) async fn serve<H: Host>(mut self, host: &H, saver: &Saver<'_, H>) -> (Self, Event) {
        if let Some(backoff) = &mut self.backoff {
            sleep(backoff.next_delay()).await;
        }
        let report_at = Instant::now() + REPORT_INTERVAL;
        loop {
            host.until_fsync().await;
            let result = saver.commit_fsyncs(self.epoch).await;
            if result.is_err() || self.backoff.is_some() || Instant::now() >= report_at {
                let backoff = result.is_err().then(|| self.backoff.unwrap_or(RETRY_BACKOFF));
                return (Self { backoff, ..self }, Event::Synced(result));
            }
        }
    }
}
