//! The tasks that operators give to the agent: waiting for one, and reporting on it.

use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::apps::Verification;
use cairn_client_protocol::backoff::Backoff;
use cairn_store::id::RequestId;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::{self, Order, OrderStep, Stage};
use tokio::time::sleep;

use super::agent::Agent;
use crate::host::Host;
use crate::machine::{Event, Task, Topic};

/// Time-out of one wait for an order. The node replies after half of it.
const AWAIT_MAX: Duration = Duration::from_secs(60);
/// Delays after a failed wait. A node of release 0.1.0 refuses each one.
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(100), Duration::from_secs(2));
/// Number of consecutive searches that must find another writer, and the delay between them. A short job ends meanwhile.
const WRITER_SEARCHES: u32 = 3;
const WRITER_SEARCH_DELAY: Duration = Duration::from_secs(1);
/// Interval at which the target of a move is checked while it verifies its files.
const TARGET_POLL: Duration = Duration::from_millis(250);

/// Waits for an order and accepts it. Returns its id and its task.
pub(super) async fn next<H: Host>(agent: &Agent<'_, H>, epoch: Epoch) -> (RequestId, Task) {
    let (client, mut backoff) = (agent.host.local_client(AWAIT_MAX), RETRY_BACKOFF);
    loop {
        match client.accept_order(agent.name(), epoch).await {
            Ok(Some(order)) => {
                let task = match order.task {
                    steering::Task::Move(_) => Task::HandOver,
                    steering::Task::RollBack(version) => Task::RollBack(version),
                };
                if prepare(agent, &order, epoch).await {
                    return (order.id, task);
                }
            }
            Ok(None) => backoff.reset(),
            Err(error) => tracing::debug!(%error, "cannot wait for an order"),
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Does the checks of an accepted order for which the command need not stop. Returns whether to execute the order.
async fn prepare<H: Host>(agent: &Agent<'_, H>, order: &Order, epoch: Epoch) -> bool {
    if let steering::Task::Move(target) = &order.task
        && !until_verified(agent, target, order.id, epoch).await
    {
        return false;
    }
    let Some(why) = find_lasting_writer(agent).await else { return true };
    let text = format!("it stays where it is, because {why}");
    agent.say(Topic::Waiting, Some(epoch), None, text.clone());
    if let Err(error) = decline(agent, Some(order.id), text).await {
        tracing::warn!("cannot report to the operator: {error}");
    }
    false
}

/// Waits until the target of a move has verified its files. Returns false if the order ends first.
async fn until_verified<H: Host>(agent: &Agent<'_, H>, target: &NodeName, order: RequestId, epoch: Epoch) -> bool {
    let done = Verification { order: Some(order), is_done: true };
    let mut can_verify = false;
    loop {
        let verification = match agent.client.standby_on(agent.name(), target).await {
            Ok(standby) => standby.and_then(|standby| standby.verification),
            // The order is still pending, and is accepted again.
            Err(error) if error.retryable => return false,
            Err(_) => None,
        };
        // An agent or a node of release 0.4.0 reports no verification.
        if verification.is_none() && !can_verify {
            return true;
        }
        can_verify = true;
        if confirm(agent, Some(order), epoch).await != Event::Confirmed(true) {
            return false;
        }
        if verification == Some(done) {
            return true;
        }
        sleep(TARGET_POLL).await;
    }
}

async fn find_lasting_writer<H: Host>(agent: &Agent<'_, H>) -> Option<String> {
    for _ in 1..WRITER_SEARCHES {
        agent.host.find_lasting_writer().await?;
        sleep(WRITER_SEARCH_DELAY).await;
    }
    agent.host.find_lasting_writer().await
}

/// Commits the rollback that `order` asks for.
pub(super) async fn roll_back<H: Host>(agent: &Agent<'_, H>, version: Version, order: Option<RequestId>) -> Event {
    let committed = agent.client.commit_rollback(agent.name(), version, order).await;
    Event::RolledBack(committed.map(|saved| saved.version).map_err(Into::into))
}

/// Checks that the order is still pending.
pub(super) async fn confirm<H: Host>(agent: &Agent<'_, H>, order: Option<RequestId>, epoch: Epoch) -> Event {
    let Some(order) = order else { return Event::Confirmed(false) };
    let now = agent.client.advance_order(agent.name(), order, OrderStep::Accept(epoch)).await;
    Event::Confirmed(now.ok().flatten().is_some_and(|order| order.stage == Stage::Accepted))
}

/// Ends an order that was not executed.
pub(super) async fn decline<H: Host>(
    agent: &Agent<'_, H>,
    order: Option<RequestId>,
    why: String,
) -> Result<(), Error> {
    let Some(order) = order else { return Ok(()) };
    agent.client.advance_order(agent.name(), order, OrderStep::Fail(why)).await.map(drop)
}
