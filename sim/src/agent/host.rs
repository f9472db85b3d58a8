//! The simulated [`Host`] of one agent.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use cairn_client_agent::host::{Fingerprint, Hook, Host, MachineStep, Processes, StateCapture, StateFiles};
use cairn_client_agent::machine::{
    Action, Cut, Event, KnownCluster, Look, Mark, Note, Open, Order, OtherWriter, Print, Task, Topic, Writer,
};
use cairn_client_protocol::api::{Error, Loaded};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::lease::Term;
use cairn_client_requests::connection::Client;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{InMemory, SaveOptions, SaveOutcome};
use cairn_store::application::{OwnerReport, Report};
use cairn_store::digest::Digest;
use cairn_store::id::ClusterId;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Kind, Version};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::capture::{self, Spooled};
use super::commit_log::Parent;
use super::guard::Guard;
use super::home::STATE;
use super::site::{BootClock, Site, SpoolSpace};

/// Longest duration of a health check or a hook, in milliseconds.
const COMMAND_MS_MAX: u64 = 50;
/// Most consecutive wake-ups of the state machine that may produce no action.
const IDLE_TICKS_MAX: u32 = 20;

/// The host of one agent, from its start to its exit.
pub(super) struct SimHost {
    pub(super) site: Rc<Site>,
    /// Whether the command runs with `--sync` just now.
    pub(super) is_mounted: Cell<bool>,
    node: NodeName,
    cluster: ClusterId,
    /// The bytes of the cut that was just taken.
    cut: RefCell<Option<Vec<u8>>>,
    pub(super) parent: RefCell<Option<Parent>>,
    /// Whether the agent is going back to an older version.
    is_going_back: Cell<bool>,
    /// Whether the state had a writer at its last inspection.
    was_open: Cell<bool>,
    /// The epoch of its last ownership.
    epoch: Cell<Epoch>,
    /// Whether the command was stopped only because the node is down.
    is_evacuating: Cell<bool>,
    idle_ticks: Cell<u32>,
}

impl SimHost {
    pub(super) fn new(site: &Rc<Site>, cluster: ClusterId) -> anyhow::Result<Self> {
        Ok(Self {
            site: site.clone(),
            node: site.machine.node_name()?,
            cluster,
            is_mounted: Cell::default(),
            cut: RefCell::default(),
            parent: RefCell::default(),
            is_going_back: Cell::default(),
            was_open: Cell::default(),
            epoch: Cell::default(),
            is_evacuating: Cell::default(),
            idle_ticks: Cell::default(),
        })
    }

    async fn run_command(&self) {
        sleep(Duration::from_millis(self.site.rng.below(COMMAND_MS_MAX))).await;
    }
}

impl Host for SimHost {
    type Clock = BootClock;

