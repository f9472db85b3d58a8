//! Steering a segment: its rules, moves and rollbacks.
//!
//! A name without a lease is moved or rolled back directly. Otherwise the task becomes an order in the replicated
//! state (R20):
//!
//! ```text
//! operator   post ──► extend, extend, …  until the order has ended, or give up
//! agent        └──► accept ──► stop the command ──► save ──┬─► accept again, release; the target's agent claims
//!                                                          └─► roll back, load, start the command
//! ```
//!
//! Before a move stops the command, the agent waits until the target's agent has verified its files.

use std::time::Duration;

use cairn_client_files::replaced::Replaced;
use cairn_client_protocol::api::steer::{
    AdvanceOrder, AwaitOrder, PostOrder, Posted, RollBack, SetRule, ShowSteering, Steered,
};
use cairn_client_protocol::api::{Code, Error, Progress, Saved};
use cairn_client_protocol::fault::Fault;
use cairn_store::id::RequestId;
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::{Order, OrderStep, RetentionChange, Rule, Rules, Stage, Task, epoch_after_rollback};
use tokio::time::{Instant, sleep};

use crate::connection::Client;
use crate::connection::poll::POLL_MIN;
use crate::load::LoadOptions;

/// Time within which an agent must accept an order.
const ACCEPT_MAX: Duration = Duration::from_secs(5);
/// Time that the target of a move may take to verify its files and load them again, and further time for each MiB.
const VERIFY_MAX: Duration = Duration::from_secs(60);
const VERIFY_PER_MIB: Duration = Duration::from_secs(1);

/// The result of a move or a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Executed {
    /// The segment's epoch afterwards.
    pub epoch: Epoch,
    /// The newest version afterwards.
    pub head: Option<Version>,
    /// Whether an agent stopped its command for it.
    pub by_agent: bool,
}

impl Client {
    /// Returns a segment's rules and the labels of its versions. A node of release 0.1.0 knows neither.
    pub async fn steering(&self, name: &Name) -> Result<Steered, Error> {
        let request = |labels_up_to| ShowSteering { name: name.clone(), labels_up_to, wait: self.wait() };
        let mut steered = self.send(&request(None)).await?;
        while let Some(next) = steered.more_labels {
            let page = self.send(&request(Some(next))).await?;
            steered.labels.extend(page.labels);
            steered.more_labels = page.more_labels.filter(|older| *older < next);
        }
        Ok(steered)
    }

    /// Changes some rules of a segment's retention, and keeps its others.
    pub async fn change_retention(&self, name: &Name, change: RetentionChange) -> Result<(), Error> {
        if change == RetentionChange::default() {
            return Ok(());
        }
        let request = ShowSteering { name: name.clone(), labels_up_to: None, wait: self.wait() };
        let before = self.send(&request).await?.rules.retention;
        let after = change.apply_to(before);
        if after != before {
            self.set_rule(name, Rule::Retention(after)).await?;
        }
        Ok(())
    }

    /// Replaces one of a segment's rules, and returns all of them.
    pub async fn set_rule(&self, name: &Name, rule: Rule) -> Result<Rules, Error> {
        let (request, wait) = (self.new_request(), self.wait_in_all());
        let is_new = matches!(rule, Rule::Keep(_));
        match self.send(&SetRule { request, name: name.clone(), rule, wait }).await {
            // A node of 0.2.0 cannot parse that rule.
            Err(error)
                if is_new && error.code == Code::Invalid && self.level_below(Level::TRIMMING).await.is_some() =>
            {
                let message = format!("this rule needs a finished upgrade to {}", Level::TRIMMING.release());
                Err(Error::new(Code::Conflict, message).hint("see `cairn cluster upgrade`"))
            }
            reply => reply,
        }
    }

    /// Makes `node` the owner. The newest version is loaded there first, so a running application stays up meanwhile.
    ///
    /// # Errors
    /// The node cannot take the name, or the agent did not hand it over within the client's time-out.
    pub async fn move_to(&self, name: &Name, node: &NodeName) -> Result<Executed, Fault> {
        let (summary, task) = (self.show(name).await?.summary, Task::Move(node.clone()));
        let is_leased = self.post(name, &task, true).await? != Posted::Unleased;
        if summary.owner.as_ref() == Some(node) {
            return Ok(Executed { epoch: summary.epoch, head: summary.head, by_agent: false });
        }
        let replaced = Replaced::default();
        let load = |claim| {
            let (on, request) = (Some(node.clone()), self.new_request());
            self.load_without_file(LoadOptions { on, claim, request, ..LoadOptions::new(name.clone()) }, &replaced)
        };
        if is_leased && summary.head.is_some() {
            load(false).await?;
        }
        match self.post(name, &task, false).await? {
            Posted::Order(order) => {
                let mibs = u32::try_from(summary.size.unwrap_or_default() >> 20).unwrap_or(u32::MAX);
                Ok(self.await_end(name, order, Some((node, VERIFY_MAX + VERIFY_PER_MIB * mibs))).await?)
            }
            Posted::Unleased => {
                let loaded = load(true).await?;
                Ok(Executed { epoch: loaded.epoch, head: Some(loaded.version), by_agent: false })
            }
        }
    }

