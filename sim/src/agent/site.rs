//! One machine's agent, and the data that its parts share.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::agent::machine::{Order, Settings};
use cairn_client::connection::Client;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use futures::FutureExt as _;
use rustix::process::Signal;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::application::Behaviour;
use super::content::Content;
use super::driver;
use super::guard::Running;
use super::home::Home;
use super::ledger::Ledger;
use super::pause::Pause;
use crate::cluster::Cluster;
use crate::invariants::alone::Command;
use crate::net::SimNet;
use crate::rng::SplitMix;
use crate::world::Machine;

/// Longest time until a timer notices a clock jump.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time that a guard has to kill its command after the machine wakes up.
const WAKE_UP: Duration = Duration::from_millis(200);
/// Shortest delay before an agent that has exited is restarted.
const RESTART_MIN: Duration = Duration::from_secs(1);
/// Longest random addition to that delay, in milliseconds.
const RESTART_MS_MAX: u64 = 5_000;

/// The options with which an agent is started.
#[derive(Clone, Debug)]
pub struct Options {
    /// Settings of the agent's state machine.
    pub settings: Settings,
    /// Lease duration.
    pub lease: Duration,
    /// Number of other nodes that must hold a durable copy.
    pub replicas: u8,
    /// Number of versions to keep.
    pub keep: u32,
}

/// The agent of a name on one machine. It starts at each boot and restarts whenever it exits.
pub struct Site {
    /// The machine that runs the agent.
    pub machine: Rc<Machine>,
    pub(super) node: NodeName,
    pub(super) name: Name,
    pub(super) options: Options,
    pub(super) behaviour: Rc<Behaviour>,
    pub(super) home: Home,
    pub(super) ledger: Rc<Ledger>,
    pub(super) rng: SplitMix,
    /// The running command, if any.
    pub(super) running: RefCell<Option<Running>>,
    /// Held by a guard for as long as its command exists.
    pub(super) guard: Arc<Mutex<()>>,
    /// Addresses of all nodes, this machine's first.
    endpoints: Vec<String>,
    /// Simulated time and the sum of clock jumps at the last boot.
    booted: Cell<(Duration, Duration)>,
    /// Simulated time of the last clock jump or wake-up.
    woken: Cell<Duration>,
    orders: RefCell<Option<mpsc::UnboundedSender<Order>>>,
    killed: Notify,
    /// Whether the agent must not be restarted.
    ending: Cell<bool>,
    /// Suspends everything on the machine except its node.
    machine_pause: Pause,
    pub(super) agent_pause: Pause,
}

impl Site {
    /// Creates an agent, without installing it.
    ///
    /// # Errors
    /// The machine does not exist.
    pub fn new(
        cluster: &Cluster,
        machine: &str,
        options: Options,
        behaviour: &Rc<Behaviour>,
        ledger: &Rc<Ledger>,
    ) -> anyhow::Result<Rc<Self>> {
        let machine = cluster.machine(machine)?.clone();
        let others = cluster.machines().iter().filter(|other| other.name != machine.name);
        Ok(Rc::new(Self {
            node: machine.node_name()?,
            name: ledger.name().clone(),
            options,
            behaviour: behaviour.clone(),
            home: Home::new(machine.disk.clone()),
            ledger: ledger.clone(),
            rng: SplitMix::of(cluster.rng.below(u64::MAX), &machine.name, 0),
            running: RefCell::default(),
            guard: Arc::default(),
            endpoints: std::iter::once(machine.rpc()).chain(others.map(|other| other.rpc())).collect(),
            booted: Cell::default(),
            woken: Cell::default(),
            orders: RefCell::default(),
            killed: Notify::new(),
            ending: Cell::default(),
            machine_pause: Pause::default(),
            agent_pause: Pause::default(),
            machine,
        }))
    }

    /// Writes an initial state file, as if an application had run before.
    ///
    /// # Errors
    /// The disk is full.
    pub fn put_first_state(&self) -> io::Result<()> {
        let content = Content { steps: vec![self.rng.below(u64::MAX) + 1], whole: true };
        self.home.replace(Duration::ZERO, &content.bytes(), true)
    }

    /// Starts the agent, now and at each boot of its machine.
    pub fn install(self: &Rc<Self>) {
        let here = self.clone();
        self.machine.install(Rc::new(move || here.clone().supervise().boxed_local()));
    }

