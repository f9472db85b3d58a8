//! The agent's driver: executes the actions of the state machine, and feeds events back to it.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client::agent::machine::{
    Action, Capture, Ended, Event, Exit, Look, Machine, Mark, Order, Settings, Task, Topic,
};
use cairn_client::connection::Client;
use cairn_client::files::tree::Owner;
use cairn_client::protocol::lease::Moment;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use futures::FutureExt;
use futures::future::BoxFuture;
use sd_notify::NotifyState;
use tokio::time::{sleep, timeout};

use super::local_node::Home;
use super::name::{self, Claim, NameWork};
use super::note::Notes;
use super::process::child::GuardedChild;
use super::process::messages::GuardMessage;
use super::process::pauser::PausedTime;
use super::renewal::{Keeper, LeaseState};
use super::saver::{SaveOrder, Saver, Terms};
use super::state::StatePath;
use super::status::StatusReporter;
use super::{hook, task};
use crate::terminal::report::Report;

/// Longest time-out of one request. When it expires, the user is informed that the cluster does not reply.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(10);
/// Time-out for releasing the name.
pub(super) const RELEASE_MAX: Duration = Duration::from_secs(30);

/// Longest time for which a glance at the state may delay a signal.
const GLANCE_MAX: Duration = Duration::from_secs(1);

/// The configuration of one agent.
pub(super) struct AgentConfig {
    pub(super) name: Name,
    pub(super) command: Vec<OsString>,
    /// Working directory of the command. It is kept as a path, because loading a version may replace the directory.
    pub(super) folder: PathBuf,
    /// Lease duration, or `None` to claim the name without a lease.
    pub(super) lease: Option<Duration>,
    pub(super) terms: Terms,
    pub(super) capture: Capture,
    /// Longest pause of the command.
    pub(super) pause_max: Duration,
    /// The signal with which the guard stops the command when the lease runs out.
    pub(super) stop_signal: i32,
    /// The health-check command and its time-out.
    pub(super) health: Option<(String, Duration)>,
    pub(super) timeout: Option<Duration>,
}

impl AgentConfig {
    /// Returns the time-out of one request.
    pub(super) fn request_timeout(&self) -> Duration {
        self.timeout.map_or(REQUEST_MAX, |timeout| timeout.min(REQUEST_MAX))
    }
}

/// State shared by the agent's tasks.
pub(super) struct Agent {
    pub(super) job: AgentConfig,
    pub(super) home: Home,
    /// Client of the local node.
    pub(super) client: Client,
    pub(super) state: StatePath,
    pub(super) notes: Notes,
    pub(super) paused: PausedTime,
    mark: Mutex<Option<Mark>>,
}

impl Agent {
    pub(super) fn new(job: AgentConfig, home: Home, state: StatePath, notes: Notes) -> Self {
        let (client, mark) = (home.client(job.request_timeout()), Mutex::new(state.read_mark()));
        Self { job, home, client, state, notes, paused: PausedTime::default(), mark }
    }

    /// Sets the user and group that own a loaded state.
    pub(super) fn loading_as(self, owner: Owner) -> Self {
        Self { client: self.client.loading_as(owner), ..self }
    }

