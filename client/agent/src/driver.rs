//! The agent's driver: executes the actions of the [machine](super::machine), and feeds events back to it.
//!
//! Most actions start an operation, whose result is a later event. At most one request about the name, one save and one
//! health check are pending, so a signal or the loss of the lease never waits for the cluster.
//!
//! - `agent`: the configuration, and the values that operations share; `slot`: a pending operation;
//!   `watches`: the waits that last for a phase;
//! - `name`: looks up, loads, claims and releases the name; `renewal`: renews its lease; `scrub`: verifies a standby's files;
//! - `evidence`: collects the facts for the decision at a start; `branch`: records them for the next one;
//! - `saver`: saves the state, or a `snapshot`; `task`: moves and rollbacks that operators order;
//! - `versions`: retains and pins older versions, and goes back to one; `reports`: records the agent's events in the cluster;
//! - `fsyncs`: commits the writes for which the command waits; `commit_log`: does that without a version;
//! - `outage`: finds a deputy when the agent's own node cannot save, and notices its replacement;
//!   `rivals`: compares this machine with the standbys.

mod agent;
mod branch;
mod commit_log;
mod evidence;
mod fsyncs;
mod name;
mod outage;
mod renewal;
mod reports;
mod rivals;
mod saver;
mod scrub;
mod slot;
mod snapshot;
mod task;
mod versions;
mod watches;

use std::collections::VecDeque;
use std::time::Duration;

use cairn_client_protocol::api::apps::Disruption;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::lease::Moment;
use cairn_store::application::Report;
use cairn_store::id::RequestId;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::RetentionChange;
use futures::future::LocalBoxFuture;
use tokio::time::timeout;

use super::host::{Clock, GuardMessage, GuardedCommand, Hook, Host, MachineStep};
use super::machine::{Action, Capture, Cut, Ended, Event, Exit, Look, Machine, Order, Task, Topic};
use agent::Agent;
use fsyncs::Commits;
use name::{Claim, Follower};
use outage::Outage;
use renewal::Keeper;
use reports::Reports;
use saver::{SaveOrder, Saver};
use scrub::Scrubber;
use slot::{Slot, or_pending};
use watches::{Finding, Watches};

pub use agent::{AgentConfig, REQUEST_MAX, SaveTerms};

/// Longest time for which a glance at the state may delay a signal.
const GLANCE_MAX: Duration = Duration::from_secs(1);

/// A source of orders for the agent: signals, or a cluster manager.
pub trait Orders {
    /// Waits for the next order. Must be cancel-safe.
    fn next(&mut self) -> LocalBoxFuture<'_, Order>;

    /// Receives the machine after each event.
    fn observe(&mut self, _machine: &Machine) {}
}

/// Runs an agent until it ends.
pub async fn run<H: Host>(host: &H, config: AgentConfig, orders: &mut dyn Orders) -> Exit {
    let agent = Agent::new(host, config);
    let (follower, saver) = (Follower::new(&agent), Saver::new(&agent));
    let outage = Outage::new(&agent);
    let scrubber = Scrubber::new(&agent);
    let (settings, name) = (agent.config.settings.clone(), agent.name().clone());
    let (machine, actions) = Machine::start(host.clock().now().since_boot(), settings, name, agent.mark());
    let mut driver = Driver {
        agent: &agent,
        follower: &follower,
        saver: &saver,
        scrubber: &scrubber,
        reports: Reports::new(&agent),
        machine,
        asking: Slot::default(),
        saving: Slot::default(),
        syncing: Slot::default(),
        mount: Slot::default(),
        damage: Slot::default(),
        checking: Slot::default(),
        disruptions: Slot::default(),
        watches: Watches::new(&agent, &outage, &scrubber),
        order: None,
        heartbeat: Slot::default(),
        retention: Slot::default(),
        is_asked_to_end: false,
        // A killed agent could not run its hook.
        hooked: host.unreleased(),
        replies: VecDeque::new(),
        look: None,
        live: false,
        keeper: None,
        command: None,
    };
    driver.unhook().await;
    let exit = driver.drive(actions, orders).await.unwrap_or_else(Exit::Fault);
    driver.end_run().await;
    driver.unhook().await;
    if driver.is_asked_to_end || exit == Exit::Done {
        driver.reports.leave();
    }
    driver.reports.flush().await;
    exit
}