    /// Commits the bytes of `version` as the newest version, through the agent if the name has a lease.
    ///
    /// # Errors
    /// The version has no good copy, or the agent did not finish within the client's time-out.
    pub async fn roll_back(&self, name: &Name, version: Version) -> Result<Executed, Error> {
        match self.post(name, &Task::RollBack(version), false).await? {
            Posted::Order(order) => self.await_end(name, order, None).await,
            Posted::Unleased => {
                let saved = self.commit_rollback(name, version, None).await?;
                Ok(Executed { epoch: epoch_after_rollback(saved.epoch), head: Some(saved.version), by_agent: false })
            }
        }
    }

    /// Waits for an order to the agent that owns the name in `epoch`, and accepts it. `None` if there was none within
    /// half the client's time-out.
    pub async fn accept_order(&self, name: &Name, epoch: Epoch) -> Result<Option<Order>, Error> {
        let request = AwaitOrder { name: name.clone(), epoch, wait: self.wait() / 2 };
        let Some(order) = self.send(&request).await? else { return Ok(None) };
        let order = self.advance_order(name, order.id, OrderStep::Accept(epoch)).await?;
        Ok(order.filter(|order| order.stage == Stage::Accepted))
    }

    /// Changes an order, and returns it. `None` if it has expired or was replaced.
    pub async fn advance_order(
        &self,
        name: &Name,
        order: RequestId,
        step: OrderStep,
    ) -> Result<Option<Order>, Error> {
        self.send(&AdvanceOrder { name: name.clone(), order, step, wait: self.wait() }).await
    }

    /// Commits a rollback, for an agent as part of its `order`. The holders verify their copies first, which may take
    /// longer than the client's time-out. The node ends the request if they make no progress.
    pub async fn commit_rollback(
        &self,
        name: &Name,
        version: Version,
        order: Option<RequestId>,
    ) -> Result<Saved, Error> {
        let request =
            RollBack { request: self.new_request(), name: name.clone(), version, order, wait: self.wait_in_all() };
        let mut polled = self.send(&request).await?;
        loop {
            match polled {
                Progress::Done(saved) => return Ok(saved),
                Progress::Running { .. } => sleep(POLL_MIN).await,
            }
            polled =
                self.send(&request).await.map_err(|error| if error.retryable { error.unknown() } else { error })?;
        }
    }

    async fn post(&self, name: &Name, task: &Task, dry_run: bool) -> Result<Posted, Error> {
        let (request, wait) = (self.new_request(), self.wait_in_all());
        self.send(&PostOrder { request, name: name.clone(), task: task.clone(), dry_run, wait }).await
    }

    /// Keeps an order alive until it ends. Gives it up if no agent accepts it, or after the client's time-out.
    /// `target` is that of a move, with the longest time for which its verification postpones the time-out.
    async fn await_end(
        &self,
        name: &Name,
        id: RequestId,
        mut target: Option<(&NodeName, Duration)>,
    ) -> Result<Executed, Error> {
        let posted = Instant::now();
        let (mut begun, mut given_up) = (posted, None::<Error>);
        loop {
            let step = given_up.as_ref().map_or(OrderStep::Extend, |error| OrderStep::Fail(error.message.clone()));
            let order = self.advance_order(name, id, step).await.map_err(Error::unknown)?;
            if let Some((node, limit)) = target
                && order.as_ref().is_some_and(|order| order.stage == Stage::Accepted)
            {
                let standby = self.standby_on(name, node).await.ok().flatten().filter(|standby| standby.eligible);
                if let Some(verification) = standby.and_then(|it| it.verification).filter(|it| it.order == Some(id)) {
                    begun = Instant::now();
                    target = target.filter(|_| !verification.is_done && posted.elapsed() < limit);
                }
            }
            let hint = format!("see `cairn show {name}` and the agent's output");
            match order.map(|order| order.stage) {
                Some(Stage::Done { epoch, head }) => {
                    return Ok(Executed {
                        epoch,
                        head: Some(head).filter(|head| *head != Version::NONE),
                        by_agent: true,
                    });
                }
                Some(Stage::Failed(why)) => {
                    return Err(
                        given_up.unwrap_or_else(|| Error::new(Code::Conflict, format!("{name}: {why}")).hint(hint))
                    );
                }
                Some(Stage::Posted) if begun.elapsed() >= ACCEPT_MAX.min(self.timeout()) => {
                    given_up = Some(unanswered(name))
                }
                Some(Stage::Accepted) if begun.elapsed() >= self.timeout() => {
                    let message = format!(
                        "the agent of {name} did not finish within {}",
                        humantime::format_duration(self.timeout())
                    );
                    given_up = Some(Error::unavailable(message).hint(format!("{hint}, or raise --timeout")));
                }
                Some(Stage::Posted | Stage::Accepted) => {}
                None => {
                    return Err(Error::unavailable(format!("the order for {name} has expired")).hint(hint).unknown());
                }
            }
        }
    }
}

fn unanswered(name: &Name) -> Error {
    Error::new(Code::Conflict, format!("{name} has a lease, and its holder did not answer; nothing was changed"))
        .hint("check that the owner's node is up and runs `cairn run` 0.2.0 or newer, or stop the lease's holder")
}