    fn clock(&self) -> BootClock {
        self.site.clock()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> AbortHandle {
        let pause = self.site.agent_pause.clone();
        self.site.spawn(async move { pause.hold(task).await }).abort_handle()
    }

    fn node(&self) -> &NodeName {
        &self.node
    }

    fn cluster(&self) -> KnownCluster {
        KnownCluster { id: self.cluster, peers: Vec::new() }
    }

    /// A run has only one cluster with several nodes.
    async fn is_alive(&self, _cluster: &KnownCluster) -> bool {
        false
    }

    fn is_node_replaced(&self) -> bool {
        !self.site.machine.node_name().is_ok_and(|node| node == self.node)
    }

    fn local_client(&self, timeout: Duration) -> Client {
        self.site.client(1, timeout)
    }

    fn any_client(&self, timeout: Duration) -> Client {
        self.site.client(usize::MAX, timeout)
    }

    async fn check_claim(&self) -> Result<(), Fault> {
        self.site.is_claiming.set(true);
        drop(self.site.claims.lock().await);
        self.site.is_claiming.set(false);
        Ok(())
    }

    fn say(&self, note: Note) {
        tracing::info!(topic = ?note.topic, epoch = ?note.epoch, version = ?note.version, "{}", note.text);
        if note.topic == Topic::Saved {
            self.site.ledger.reported(note.version, self.was_open.get());
        }
    }

    fn observe(&self, &MachineStep { event, machine, actions }: &MachineStep<'_>) {
        tracing::debug!(?event, ?actions, "agent step");
        let (ledger, name) = (&self.site.ledger, &self.site.machine.name);
        let epoch = machine.owned().map(|(epoch, _)| epoch);
        self.site.is_returning.set(machine.observed().is_returning);
        self.site.ages.reported(machine.status().proof, || self.site.content().steps);
        match event {
            Event::Order(Order::Execute(task)) => {
                ledger.executes(name, *task, epoch.unwrap_or_default());
                self.is_evacuating.set(*task == Task::Evacuate);
                if !matches!(task, Task::RollBack(_)) && self.site.spool.get() == SpoolSpace::FullAtHandOver {
                    self.site.spool.set(SpoolSpace::Full);
                }
            }
            Event::Order(Order::End(_)) | Event::Started(_) | Event::Claimed { .. } => self.is_evacuating.set(false),
            Event::Confirmed(true) => ledger.hands_over(name, self.epoch.get(), self.site.home.digest()),
            Event::Failed(_) | Event::WentBack(None) => {
                self.is_going_back.set(false);
                ledger.stayed(name);
            }
            Event::Inspected(look) => self.was_open.set(look.is_some_and(|look| look.writer == Writer::Open)),
            Event::Synced(Ok(version)) => ledger.reported(Some(*version), false),
            Event::RolledBack(_) => self.was_open.set(false),
            Event::WentBack(_) => self.is_going_back.set(false),
            _ => {}
        }
        match epoch {
            Some(epoch) => self.epoch.set(epoch),
            None => self.is_going_back.set(false),
        }
        for action in actions {
            match action {
                Action::GoBack(older) => {
                    self.is_going_back.set(true);
                    older.iter().for_each(|older| ledger.abandons(name, *older));
                }
                Action::Report(Report::Owner(_, OwnerReport::Failed)) => ledger.failed(),
                Action::Release(epoch) if self.is_evacuating.take() => {
                    ledger.hands_over(name, *epoch, self.site.home.digest());
                }
                Action::RollBack(_) => ledger.outdated(name),
                _ => {}
            }
        }
        let is_idle = *event == Event::Tick && actions.is_empty();
        self.idle_ticks.set(if is_idle { self.idle_ticks.get() + 1 } else { 0 });
        if self.idle_ticks.get() > IDLE_TICKS_MAX {
            ledger.add_violation(format!("the agent on {name} keeps waking up without acting"));
            self.site.kill();
        }
    }
}

impl Processes for SimHost {
    type Command = Guard;

    async fn start(&self, epoch: Epoch, _: Option<Version>, terms: watch::Receiver<Term>) -> Result<Guard, Fault> {
        Ok(Guard::start(&self.site, epoch, terms))
    }

    async fn run_hook(&self, hook: Hook) -> Result<(), String> {
        let settings = &self.site.config.settings;
        let is_set = match hook {
            Hook::BeforeSave => settings.before_save,
            Hook::AfterSave(_) => settings.after_save,
            Hook::OnClaim(_) | Hook::OnRelease(_) | Hook::Heartbeat(_) => false,
        };
        if is_set {
            self.run_command().await;
        }
        Ok(())
    }

    fn unreleased(&self) -> Option<Epoch> {
        None
    }

    async fn check_health(&self) -> Result<(), String> {
        self.run_command().await;
        if self.site.is_hung.get() { Err("no reply".into()) } else { Ok(()) }
    }
}

impl StateFiles for SimHost {
    fn kind(&self) -> Option<Kind> {
        self.site.home.stat(self.site.now()).map(|_| Kind::File)
    }

    fn is_blank(&self) -> bool {
        self.kind().is_none()
    }

    fn is_bare(&self) -> bool {
        false
    }

    fn directory_id(&self) -> Option<u64> {
        None
    }

    fn check_uncovered(&self) -> Result<(), Fault> {
        Ok(())
    }

    fn size(&self) -> Option<u64> {
        self.site.home.read().map(|bytes| bytes.len() as u64)
    }

    fn has_log(&self) -> bool {
        false
    }

    async fn print(&self) -> Option<Print> {
        self.site.home.stat(self.site.now())
    }

    async fn digest(&self) -> Option<Digest> {
        self.site.home.digest()
    }

    async fn is_as_loaded(&self) -> bool {
        false
    }

    async fn forget_delivered(&self) {}

    fn read_mark(&self) -> Option<Mark> {
        self.site.home.read_mark()
    }

    async fn write_mark(&self, mark: &Mark) -> Result<(), Fault> {
        let written = self.site.home.write_mark(mark);
        self.site.ledger.marked(&self.site.machine.name, mark, written.is_ok());
        written
    }