/// A running agent.
struct Driver<'a, H: Host> {
    agent: &'a Agent<'a, H>,
    follower: &'a Follower<'a, H>,
    saver: &'a Saver<'a, H>,
    scrubber: &'a Scrubber<'a, H>,
    reports: Reports<'a, H>,
    machine: Machine,
    asking: Slot<'a, Claim>,
    saving: Slot<'a, Event>,
    syncing: Slot<'a, (Commits, Event)>,
    /// The wait for a failure of the mount.
    mount: Slot<'a, ()>,
    /// The wait for a write error, during an ownership.
    damage: Slot<'a, Fault>,
    checking: Slot<'a, Event>,
    /// The wait for a change of the command's service.
    disruptions: Slot<'a, Option<Disruption>>,
    watches: Watches<'a, H>,
    /// The id of the last order.
    order: Option<RequestId>,
    heartbeat: Slot<'a, ()>,
    retention: Slot<'a, ()>,
    is_asked_to_end: bool,
    /// The epoch for which `--on-claim` has run, until `--on-release` has.
    hooked: Option<Epoch>,
    /// The replies to the last actions that were awaited. They are the next events.
    replies: VecDeque<Event>,
    /// Result of the last inspection of the state path.
    look: Option<Look>,
    /// Whether the application was running at that inspection.
    live: bool,
    keeper: Option<Keeper>,
    command: Option<H::Command>,
}

impl<'a, H: Host> Driver<'a, H> {
    async fn drive(&mut self, mut actions: Vec<Action>, orders: &mut dyn Orders) -> Result<Exit, Fault> {
        let (host, mut event) = (self.agent.host, Event::Tick);
        loop {
            orders.observe(&self.machine);
            host.observe(&MachineStep { event: &event, machine: &self.machine, actions: &actions });
            for action in actions {
                if let Action::Exit(exit) = action {
                    return Ok(exit);
                }
                self.act(action).await?;
            }
            self.watches.follow(&self.machine);
            event = self.next(orders).await;
            self.is_asked_to_end |= matches!(event, Event::Order(Order::End(_)));
            if let Some(fault) = versions::lack_of_room(&event) {
                self.reports.add(Report::NoRoom);
                self.agent.note_lack_of_room(fault);
            }
            let was_owner = self.epoch().is_some();
            actions = self.machine.handle(host.clock().now().since_boot(), event.clone());
            if self.epoch().is_none() {
                // The lease is still renewed meanwhile, so the next owner's hook runs after this one.
                self.unhook().await;
                if was_owner {
                    host.end_ownership();
                    self.scrubber.set_used();
                }
                self.keeper = None;
                self.agent.deputy.take();
                self.damage.cancel();
                self.retention.cancel();
            } else if !was_owner {
                self.damage.begin(host.until_damaged());
                if self.agent.config.terms.retention != RetentionChange::default() {
                    self.retention.begin(versions::retain(self.agent));
                }
            }
            if let Some((keeper, segment)) = self.keeper.as_ref().zip(self.machine.segment()) {
                keeper.set_segment(segment);
            }
        }
    }

    /// Returns the epoch in which the agent owns the name.
    fn epoch(&self) -> Option<Epoch> {
        self.machine.owned().map(|(epoch, _)| epoch)
    }

    /// Abandons any save, and runs the hooks that are due: `--after-save`, and `--on-release` if an ownership has begun
    /// since it last ran.
    async fn unhook(&mut self) {
        self.saving.cancel();
        self.syncing.cancel();
        self.saver.after_save(None).await;
        if let Some(epoch) = self.hooked.take() {
            self.agent.run_hook_or_warn(Hook::OnRelease(epoch)).await;
        }
    }

