//! A segment's rules, and the orders to its agent (R20).

use std::time::Duration;

use cairn_client_protocol::api::steer::{
    AdvanceOrder, AwaitOrder, PostOrder, Posted, SetRule, ShowSteering, ShownSafetyPin, Steered,
};
use cairn_client_protocol::api::{Code, Error, POLL};
use cairn_client_protocol::backoff::Backoff;
use cairn_store::id::SegmentId;
use cairn_store::level::Level;
use cairn_store::meta::{Command, Rejection, State, SteerCommand};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::steering::{Order, OrderStep, Rules, Stage, Task};

use crate::cluster::propose::needs_upgrade;
use crate::raft::rpc;
use crate::service::Service;
use crate::service::errors::{self, explain, no_such_name, no_such_node};
use crate::service::step::propose_step;

/// Maximum size of the labels in one reply, in bytes. They fit into a frame even if JSON escapes every character.
const SHOWN_LABEL_BYTES_MAX: usize = 1 << 20;
/// Time for which the target of a move is asked for its agent. A node looks for new agents every second.
const FIND_AGENT_MAX: Duration = Duration::from_secs(2);
const FIND_AGENT_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));

impl Service {
    /// Returns a segment's rules, and one page of the labels of its versions.
    ///
    /// # Errors
    /// There is no quorum, or no such name.
    pub async fn show_steering(&self, request: ShowSteering) -> Result<Steered, Error> {
        self.steering_within(request, SHOWN_LABEL_BYTES_MAX).await
    }

    /// Returns a segment's rules, and at most `bytes_max` of its labels.
    pub(crate) async fn steering_within(&self, request: ShowSteering, bytes_max: usize) -> Result<Steered, Error> {
        let ShowSteering { name, labels_up_to, wait } = request;
        let state = self.core.cluster.read(self.deadline(wait)).await?.state;
        let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
        let mut shown = Steered::default();
        let mut bytes = 0;
        for (version, _) in segment.versions.range(..=labels_up_to.unwrap_or(segment.head)).rev() {
            let Some(labels) = state.labels_of(segment.id, *version) else { continue };
            bytes += labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            if bytes > bytes_max {
                shown.more_labels = Some(*version);
                break;
            }
            shown.labels.insert(*version, labels.clone());
        }
        let application = state.applications.get(&segment.id);
        let pins =
            state.safety_pins_of(segment).map(|(version, pin)| (version, ShownSafetyPin::new(pin.cause, pin.since)));
        Ok(Steered {
            rules: rules_of(&state, segment.id),
            agent_pins: application.map(|application| application.pins.clone()).unwrap_or_default(),
            fell_back: application.and_then(|application| application.fell_back),
            safety_pins: pins.collect(),
            ..shown
        })
    }

    pub(crate) async fn set_rule(&self, SetRule { request, name, rule, wait }: SetRule) -> Result<Rules, Error> {
        let set = |request, segment| Command::Steer(SteerCommand::Set { request, segment, rule: rule.clone() });
        self.change(&name, request, &format!("set {rule:?}"), wait, set).await?;
        let state = self.core.cluster.read(self.deadline(wait)).await.map_err(Error::unknown)?.state;
        Ok(state.by_name(&name).map(|segment| rules_of(&state, segment.id)).unwrap_or_default())
    }

    pub(crate) async fn post_order(&self, request: PostOrder) -> Result<Posted, Error> {
        let PostOrder { request: order, name, task, dry_run, wait } = request;
        let (core, deadline, step) = (&self.core, self.deadline(wait), order.step("post"));
        let state = self.read_steerable(deadline).await?;
        let reply = match state.answer(step) {
            Some(reply) => reply.clone(),
            None => {
                let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
                state.check_task(segment, &task).map_err(|rejection| explain(core, &name, &rejection))?;
                if state.lease(segment.id).is_none() {
                    return Ok(Posted::Unleased);
                }
                if let Task::Move(target) = &task {
                    self.check_agent(&state, &name, target).await?;
                }
                if dry_run {
                    return Ok(Posted::Order(order));
                }
                let segment = segment.id;
                let post =
                    |request| Command::Steer(SteerCommand::Post { request, segment, order, task: task.clone() });
                propose_step(core, self.caller.who(), &name, step, deadline, post).await?
            }
        };
        match reply {
            Err(Rejection::NoLease) => Ok(Posted::Unleased),
            reply => errors::answer(core, &name, reply).map(|_| Posted::Order(order)),
        }
    }

