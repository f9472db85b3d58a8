//! One machine's agent, and the data that its parts share.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_agent::driver::{AgentConfig, REQUEST_MAX};
use cairn_client_agent::host::Clock;
use cairn_client_agent::machine::{Capture, Order};
use cairn_client_protocol::lease::Moment;
use cairn_client_protocol::status_file::{Activity, AgentStatus};
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{InMemory, SaveOptions};
use cairn_node::env::Clock as _;
use cairn_store::digest::Digest;
use cairn_store::segment::{Epoch, Kind};
use rustix::process::Signal;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::sleep;
use uuid::Uuid;

use super::ages::Ages;
use super::application::Behaviour;
use super::content::Content;
use super::home::Home;
use super::ledger::Ledger;
use super::mount::Fsyncs;
use super::pause::Pause;
use super::session::Session;
use crate::clock::{SimClock, Skew};
use crate::cluster::Cluster;
use crate::invariants::alone::Command;
use crate::net::Keyed;
use crate::rng::SplitMix;
use crate::world::Machine;

/// Longest time until a timer notices a clock jump.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time that a guard has to kill its command after the machine wakes up.
const WAKE_UP: Duration = Duration::from_millis(200);

/// The time since a machine has booted, including sleep.
#[derive(Clone, Debug)]
pub(super) struct BootClock {
    /// The sum of the simulated time and of the clock's jumps, at the boot.
    booted: Duration,
    skew: Skew,
}

impl Clock for BootClock {
    fn now(&self) -> Moment {
        Moment::at((elapsed() + self.skew.jumped()).saturating_sub(self.booted))
    }

    async fn sleep_until(&self, at: Moment) {
        // An agent that never sleeps must not stall the simulation.
        yield_now().await;
        while self.now() < at {
            sleep((at.since_boot() - self.now().since_boot()).min(CLOCK_POLL_INTERVAL)).await;
        }
    }
}

/// A running command, as the checkers see it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Running {
    pub(super) epoch: Epoch,
    /// Expiry of the lease, on the machine's clock.
    pub(super) lease_end: Duration,
    /// Whether the guard keeps it from running until the next term.
    pub(super) is_frozen: bool,
    pub(super) began: Duration,
    /// Whether the command started with a complete state.
    pub(super) whole: bool,
}

/// The space that an agent finds in the spool, beside that on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpoolSpace {
    /// The disk decides.
    Free,
    /// The spool becomes full when the agent begins a hand-over.
    FullAtHandOver,
    /// The spool is full until the next command starts.
    Full,
}

/// The agent of a name on one machine. It starts at each boot and restarts whenever it exits.
pub struct Site {
    /// The machine that runs the agent.
    pub machine: Rc<Machine>,
    /// A fault of the spool.
    pub spool: Cell<SpoolSpace>,
    /// A scenario locks this to delay the agent's claims.
    pub claims: Mutex<()>,
    /// Whether a claim is waiting for that lock.
    pub is_claiming: Cell<bool>,
    /// Whether the agent reports that it will claim the name for its unsaved files.
    pub(super) is_returning: Cell<bool>,
    /// Whether the operator has switched the machine off.
    pub(super) is_off: Cell<bool>,
    /// The cluster of the machine's node.
    pub(super) cluster: Cluster,
    /// Set if the agent runs with `--to`.
    pub(super) session: OnceCell<Session>,
    pub(super) config: AgentConfig,
    pub(super) behaviour: Rc<Behaviour>,
    pub(super) home: Home,
    pub(super) fsyncs: Fsyncs,
    pub(super) ages: Ages,
    pub(super) ledger: Rc<Ledger>,
    pub(super) rng: SplitMix,
    /// The running command, if any.
    pub(super) running: RefCell<Option<Running>>,
    /// Whether it has stopped replying to health checks.
    pub(super) is_hung: Cell<bool>,
    /// Held by a guard for as long as its command exists.
    pub(super) guard: Mutex<()>,
    pub(super) killed: Notify,
    /// Suspend everything on the machine except its node; the agent; the command.
    pub(super) machine_pause: Pause,
    pub(super) agent_pause: Pause,
    pub(super) command_pause: Pause,
    /// Addresses of all nodes, this machine's first.
    endpoints: Vec<String>,
    connect: Arc<Keyed>,
    booted: Cell<Duration>,
    /// Simulated time of the last clock jump or wake-up, and the sum of the clock's jumps then.
    woken: Cell<(Duration, Duration)>,
    orders: RefCell<Option<mpsc::UnboundedSender<Order>>>,
    /// Whether the agent must not be restarted.
    ending: Cell<bool>,
}