    /// Starts an action. Only starting the command, glancing at its files, signalling it, writing the mark,
    /// declining a task and the last reports of an ownership are awaited here.
    async fn act(&mut self, action: Action) -> Result<(), Fault> {
        let Self { agent, follower, saver, scrubber, order, .. } = *self;
        let (host, (epoch, head)) = (agent.host, self.machine.owned().unwrap_or_default());
        let circumstances = self.machine.circumstances();
        match action {
            Action::Look { wait, path } => {
                self.ask(scrubber.look(wait, move |wait| follower.look(wait, path.then_some(circumstances))));
            }
            Action::Receive { to_path } => self.ask(scrubber.receive(to_path, follower.receive(to_path, head))),
            Action::Review => self.ask(versions::review(agent)),
            Action::GoBack(older) => {
                if older.is_some() {
                    // A late report of a start from the newest version would undo the record of this step.
                    self.reports.clear();
                }
                self.ask(versions::go_back(agent, epoch, older));
            }
            Action::Claim { if_epoch } => self.asking.begin(name::claim(follower, if_epoch)),
            Action::Release(epoch) => {
                // The next claim would make these reports stale.
                self.reports.flush().await;
                self.ask(name::release(agent, epoch));
            }
            Action::Report(report) => self.reports.add(report),

            Action::RollBack(version) => self.ask(task::roll_back(agent, version, order)),
            Action::Confirm => self.ask(task::confirm(agent, order, epoch)),
            Action::Decline(why) => {
                if let Err(error) = task::decline(agent, order, why).await {
                    tracing::warn!("cannot report to the operator: {error}");
                }
            }
            Action::Withdraw(why) => self.ask(async move {
                match task::decline(agent, order, why).await {
                    Ok(()) => follower.look(false, Some(circumstances)).await,
                    Err(error) => Event::Failed(error.into()),
                }
            }),

            Action::Glance => {
                let look = timeout(GLANCE_MAX, host.look(false)).await;
                self.replies.extend(look.ok().flatten().map(Event::Glanced));
            }
            Action::FindWriter { quiet, since_save } => {
                self.saving.begin(async move { Event::OtherWriter(host.find_writer(quiet, since_save).await) });
            }
            Action::Inspect { live } => {
                (self.look, self.live) = (None, live);
                self.saving.begin(saver.inspect(live));
            }
            Action::Cut { pause } => self.saving.begin(async move {
                let (cut, paused) = host.cut(pause).await;
                Event::Cut(cut, paused)
            }),
            Action::Save { ack, cut, origin } => {
                if let Some(Look { writer, .. }) = self.look {
                    self.saving.begin(saver.save(SaveOrder { epoch, ack, cut, origin, writer, live: self.live }));
                }
            }
            Action::AfterSave(version) => self.saving.begin(async move {
                saver.after_save(version).await;
                Event::AfterSaved
            }),
            Action::Heartbeat(version) if self.heartbeat.is_empty() => {
                self.heartbeat.begin(agent.run_hook_or_warn(Hook::Heartbeat(version)));
            }
            Action::Pin(version) => self.saving.begin(versions::pin(agent, version)),
            Action::Safeguard(version, cause) => self.saving.begin(versions::safeguard(agent, version, cause)),
            Action::Unpin(version) => self.saving.begin(versions::unpin(agent, version)),

            Action::Start(version) => self.start(epoch, version).await?,
            Action::CheckHealth => self.checking.begin(async move { Event::Checked(host.check_health().await) }),
            Action::Signal(number) => {
                if let Some(command) = &self.command {
                    command.signal(number).await;
                }
            }
            Action::Kill => match &self.command {
                Some(command) => command.kill().await,
                // The command has ended, or was never started because the lease was lost just before.
                None => self.checking.begin(async { Event::Ended(Ended::default(), None) }),
            },

            Action::Write(mark) => agent.write_mark(mark).await,
            Action::Say(note) => host.say(note),
            Action::Heartbeat(_) | Action::Exit(_) => {}
        }
        Ok(())
    }

    fn ask(&mut self, work: impl Future<Output = Event> + 'a) {
        self.asking.begin(async move { Claim { event: work.await, keeper: None } });
    }

    async fn start(&mut self, epoch: Epoch, version: Option<Version>) -> Result<(), Fault> {
        let host = self.agent.host;
        if self.hooked.replace(epoch).is_none()
            && let Err(why) = host.run_hook(Hook::OnClaim(epoch)).await
        {
            self.replies.push_back(Event::NotStarted(why));
            return Ok(());
        }
        if self.agent.config.settings.capture.is_mounted() {
            // A hook may have changed the loaded files.
            self.agent.check_delivered(host.print().await).await;
        }
        if let Err(fault) = host.mount().await {
            host.unmount().await;
            let hint = fault.hint().map(|hint| format!(" ({hint})")).unwrap_or_default();
            self.replies.push_back(Event::NotStarted(format!("{fault}{hint}")));
            return Ok(());
        }
        branch::on_start(self.agent);
        self.follower.set_used().await;
        self.saver.begin_run(version).await;
        // If the lease is already lost, the keeper reports that as the next event.
        let Some(terms) = self.keeper.as_ref().and_then(Keeper::terms) else {
            self.end_run().await;
            return Ok(());
        };
        self.command = Some(host.start(epoch, version, terms).await?);
        self.mount.begin(host.until_mount_breaks());
        self.disruptions.begin(host.next_disruption(None));
        self.serve_fsyncs(Commits::new(epoch));
        Ok(())
    }

    fn serve_fsyncs(&mut self, commits: Commits) {
        if self.agent.config.settings.capture == Capture::Sync {
            self.syncing.begin(commits.serve(self.agent.host, self.saver));
        }
    }