    fn put_aside(&self, _is_foreign: bool) -> Result<Option<PathBuf>, Fault> {
        Ok(self.site.home.put_aside(self.site.now()))
    }

    fn give_up_saved(&self) -> Result<(), Fault> {
        // A single file is replaced without a copy anyway.
        Ok(())
    }

    fn put_logs_aside(&self) -> Result<Vec<(PathBuf, PathBuf)>, Fault> {
        Ok(Vec::new())
    }

    fn make_room(&self, _size: u64) -> Result<(), Fault> {
        Ok(())
    }

    async fn load(&self, client: &Client, options: LoadOptions) -> Result<Loaded, Fault> {
        if options.output.is_none() {
            return client.load(options).await;
        }
        let site = &self.site;
        let loaded = client.load(LoadOptions { output: None, ..options }).await?;
        // The copy may have been deleted or damaged since the node verified it.
        let bytes = site.machine.disk.read(&loaded.path).ok().filter(|bytes| Digest::of(bytes) == loaded.digest);
        site.home.deliver(site.now(), &bytes.ok_or_else(|| Error::unavailable("the loaded copy is gone"))?)?;
        if self.is_going_back.get() {
            site.ledger.went_back(&site.machine.name, loaded.version);
        }
        Ok(loaded)
    }
}

impl StateCapture for SimHost {
    type Staged = Spooled;

    async fn begin_run(&self, _has_closed_version: bool) {}

    fn end_ownership(&self) {
        self.cut.take();
    }

    async fn until_damaged(&self) -> Fault {
        std::future::pending().await
    }

    /// Only the command writes a simulated state.
    async fn find_writer(&self, _quiet: Duration, _since_save: bool) -> Option<OtherWriter> {
        None
    }

    fn check(&self) -> Result<(), Fault> {
        Ok(())
    }

    async fn look(&self, _is_for_save: bool) -> Option<Look> {
        capture::look(&self.site)
    }

    async fn cut(&self, pause: bool) -> (Cut, Duration) {
        self.cut.take();
        if self.site.has_sync() {
            return (Cut::Taken(capture::look(&self.site).map_or(Open::Nothing, |look| look.open)), Duration::ZERO);
        }
        let (cut, paused) = capture::cut(&self.site, pause).await;
        let cut = cut.map(|(bytes, open)| {
            self.cut.replace(Some(bytes));
            Cut::Taken(open)
        });
        (cut.unwrap_or_else(|uncut| uncut), paused)
    }

    fn last_cut(&self) -> Option<Fingerprint> {
        let digest = Digest::of(self.cut.borrow().as_ref()?);
        digest.0.first_chunk().map(|bytes| Fingerprint(u128::from_le_bytes(*bytes)))
    }

    async fn stage_cut(&self, _client: &Client) -> Result<Spooled, Fault> {
        let bytes = if self.site.has_sync() { self.site.home.read() } else { self.cut.borrow().clone() };
        let bytes = bytes.ok_or_else(|| FileFault::other("there is no cut to save"))?;
        if !self.is_mounted.get() {
            self.site.home.sync();
        }
        Spooled::write(&self.site, bytes)
    }

    async fn stage_copy(&self, may_be_open: bool) -> Result<Spooled, Fault> {
        Spooled::write(&self.site, capture::copy(&self.site, may_be_open).await?)
    }

    async fn stage_snapshot(&self) -> Result<(Spooled, bool), Fault> {
        Err(FileFault::other(format!("{STATE} has no snapshot command")).into())
    }

    async fn sync(&self) -> Result<(), Fault> {
        self.site.home.sync();
        Ok(())
    }

    async fn save(&self, client: &Client, options: SaveOptions<Spooled>) -> Result<SaveOutcome, Fault> {
        let mut spooled = None;
        let is_local = !options.upload && !self.site.has_sync();
        let options = options.map_source(|staged| {
            let staged = spooled.insert(staged);
            InMemory {
                kind: Kind::File,
                bytes: staged.bytes.clone(),
                spool_file: is_local.then(|| staged.file.clone()),
            }
        });
        let bytes = options.source.bytes.clone();
        client
            .save_from_memory(options)
            .await
            .inspect(|outcome| drop(self.parent.replace(Some((outcome.saved.digest, bytes)))))
    }

    fn set_saved(&self, _are_in_use: bool) {}
}