impl Site {
    /// Creates an agent, without installing it.
    pub(super) fn new(
        cluster: &Cluster,
        machine: &str,
        config: AgentConfig,
        behaviour: &Rc<Behaviour>,
        ledger: &Rc<Ledger>,
        seed: u64,
    ) -> anyhow::Result<Rc<Self>> {
        let machine = cluster.machine(machine)?.clone();
        let others = cluster.machines().iter().filter(|other| other.name != machine.name);
        Ok(Rc::new(Self {
            spool: Cell::new(SpoolSpace::Free),
            claims: Mutex::default(),
            is_claiming: Cell::default(),
            is_returning: Cell::default(),
            is_off: Cell::default(),
            cluster: cluster.clone(),
            session: OnceCell::new(),
            config,
            behaviour: behaviour.clone(),
            home: Home::new(machine.disk.clone()),
            fsyncs: Fsyncs::default(),
            ages: Ages::default(),
            ledger: ledger.clone(),
            rng: SplitMix::of(seed, "site", 0),
            connect: Arc::new(Keyed::new(cluster.key(), seed)),
            running: RefCell::default(),
            is_hung: Cell::default(),
            guard: Mutex::default(),
            killed: Notify::new(),
            machine_pause: Pause::default(),
            agent_pause: Pause::default(),
            command_pause: Pause::default(),
            endpoints: std::iter::once(machine.rpc()).chain(others.map(|other| other.rpc())).collect(),
            booted: Cell::default(),
            woken: Cell::default(),
            orders: RefCell::default(),
            ending: Cell::default(),
            machine,
        }))
    }

    /// Writes an initial state file, as if an application had run before.
    pub(super) fn put_first_state(&self) -> io::Result<()> {
        let content = Content { steps: vec![self.rng.below(u64::MAX) + 1], whole: true };
        self.home.replace(Duration::ZERO, &content.bytes(), true)
    }

    pub(super) fn boot(&self) {
        self.booted.set(elapsed() + self.machine.skew.jumped());
        self.machine_pause.resume();
        self.agent_pause.resume();
        self.command_pause.resume();
        self.home.reboot();
        self.ages.reboot();
        // A power failure may have changed the state that the last command left.
        self.ledger.left(&self.machine.name, self.content());
    }

    /// Returns whether the agent runs with `--sync`.
    pub(super) fn has_sync(&self) -> bool {
        self.config.settings.capture == Capture::Sync
    }

    /// Returns the state as the application reads it.
    pub(super) fn content(&self) -> Content {
        self.home.read().map_or_else(|| Content::read(&[]), |bytes| self.behaviour.read(&bytes))
    }