    /// Checks that an agent on the target would start the application.
    async fn check_agent(&self, state: &State, name: &Name, target: &NodeName) -> Result<(), Error> {
        let (core, node) = (&self.core, state.node_named(target).ok_or_else(|| no_such_node(target))?.id);
        let (until, mut backoff) = (self.deadline(FIND_AGENT_MAX), FIND_AGENT_BACKOFF);
        loop {
            let ask = |peer: rpc::PeerClient| async move { peer.runs_agent(rpc::context(), name.clone()).await };
            let runs = if node == core.me() {
                Ok(core.agents.runs(name))
            } else {
                core.cluster.links.ask(node, FIND_AGENT_MAX, ask).await
            };
            match runs {
                Ok(true) => return Ok(()),
                _ if core.env.clock.now() < until => core.env.clock.sleep(backoff.next_delay()).await,
                Ok(false) => {
                    let message = format!("cannot move {name}: no agent for it runs on node {target}");
                    return Err(
                        Error::new(Code::Conflict, message).hint(format!("start `cairn run {name} --standby` there"))
                    );
                }
                Err(error) => {
                    let message = format!("cannot move {name}: node {target} does not reply: {error}");
                    return Err(Error::new(Code::Conflict, message).hint("see `cairn node ls`"));
                }
            }
        }
    }

    pub(crate) async fn advance_order(&self, request: AdvanceOrder) -> Result<Option<Order>, Error> {
        let AdvanceOrder { name, order: id, step, wait } = request;
        let (core, deadline) = (&self.core, self.deadline(wait));
        let segment = self.read_steerable(deadline).await?.by_name(&name).ok_or_else(|| no_such_name(&name))?.id;
        let is_waiting = step == OrderStep::Extend;
        // The entry is accepted even on a full disk, so it must be small.
        let step = step.shortened();
        let command = Command::Steer(SteerCommand::Advance { segment, order: id, step }).by(self.caller.who());
        errors::answer(core, &name, core.cluster.propose_and_see(command, deadline).await?)?;
        let find = |state: &State| {
            let order = state.steering.get(&segment)?.order.as_ref().filter(|order| order.id == id)?;
            let has_ended = matches!(order.stage, Stage::Done { .. } | Stage::Failed(_));
            (has_ended || order.is_pending(state.time)).then(|| order.clone())
        };
        if is_waiting {
            self.until(POLL.min(wait / 2), |state| find(state).is_none_or(|order| !order.is_pending(state.time)))
                .await;
        }
        Ok(find(&core.now().state))
    }

    pub(crate) async fn await_order(
        &self,
        AwaitOrder { name, epoch, wait }: AwaitOrder,
    ) -> Result<Option<Order>, Error> {
        let find = |state: &State| {
            state.pending_order(state.by_name(&name).filter(|segment| segment.epoch == epoch)?.id).cloned()
        };
        self.until(wait.min(crate::service::WAIT_MAX), |state| find(state).is_some()).await;
        Ok(find(&self.core.now().state))
    }

    /// Waits until this node's applied state satisfies `is_reached`, for at most `limit`.
    async fn until(&self, limit: Duration, is_reached: impl Fn(&State) -> bool) {
        let mut view = self.core.cluster.view.clone();
        self.core.env.timeout(limit, async { drop(view.wait_for(|view| is_reached(&view.state)).await) }).await;
    }

    /// Returns the current state, if the cluster's level allows orders and rollbacks.
    pub(crate) async fn read_steerable(&self, deadline: Duration) -> Result<State, Error> {
        let state = self.core.cluster.read(deadline).await?.state;
        if state.level < Level::STEERING { Err(needs_upgrade(Level::STEERING)) } else { Ok(state) }
    }
}

fn rules_of(state: &State, segment: SegmentId) -> Rules {
    state.steering.get(&segment).map(|steering| steering.rules.clone()).unwrap_or_default()
}
