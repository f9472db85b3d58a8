//! Notices that the agent's own node is down, hung, full or replaced, and finds a deputy that can still save the state
//! (R22).

use std::cell::Cell;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_store::application::{OwnerReport, Report};
use cairn_store::segment::Epoch;
use tokio::time::sleep;

use super::agent::Agent;
use crate::host::{Clock, Host};

/// Interval between two checks of the node, and the time-out of each.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a standby checks whether its node was replaced.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive saves that a working node may refuse for lack of room.
const REFUSALS_MAX: u32 = 1;
/// Delays after failed hand-overs in one outage. Each attempt interrupts the application.
const ATTEMPT_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(60), Duration::from_secs(3600));

/// The agent's watch on its own node.
pub(super) struct Outage<'a, H> {
    agent: &'a Agent<'a, H>,
    probe: Client,
    /// The next hand-over. `None` while the node works.
    next: Cell<Option<HandOver>>,
}

#[derive(Clone, Copy)]
struct HandOver {
    epoch: Epoch,
    at: Duration,
    backoff: Backoff,
}

impl<'a, H: Host> Outage<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self { agent, probe: agent.host.local_client(PROBE_INTERVAL), next: Cell::default() }
    }

    /// Waits until the node has failed for `--hand-over-after` and a deputy is named. Returns a client of the deputy.
    pub(super) async fn until_deputy(&self, epoch: Epoch) -> Client {
        let Some(after) = self.agent.config.settings.hand_over_after else { return std::future::pending().await };
        let now = || self.agent.host.clock().now().since_boot();
        loop {
            let begun = now();
            let first = HandOver { epoch, at: begun + after, backoff: ATTEMPT_BACKOFF };
            let mut next = self.next.get().filter(|next| next.epoch == epoch).unwrap_or(first);
            let is_down = !self.works().await;
            self.next.set(is_down.then_some(next));
            if is_down && next.at <= now() {
                match self.name_deputy(epoch).await {
                    Ok(Some(deputy)) => {
                        self.agent.host.prepare_hand_over().await;
                        next.at = now() + next.backoff.next_delay();
                        self.next.set(Some(next));
                        return deputy;
                    }
                    Ok(None) => {}
                    Err(error) => tracing::debug!(%error, "cannot name a deputy"),
                }
            }
            sleep((begun + PROBE_INTERVAL).saturating_sub(now())).await;
        }
    }

    /// Waits until the node has lost its data directory.
    pub(super) async fn until_replaced(&self) {
        while !self.agent.host.is_node_replaced() {
            sleep(REPLACEMENT_INTERVAL).await;
        }
    }

    /// Returns whether the node is still the one that owns the name, has space, and reaches a quorum.
    async fn works(&self) -> bool {
        self.agent.host.has_node()
            && self.agent.refusals.get().count <= REFUSALS_MAX
            && self.probe.show_lagging(self.agent.name()).await.is_ok()
    }

    async fn name_deputy(&self, epoch: Epoch) -> Result<Option<Client>, Error> {
        let agent = self.agent;
        let situation = agent.situation(false).await?;
        // That reply proves a quorum, so a node that still fails is at fault itself.
        let is_sick = situation.deputy.is_none() && situation.has_standby && !self.works().await;
        let situation = if is_sick { agent.situation(true).await? } else { situation };
        let Some(deputy) = situation.deputy else { return Ok(None) };
        // The report goes through the deputy, which proves that this machine reaches it.
        let client = agent.anywhere.redirected(deputy.endpoint, agent.client.timeout());
        let is_named = agent.report(&client, Report::Owner(epoch, OwnerReport::Deputy(deputy.node))).await?;
        Ok(is_named.then_some(client))
    }
}
