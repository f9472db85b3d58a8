//! Sends the agent's reports to the cluster, in their order and without delaying the agent (R22).

use std::collections::VecDeque;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::application::Report;
use tokio::time::{sleep, timeout};

use super::agent::Agent;
use super::slot::Slot;
use crate::host::Host;

/// Maximum number of waiting reports. The oldest is dropped first.
const WAITING_MAX: usize = 16;
/// Attempts to send a report, and the delays between them.
const TRIES: u32 = 16;
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(30));
/// Interval at which an agent introduces itself while its reports are not recorded, as during an upgrade.
const REJOIN_INTERVAL: Duration = Duration::from_secs(60);
/// Longest time for which waiting reports delay the release of the name, or the agent's exit.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// The reports that the cluster has not confirmed.
pub(super) struct Reports<'a, H> {
    agent: &'a Agent<'a, H>,
    waiting: VecDeque<Report>,
    sending: Slot<'a, bool>,
    /// The delay after a report that was not recorded.
    rejoin: Slot<'a, ()>,
    /// Whether the cluster may know of this agent.
    has_reported: bool,
}

impl<'a, H: Host> Reports<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self {
            agent,
            waiting: VecDeque::new(),
            sending: Slot::default(),
            rejoin: Slot::default(),
            has_reported: false,
        }
    }

    pub(super) fn add(&mut self, report: Report) {
        if self.waiting.len() == WAITING_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(report);
        self.has_reported = true;
    }

    /// Drops the reports that have not been sent.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
        self.sending.cancel();
    }

    /// Reports that the agent exits on purpose.
    pub(super) fn leave(&mut self) {
        if self.has_reported {
            self.add(Report::Left);
        }
    }

    /// Sends all reports, and never returns. Cancel-safe.
    pub(super) async fn serve<T>(&mut self) -> T {
        loop {
            self.send_all().await;
            self.rejoin.next().await;
            self.add(Report::Joined);
        }
    }

    /// Sends reports for at most [`FLUSH_MAX`].
    pub(super) async fn flush(&mut self) {
        // A lost report can only raise an alarm, or delay a step back.
        let _ = timeout(FLUSH_MAX, self.send_all()).await;
    }

    async fn send_all(&mut self) {
        loop {
            if !self.sending.is_empty() && !self.sending.next().await {
                self.rejoin.begin(sleep(REJOIN_INTERVAL));
            }
            let Some(report) = self.waiting.pop_front() else { return };
            self.sending.begin(send(self.agent, report));
        }
    }
}

/// Returns whether the cluster has recorded the report.
async fn send<H: Host>(agent: &Agent<'_, H>, report: Report) -> bool {
    let mut backoff = RETRY_BACKOFF;
    for _ in 0..TRIES {
        match agent.report(&agent.anywhere, report).await {
            Ok(is_recorded) => return is_recorded,
            Err(error) if error.retryable => sleep(backoff.next_delay()).await,
            Err(error) => {
                tracing::debug!(%error, ?report, "a report was refused");
                break;
            }
        }
    }
    false
}