    /// Returns the contents of the state's marker file.
    pub(super) fn mark(&self) -> Option<Mark> {
        self.mark.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn write_mark(self: &Arc<Self>, mark: Mark) {
        *self.mark.lock().unwrap_or_else(PoisonError::into_inner) = Some(mark.clone());
        let here = Arc::clone(self);
        let written = tokio::task::spawn_blocking(move || here.state.write_mark(&mark)).await;
        if let Ok(Err(fault)) = written {
            // Without the marker, the next agent moves the state aside, so nothing is lost.
            tracing::warn!("{fault}");
        }
    }

    /// Returns the environment variables for the application.
    pub(super) fn variables(&self, own: Option<(Epoch, Option<Version>)>) -> Vec<(&'static str, OsString)> {
        let mut variables = vec![
            ("CAIRN_NAME", self.job.name.to_string().into()),
            ("CAIRN_STATE", self.state.path().into()),
            ("CAIRN_ENDPOINTS", self.home.endpoints.join(",").into()),
        ];
        if let Some((epoch, version)) = own {
            variables.push(("CAIRN_EPOCH", epoch.to_string().into()));
            variables.push(("CAIRN_VERSION", version.unwrap_or_default().to_string().into()));
        }
        variables
    }
}

/// Holds at most one pending operation. Starting another cancels the current one.
struct Slot<T>(Option<BoxFuture<'static, T>>);

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Slot<T> {
    fn begin(&mut self, work: impl Future<Output = T> + Send + 'static) {
        self.0 = Some(work.boxed());
    }

    /// Waits for the result, or forever if the slot is empty. Cancel-safe.
    async fn next(&mut self) -> T {
        let Some(work) = &mut self.0 else { return std::future::pending().await };
        let answer = work.await;
        self.0 = None;
        answer
    }
}

/// A running agent.
pub(super) struct Driver {
    agent: Arc<Agent>,
    machine: Machine,
    name: Arc<NameWork>,
    saver: Arc<Saver>,
    status: StatusReporter,
    /// Pending operations: at most one request about the name, one save and one health check.
    asking: Slot<Claim>,
    saving: Slot<Event>,
    checking: Slot<Event>,
    /// The wait for an operator's order, and the id of the last one.
    tasks: Slot<(RequestId, Task)>,
    order: Option<RequestId>,
    /// The epoch for which `--on-claim` has run, until `--on-release` has.
    hooked: Option<Epoch>,
    /// The replies to the last actions that were awaited. They are the next events.
    replies: VecDeque<Event>,
    /// Whether the agent owned the name after the last event.
    is_owner: bool,
    /// Result of the last inspection of the state path.
    look: Option<Look>,
    /// Whether the application was running at that inspection.
    live: bool,
    keeper: Option<Keeper>,
    ward: Option<GuardedChild>,
    /// The phase last reported to systemd.
    phase: &'static str,
}

/// A source of orders for the agent.
pub(super) trait Orders {
    /// Waits for the next order. Must be cancel-safe.
    async fn next(&mut self) -> Order;

    /// Called when the machine has handled an event.
    fn observe(&mut self, _machine: &Machine) {}
}

impl Driver {
    /// Runs an agent until it ends. Must be called on the main thread: the guard dies with the thread that started it.
    pub(super) async fn run(agent: Agent, settings: Settings, orders: &mut impl Orders) -> Result<u8, Report> {
        let (mark, name, standby) = (agent.mark(), agent.job.name.clone(), settings.standby);
        let (machine, actions) = Machine::start(Moment::now().since_boot(), settings, name, mark);
        let (name, status) = (Arc::new(NameWork::new(&agent)), StatusReporter::new(&agent));
        let mut driver = Self {
            agent: Arc::new(agent),
            machine,
            name,
            saver: Arc::default(),
            status,
            asking: Slot::default(),
            saving: Slot::default(),
            checking: Slot::default(),
            tasks: Slot::default(),
            order: None,
            hooked: None,
            replies: VecDeque::new(),
            is_owner: false,
            look: None,
            live: false,
            keeper: None,
            ward: None,
            phase: "",
        };
        // A killed agent could not run its hook.
        driver.hooked = hook::unreleased(&driver.agent);
        driver.unhook().await;
        let ended = driver.drive(actions, standby, orders).await;
        driver.unhook().await;
        ended
    }

    async fn drive(
        &mut self,
        mut actions: Vec<Action>,
        standby: bool,
        orders: &mut impl Orders,
    ) -> Result<u8, Report> {
        loop {
            orders.observe(&self.machine);
            self.notify(standby);
            for action in actions {
                if let Action::Exit(exit) = action {
                    return report(exit);
                }
                self.act(action).await?;
            }
            self.listen_for_tasks();
            let event = self.next(orders).await;
            actions = self.machine.handle(Moment::now().since_boot(), event);
            let was_owner = std::mem::replace(&mut self.is_owner, self.machine.owned().is_some());
            if !self.is_owner {
                // The lease is still renewed meanwhile, so the next owner's hook runs after this one.
                self.unhook().await;
                if was_owner {
                    self.saver.reader.end_ownership();
                }
                self.keeper = None;
            }
            self.status.update(&self.machine);
        }
    }

    /// Abandons any save, and runs the hooks that are due: `--after-save`, and `--on-release` if an ownership has begun
    /// since it last ran.
    async fn unhook(&mut self) {
        self.saving = Slot::default();
        self.saver.after_save(&self.agent, None).await;
        if let Some(epoch) = self.hooked.take() {
            self.agent.job.terms.hooks.on_release(&self.agent, epoch).await;
        }
    }

    /// Waits for an operator's task in the background, for as long as the machine would take one.
    fn listen_for_tasks(&mut self) {
        match self.machine.owned().filter(|_| self.machine.takes_tasks()) {
            Some((epoch, _)) if self.tasks.0.is_none() => {
                let agent = Arc::clone(&self.agent);
                self.tasks.begin(async move { task::next(&agent, epoch).await });
            }
            Some(_) => {}
            None => self.tasks = Slot::default(),
        }
    }

    /// Starts an action. Only starting the command, glancing at its files, signalling it, writing the marker and
    /// declining a task are awaited here.
    async fn act(&mut self, action: Action) -> Result<(), Report> {
        let (agent, name, saver) = (Arc::clone(&self.agent), Arc::clone(&self.name), Arc::clone(&self.saver));
        let epoch = self.machine.owned().map(|(epoch, _)| epoch).unwrap_or_default();
        let order = self.order;
        match action {
            Action::Look { wait, path } => self.ask(async move { name.look(&agent, wait, path).await }),
            Action::Receive { to_path } => self.ask(async move { name.receive(&agent, to_path).await }),
            Action::GoBack(below) => self.ask(async move { name::go_back(&agent, below).await }),
            Action::RollBack(version) => self.ask(async move { task::roll_back(&agent, version, order).await }),
            Action::Decline(why) => {
                if let Err(error) = task::decline(&agent, order, why).await {
                    tracing::warn!("cannot report to the operator: {error}");
                }
            }
            Action::Withdraw(why) => self.ask(async move {
                match task::decline(&agent, order, why).await {
                    Ok(()) => name.look(&agent, false, true).await,
                    Err(error) => Event::Failed(error.into()),
                }
            }),
            Action::Confirm => self.ask(async move { task::confirm(&agent, order, epoch).await }),
            Action::Release(epoch) => self.ask(async move { name::release(&agent, epoch).await }),
            Action::Claim { if_epoch } => self.asking.begin(async move { name::claim(&agent, if_epoch).await }),
            Action::Inspect { live } => {
                (self.look, self.live) = (None, live);
                self.saving.begin(async move { saver.inspect(&agent, live).await });
            }
            Action::Glance => {
                let look = timeout(GLANCE_MAX, saver.reader.look(&agent, false)).await;
                self.replies.extend(look.ok().flatten().map(Event::Glanced));
            }
            Action::Cut { pause } => self.saving.begin(Arc::clone(&saver.reader).cut(agent, pause)),
            Action::AfterSave(version) => self.saving.begin(async move {
                saver.after_save(&agent, version).await;
                Event::AfterSaved
            }),
            Action::Pin(version) => self.saving.begin(async move { name::pin(&agent, version).await }),
            Action::Unpin(version) => self.saving.begin(async move { name::unpin(&agent, version).await }),
            Action::Save { ack, cut, origin } => {
                if let Some(look) = self.look {
                    let save = SaveOrder { epoch, ack, cut, origin, look, live: self.live };
                    self.saving.begin(async move { saver.save(&agent, save).await });
                }
            }
            Action::CheckHealth => self.checking.begin(async move { hook::check_health(&agent).await }),
            Action::Write(mark) => agent.write_mark(mark).await,
            Action::Say(note) => agent.notes.print(note),
            Action::Start(version) => self.start(epoch, version).await?,
            Action::Signal(number) => {
                if let Some(ward) = &self.ward {
                    ward.signal(number).await;
                }
            }
            Action::Kill => match &self.ward {
                Some(ward) => ward.kill().await,
                // The command was never started, because the lease was lost just before.
                None => self.checking.begin(async { Event::Ended(Ended::default(), None) }),
            },
            Action::Exit(_) => {}
        }
        Ok(())
    }

    /// Reports a new phase to systemd. A standby is ready at once, and other agents once they own the name.
    fn notify(&mut self, standby: bool) {
        let phase = if self.machine.is_exiting() { "exiting" } else { self.machine.phase() };
        if phase == self.phase {
            return;
        }
        self.phase = phase;
        match phase {
            "running" => self.agent.notes.notify(NotifyState::Ready),
            "standby" if standby => self.agent.notes.notify(NotifyState::Ready),
            "exiting" => self.agent.notes.notify(NotifyState::Stopping),
            _ => {}
        }
    }

    fn ask(&mut self, work: impl Future<Output = Event> + Send + 'static) {
        self.asking.begin(async move { Claim { event: work.await, keeper: None } });
    }

    async fn start(&mut self, epoch: Epoch, version: Option<Version>) -> Result<(), Report> {
        let agent = &self.agent;
        if self.hooked.replace(epoch).is_none()
            && let Err(why) = agent.job.terms.hooks.on_claim(agent, epoch).await
        {
            self.replies.push_back(Event::NotStarted(why));
            return Ok(());
        }
        self.name.set_used().await;
        self.saver.begin_run(agent, version).await;
        // If the lease is already lost, the keeper reports that as the next event.
        let Some(term) = self.keeper.as_ref().and_then(Keeper::term) else { return Ok(()) };
        let lock = agent.home.guard_lock(&agent.job.name);
        let variables = agent.variables(Some((epoch, version)));
        let started = GuardedChild::start(&agent.job, &variables, &lock, term).await;
        let ward = started.map_err(Report::io("cannot start the guard"))?;
        if let Some(keeper) = &self.keeper {
            keeper.set_guard(Some(ward.orders().clone()));
        }
        self.saver.reader.set_pauser(Some(ward.pauser()));
        self.ward = Some(ward);
        Ok(())
    }

    /// Waits for the next event.
    async fn next(&mut self, orders: &mut impl Orders) -> Event {
        if let Some(reply) = self.replies.pop_front() {
            return reply;
        }
        let wake_at = self.machine.wake_at();
        let wake = async {
            match wake_at {
                Some(at) => sleep(at.saturating_sub(Moment::now().since_boot())).await,
                None => std::future::pending().await,
            }
        };
        let from_guard = async {
            match &mut self.ward {
                Some(ward) => ward.next().await,
                None => std::future::pending().await,
            }
        };
        let held = async {
            match &mut self.keeper {
                Some(keeper) => keeper.changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            order = orders.next() => Event::Order(order),
            message = from_guard => self.on_guard_message(message).await,
            held = held => match held {
                LeaseState::Until(term) => {
                    if let Some(ward) = &self.ward {
                        ward.set_term(term);
                    }
                    Event::Renewed(term.into())
                }
                LeaseState::Lost(error) => Event::LeaseLost(error.into()),
            },
            claim = self.asking.next() => {
                if claim.keeper.is_some() {
                    self.keeper = claim.keeper;
                }
                match claim.event {
                    Event::Claimed { head, .. } => self.saver.begin(head, self.name.digest_of(head).await, self.name.labels().await).await,
                    Event::Received { version, digest, .. } => self.saver.begin(version, digest, self.name.labels().await).await,
                    _ => {}
                }
                claim.event
            }
            event = self.saving.next() => {
                if let Event::Inspected(look) = event {
                    self.look = look;
                }
                event
            }
            event = self.checking.next() => event,
            (order, task) = self.tasks.next() => {
                self.order = Some(order);
                Event::Order(Order::Execute(task))
            }
            () = wake => Event::Tick,
        }
    }

    /// Converts a message from the guard into an event.
    async fn on_guard_message(&mut self, message: GuardMessage) -> Event {
        match message {
            GuardMessage::Started { pid } => Event::Started(pid),
            GuardMessage::Stopping => Event::Late,
            GuardMessage::Failed(why) => {
                self.drop_ward();
                Event::NotStarted(why)
            }
            GuardMessage::Ended(ended) => {
                if let Some(failure) = self.ward.as_ref().and_then(GuardedChild::guard_failure) {
                    let epoch = self.machine.owned().map(|(epoch, _)| epoch);
                    self.agent.notes.say(Topic::Stopping, epoch, None, &format!("{failure}: killed the command"));
                }
                self.drop_ward();
                Event::Ended(ended, self.agent.state.look().await)
            }
        }
    }

    fn drop_ward(&mut self) {
        self.ward = None;
        self.saver.reader.set_pauser(None);
        self.checking = Slot::default();
        if let Some(keeper) = &self.keeper {
            keeper.set_guard(None);
        }
    }
}

fn report(exit: Exit) -> Result<u8, Report> {
    match exit {
        Exit::Done => Ok(0),
        Exit::Fault(fault) => Err(fault.into()),
        Exit::Failed { code, message, hint } => {
            Err(Report { exit: code, hint: Some(hint), ..Report::internal(message) })
        }
    }
}