    /// Starts a process that outlives the agent.
    pub(super) fn spawn<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        let pause = self.machine_pause.clone();
        tokio::task::spawn_local(async move { pause.hold(work).await })
    }

    pub(super) fn clock(&self) -> BootClock {
        BootClock { booted: self.booted.get(), skew: self.machine.skew.clone() }
    }

    /// Returns the time since boot, including sleep.
    pub(super) fn now(&self) -> Duration {
        self.clock().now().since_boot()
    }

    /// Returns a client of at most this many nodes, which tries this machine's node first.
    pub(super) fn client(&self, nodes: usize, timeout: Duration) -> Client {
        Client::with_connect(self.connect.clone(), self.endpoints.iter().take(nodes).cloned().collect(), timeout)
    }

    /// Returns the orders for a new agent.
    pub(super) fn new_orders(&self) -> mpsc::UnboundedReceiver<Order> {
        let (orders, inbox) = mpsc::unbounded_channel();
        self.orders.replace(Some(orders));
        inbox
    }

    fn has_agent(&self) -> bool {
        self.orders.borrow().as_ref().is_some_and(|orders| !orders.is_closed())
    }

    /// Reports to the node whether the agent runs. A name is moved only to a node with an agent.
    pub(super) fn report_status(&self) {
        let written_at = SimClock::new(self.machine.skew.clone()).wall();
        let activity =
            self.is_returning.get().then(|| Activity { written_at, is_returning: true, ..Activity::default() });
        let status = AgentStatus { activity, ..AgentStatus::new(self.config.name.clone(), None) };
        let status = self.has_agent().then_some((Uuid::nil(), status));
        self.machine.report_agents(status.into_iter().collect());
    }

    /// Saves the state through this machine's node without the agent, and returns its steps.
    ///
    /// # Errors
    /// The save fails.
    pub async fn save_directly(&self) -> anyhow::Result<Vec<u64>> {
        let content = self.content();
        let source = InMemory { kind: Kind::File, bytes: content.bytes().into(), spool_file: None };
        self.ledger.staged(Digest::of(&source.bytes), content.clone());
        self.client(1, REQUEST_MAX).save_from_memory(SaveOptions::new(self.config.name.clone(), source)).await?;
        Ok(content.steps)
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.get()
    }

    /// Sends an order to the agent, if it is running.
    pub fn order(&self, order: Order) {
        if let Some(orders) = &*self.orders.borrow() {
            // The agent may be about to exit.
            let _ = orders.send(order);
        }
    }

    /// Asks the agent to exit. It is not restarted.
    pub(super) fn end(&self) {
        self.ending.set(true);
        self.order(Order::End(Signal::TERM.as_raw()));
    }

    /// Decides whether the agent starts at the next boot.
    pub(super) fn set_enabled(&self, is_enabled: bool) {
        self.ending.set(!is_enabled);
    }

    /// Returns whether the agent has exited after [`Self::end`].
    pub(super) fn has_ended(&self) -> bool {
        self.ending.get() && !self.has_agent()
    }

    /// Kills the agent. It restarts a few seconds later.
    pub fn kill(&self) {
        if self.has_agent() {
            self.killed.notify_one();
        }
    }

    /// Suspends the agent for `span`, as SIGSTOP does. Its guard and its command keep running.
    pub async fn stop_for(&self, span: Duration) {
        self.agent_pause.stop();
        sleep(span).await;
        self.agent_pause.resume();
    }

    /// Suspends everything on the machine except its node for `span`.
    pub async fn sleep_for(&self, span: Duration) {
        self.machine_pause.stop();
        sleep(span).await;
        self.set_woken();
        self.machine_pause.resume();
    }

    fn set_woken(&self) {
        self.woken.set((elapsed(), self.machine.skew.jumped()));
    }

    /// Returns the running command, for [`crate::invariants::alone`]. `None` if there is none or the machine is
    /// asleep.
    pub fn command(&self) -> Option<Command<'_>> {
        if self.woken.get().1 != self.machine.skew.jumped() {
            self.set_woken();
        }
        let (epoch, end) = self
            .running
            .borrow()
            .filter(|running| !running.is_frozen)
            .map(|running| (running.epoch, running.lease_end))?;
        let awake = !self.machine_pause.is_stopped();
        let woke = self.woken.get().0 + WAKE_UP > elapsed();
        awake.then(|| Command { node: &self.machine.name, epoch, leased: self.now() < end, woke })
    }

    /// Returns how long the current command has been running, or zero unless it started with a complete state.
    pub(super) fn steady(&self) -> Duration {
        let running = self.running.borrow();
        let began = running.as_ref().filter(|running| running.whole).map(|running| running.began);
        began.map_or(Duration::ZERO, |began| self.now().saturating_sub(began))
    }
}

/// Returns the simulated time since the start of the run.
fn elapsed() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
