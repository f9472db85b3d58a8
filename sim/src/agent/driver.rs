//! The agent's driver: executes the actions of its state machine and feeds events back, as `cairn run` does.

use std::cell::RefCell;
use std::rc::Rc;

use cairn_client::agent::machine::{Action, Event, Exit, Look, Machine, Mark, Order, Topic};
use cairn_store::segment::{Epoch, Version};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Duration, sleep};

use super::guard::{self, Guard, Report};
use super::keeper::{Held, Keeper};
use super::name::{self, Follower};
use super::saver::{self, Saver};
use super::site::Site;

/// Longest duration of a health check, in milliseconds.
const CHECK_MS_MAX: u64 = 50;

/// Most consecutive wake-ups of the state machine that may produce no action.
const IDLE_TICKS_MAX: u32 = 20;

/// Data shared by the tasks of an agent.
struct Agent {
    site: Rc<Site>,
    /// The current mark. If the disk is full, the mark file beside the state may be older.
    mark: RefCell<Option<Mark>>,
    follower: Mutex<Follower>,
    saver: Saver,
}

/// An operation whose result the state machine is waiting for. A new operation replaces the pending one.
struct Slot<T>(Option<LocalBoxFuture<'static, T>>);

impl<T> Slot<T> {
    fn begin(&mut self, work: impl Future<Output = T> + 'static) {
        self.0 = Some(work.boxed_local());
    }

    /// Waits for the result. Cancel-safe.
    async fn next(&mut self) -> T {
        let Some(work) = &mut self.0 else { return std::future::pending().await };
        let result = work.await;
        self.0 = None;
        result
    }
}

/// A running agent.
struct Driver {
    agent: Rc<Agent>,
    machine: Machine,
    /// Pending operations: at most one request about the name, one save and one health check.
    asking: Slot<(Event, Option<Keeper>)>,
    saving: Slot<Event>,
    checking: Slot<Event>,
    /// The last inspection of the path.
    look: Option<Look>,
    keeper: Option<Keeper>,
    guard: Option<Guard>,
}

/// Runs an agent until it exits.
pub(super) async fn run(site: &Rc<Site>, mut orders: mpsc::UnboundedReceiver<Order>) -> Exit {
    let mark = site.home.read_mark();
    let (machine, mut actions) =
        Machine::start(site.now(), site.options.settings.clone(), site.name.clone(), mark.clone());
    let agent =
        Agent { site: site.clone(), mark: RefCell::new(mark), follower: Mutex::default(), saver: Saver::default() };
    let mut driver = Driver {
        agent: Rc::new(agent),
        machine,
        asking: Slot(None),
        saving: Slot(None),
        checking: Slot(None),
        look: None,
        keeper: None,
        guard: None,
    };
    let mut idle_ticks = 0;
    loop {
        for action in actions {
            if let Action::Exit(exit) = action {
                site.ledger.exited(site, &exit);
                return exit;
            }
            driver.act(action);
        }
        let event = driver.next(&mut orders).await;
        tracing::debug!(?event, "agent event");
        let is_tick = event == Event::Tick;
        actions = driver.machine.handle(site.now(), event);
        idle_ticks = if is_tick && actions.is_empty() { idle_ticks + 1 } else { 0 };
        if idle_ticks > IDLE_TICKS_MAX {
            site.ledger.add_violation(format!("the agent on {} keeps waking up without acting", site.machine.name));
            return Exit::Done;
        }
        if driver.machine.owned().is_none() {
            // Cancel any pending save: it belongs to an ownership that has ended.
            (driver.keeper, driver.saving) = (None, Slot(None));
        }
    }
}

impl Driver {
    /// Starts executing an action.
    fn act(&mut self, action: Action) {
        tracing::debug!(?action, "agent action");
        let agent = self.agent.clone();
        let epoch = self.machine.owned().map(|(epoch, _)| epoch).unwrap_or_default();
        match action {
            Action::Look { wait, path } => self
                .ask(async move { agent.follower.lock().await.inspect(&agent.site, wait, path, &agent.mark).await }),
            Action::Receive { to_path } => {
                self.ask(async move { agent.follower.lock().await.receive(&agent.site, to_path, &agent.mark).await });
            }
            Action::GoBack(below) => self.ask(async move { name::go_back(&agent.site, below).await }),
            Action::Release(epoch) => self.ask(async move { name::release(&agent.site, epoch).await }),
            Action::Claim { if_epoch } => self.asking.begin(async move { name::claim(&agent.site, if_epoch).await }),
            Action::Inspect { .. } => {
                self.look = None;
                self.saving.begin(async move { saver::inspect(&agent.site) });
            }
            Action::Pin(version) => self.saving.begin(async move { name::pin(&agent.site, version).await }),
            Action::Unpin(version) => self.saving.begin(async move { name::unpin(&agent.site, version).await }),
            Action::Save { ack, .. } => {
                if let Some(look) = self.look {
                    self.saving.begin(async move { agent.saver.save(&agent.site, epoch, ack, look).await });
                }
            }
            Action::RollBack(_) | Action::Decline(_) | Action::Withdraw(_) | Action::Confirm => {
                agent.site.ledger.add_violation(format!(
                    "the agent on {} executes a task that it never got",
                    agent.site.machine.name
                ));
            }
            Action::Glance | Action::Cut { .. } | Action::AfterSave(_) => {
                let name = &agent.site.machine.name;
                agent
                    .site
                    .ledger
                    .add_violation(format!("the agent on {name} takes a cut or runs a hook, against its settings"));
            }
            Action::CheckHealth => self.check_health(),
            Action::Write(mark) => {
                if let Err(fault) = agent.site.home.write_mark(&mark) {
                    tracing::info!(%fault, "cannot write the mark");
                    agent.site.ledger.unmarked(&agent.site);
                }
                agent.mark.replace(Some(mark));
            }
            Action::Say(note) => {
                tracing::info!(topic = ?note.topic, epoch = ?note.epoch, version = ?note.version, "{}", note.text);
                if note.topic == Topic::Saved {
                    agent.site.ledger.reported(note.version);
                }
            }
            Action::Start(version) => self.start(epoch, version),
            Action::Signal(number) => self.order(guard::Order::Signal(number)),
            Action::Kill => self.order(guard::Order::Kill),
            Action::Exit(_) => {}
        }
    }

    fn ask(&mut self, work: impl Future<Output = Event> + 'static) {
        self.asking.begin(async move { (work.await, None) });
    }

    fn order(&self, order: guard::Order) {
        if let Some(guard) = &self.guard {
            // The guard may already have exited.
            let _ = guard.orders.send(order);
        }
    }

    fn start(&mut self, epoch: Epoch, version: Option<Version>) {
        self.agent.saver.expect(version);
        let guard = Guard::start(&self.agent.site, epoch);
        if let Some(keeper) = &self.keeper {
            keeper.forward_to(Some(guard.orders.clone()));
        }
        self.guard = Some(guard);
    }

    fn check_health(&mut self) {
        let Some(guard) = &self.guard else { return };
        let (hung, site) = (guard.hung.clone(), self.agent.site.clone());
        self.checking.begin(async move {
            sleep(Duration::from_millis(site.rng.below(CHECK_MS_MAX))).await;
            Event::Checked(if hung.get() { Err("no reply".into()) } else { Ok(()) })
        });
    }

    /// Waits for the next event.
    async fn next(&mut self, orders: &mut mpsc::UnboundedReceiver<Order>) -> Event {
        let (site, wake_at) = (&self.agent.site, self.machine.wake_at());
        let wake = async {
            match wake_at {
                Some(at) => site.until(at).await,
                None => std::future::pending().await,
            }
        };
        let report = async {
            match &mut self.guard {
                Some(guard) => guard.next().await,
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
            Some(order) = orders.recv() => Event::Order(order),
            report = report => match report {
                Report::Started => Event::Started(1),
                Report::Stopping => Event::Late,
                Report::Ended(ended) => {
                    self.drop_guard();
                    Event::Ended(ended, self.agent.site.home.stat(self.agent.site.now()))
                }
            },
            held = held => match held {
                Held::Until(term) => Event::Renewed(term.into()),
                Held::Lost(error) => Event::LeaseLost(error.into()),
            },
            (event, keeper) = self.asking.next() => {
                if keeper.is_some() {
                    self.keeper = keeper;
                }
                match event {
                    Event::Claimed { head, .. } => self.agent.saver.begin(head, None),
                    Event::Received { version, digest, .. } => self.agent.saver.begin(version, digest),
                    _ => {}
                }
                event
            }
            event = self.saving.next() => {
                if let Event::Inspected(look) = event {
                    self.look = look;
                }
                event
            }
            event = self.checking.next() => event,
            () = wake => Event::Tick,
        }
    }

    fn drop_guard(&mut self) {
        self.guard = None;
        self.checking = Slot(None);
        if let Some(keeper) = &self.keeper {
            keeper.forward_to(None);
        }
    }
}