    /// Restarts the agent whenever it exits, as a service manager does.
    async fn supervise(self: Rc<Self>) {
        self.boot();
        let here = self.clone();
        let supervised = async move {
            while !here.ending.get() {
                let (orders, inbox) = mpsc::unbounded_channel();
                here.orders.replace(Some(orders));
                tokio::select! {
                    biased;
                    () = here.killed.notified() => tracing::info!("agent killed"),
                    exit = here.agent_pause.hold(driver::run(&here, inbox)) => tracing::info!(?exit, "agent exited"),
                }
                here.orders.take();
                here.agent_pause.resume();
                sleep(RESTART_MIN + Duration::from_millis(here.rng.below(RESTART_MS_MAX))).await;
            }
        };
        self.machine_pause.hold(supervised).await;
    }

    fn boot(&self) {
        self.booted.set((elapsed(), self.machine.skew.jumped()));
        self.machine_pause.resume();
        self.agent_pause.resume();
        self.home.reboot();
        self.ledger.rebooted(self);
    }

    /// Starts a process that outlives the agent.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
        let pause = self.machine_pause.clone();
        tokio::task::spawn_local(async move { pause.hold(work).await })
    }

    /// Returns the time since boot, including sleep.
    pub(super) fn now(&self) -> Duration {
        let (at, jumped) = self.booted.get();
        (elapsed() + self.machine.skew.jumped()).saturating_sub(at + jumped)
    }

    /// Waits until the machine's clock reaches `at`.
    pub(super) async fn until(&self, at: Duration) {
        loop {
            let left = at.saturating_sub(self.now());
            if left.is_zero() {
                return;
            }
            sleep(left.min(CLOCK_POLL_INTERVAL)).await;
        }
    }

    /// Returns a client of this machine's node.
    pub(super) fn client(&self, timeout: Duration) -> Client {
        self.client_of(self.endpoints.iter().take(1).cloned().collect(), timeout)
    }

    /// Returns a client of all nodes that tries this machine's node first.
    pub(super) fn client_of_all(&self, timeout: Duration) -> Client {
        self.client_of(self.endpoints.clone(), timeout)
    }

    fn client_of(&self, endpoints: Vec<String>, timeout: Duration) -> Client {
        Client::with_connect(Arc::new(SimNet::default()), endpoints, timeout)
    }

    pub(super) fn new_request(&self) -> RequestId {
        RequestId(uuid::Builder::from_random_bytes(self.rng.bytes(16).try_into().unwrap_or_default()).into_uuid())
    }

    /// Sends an order to the agent, if it is running.
    pub fn order(&self, order: Order) {
        if let Some(orders) = &*self.orders.borrow() {
            // The agent may be about to exit.
            let _ = orders.send(order);
        }
    }

    /// Asks the agent to exit. It is not restarted.
    pub fn end(&self) {
        self.ending.set(true);
        self.order(Order::End(Signal::TERM.as_raw()));
    }

    /// Returns whether the agent has exited after [`Self::end`].
    pub fn has_ended(&self) -> bool {
        self.ending.get() && self.orders.borrow().is_none()
    }

    /// Kills the agent. It restarts a few seconds later.
    pub fn kill(&self) {
        if self.orders.borrow().is_some() {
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
        self.woken.set(elapsed());
        self.machine_pause.resume();
    }

    /// Makes the machine's clock jump forward by `span`.
    pub fn jump(&self, span: Duration) {
        self.woken.set(elapsed());
        self.machine.skew.jump(span);
    }

    /// Returns the running command, for [`crate::invariants::alone`]. `None` if there is none or the machine is
    /// asleep.
    pub fn command(&self) -> Option<Command<'_>> {
        let (epoch, end) = self.running.borrow().as_ref().map(|running| (running.epoch, running.lease_end))?;
        let awake = !self.machine_pause.is_stopped();
        let woke = self.woken.get() + WAKE_UP > elapsed();
        awake.then(|| Command { node: &self.machine.name, epoch, leased: self.now() < end, woke })
    }

    /// Returns how long the current command has been running, or zero unless it started with a complete state.
    pub fn steady(&self) -> Duration {
        let running = self.running.borrow();
        let began = running.as_ref().filter(|running| running.whole).map(|running| running.began);
        began.map_or(Duration::ZERO, |began| self.now().saturating_sub(began))
    }
}

/// Returns the simulated time since the start of the run.
fn elapsed() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