    /// Waits for the next event.
    async fn next(&mut self, orders: &mut dyn Orders) -> Event {
        if let Some(reply) = self.replies.pop_front() {
            return reply;
        }
        let clock = self.agent.host.clock();
        let wake = self.machine.wake_at().map(|at| clock.sleep_until(Moment::at(at)));
        tokio::select! {
            order = orders.next() => Event::Order(order),
            message = or_pending(self.command.as_mut().map(GuardedCommand::next)) => {
                self.on_guard_message(message).await
            }
            event = or_pending(self.keeper.as_mut().map(Keeper::next)) => event,
            claim = self.asking.next() => self.on_reply(claim).await,
            event = self.saving.next() => self.on_save_step(event),
            (commits, event) = self.syncing.next() => {
                self.serve_fsyncs(commits);
                event
            }
            () = self.mount.next() => {
                self.agent.say(Topic::Stopping, self.epoch(), None, "the mount has failed: killing the command".into());
                if let Some(command) = &self.command {
                    command.kill().await;
                }
                Event::Tick
            }
            fault = self.damage.next() => Event::Damaged(fault),
            event = self.checking.next() => event,
            found = self.disruptions.next() => {
                self.disruptions.begin(self.agent.host.next_disruption(found.clone()));
                Event::Disrupted(found)
            }
            finding = self.watches.next() => self.on_finding(finding),
            event = self.reports.serve() => event,
            () = self.heartbeat.next() => Event::Tick,
            () = self.retention.next() => Event::Tick,
            () = or_pending(wake) => Event::Tick,
        }
    }

    fn on_finding(&mut self, finding: Finding) -> Event {
        let (order, task) = match finding {
            Finding::Order(order, task) => (Some(order), task),
            Finding::Deputy(deputy) => {
                self.agent.deputy.replace(Some(deputy));
                // The command cannot stop while its fsync waits for the local node.
                self.serve_fsyncs(Commits::new(self.epoch().unwrap_or_default()));
                (None, Task::Evacuate)
            }
            Finding::BetterStandby(task) => (None, task),
            Finding::NodeReplaced => return Event::NodeReplaced,
        };
        self.order = order;
        Event::Order(Order::Execute(task))
    }

    /// Checks that the command has outlived a look or a cut. Its crash closes a half-written file before the guard can
    /// report it, and that file must not count as finished.
    fn on_save_step(&mut self, event: Event) -> Event {
        let is_exiting = || self.command.as_ref().is_some_and(GuardedCommand::is_exiting);
        match event {
            Event::Inspected(look) => {
                self.look = look.map(|look| Look { is_exiting: is_exiting(), ..look });
                Event::Inspected(self.look)
            }
            Event::Cut(Cut::Taken(_), paused) if is_exiting() => Event::Cut(Cut::Interrupted, paused),
            event => event,
        }
    }

    /// Records the lease and the newest version from the reply to a request about the name.
    async fn on_reply(&mut self, Claim { event, keeper }: Claim) -> Event {
        if keeper.is_some() {
            self.keeper = keeper;
        }
        self.follower.record_ancestry(&event).await;
        let (version, digest) = match event {
            Event::Claimed { head, .. } => (head, self.follower.digest_of(head).await),
            Event::Received { version, digest, .. } => (version, digest),
            // Otherwise an unchanged half checkpoint could be saved again, without its label.
            Event::WentBack(Some((version, _))) => match self.follower.digest_of(Some(version)).await {
                Some(digest) => (Some(version), Some(digest)),
                None => return event,
            },
            _ => return event,
        };
        // No command runs now, and a late commit would hold the saver.
        self.syncing.cancel();
        self.saver.begin(version, digest, self.follower.labels().await).await;
        event
    }

    async fn on_guard_message(&mut self, message: GuardMessage) -> Event {
        match message {
            GuardMessage::Started { pid } => Event::Started(pid),
            GuardMessage::Stopping => Event::Late,
            GuardMessage::Frozen => Event::Frozen,
            GuardMessage::Thawed => Event::Thawed,
            GuardMessage::Failed(why) => {
                self.end_run().await;
                Event::NotStarted(why)
            }
            GuardMessage::Ended(ended) => {
                if let Some(failure) = self.command.as_ref().and_then(GuardedCommand::guard_failure) {
                    self.agent.say(Topic::Stopping, self.epoch(), None, format!("{failure}: killed the command"));
                }
                self.end_run().await;
                Event::Ended(ended, self.agent.host.print().await)
            }
        }
    }

    /// Drops the command and its mount. A commit in progress continues, so that the next save can be a patch of it.
    async fn end_run(&mut self) {
        self.command = None;
        self.saver.seal_log();
        self.checking.cancel();
        self.disruptions.cancel();
        self.mount.cancel();
        branch::before_unmount(self.agent).await;
        self.agent.host.unmount().await;
    }
}
