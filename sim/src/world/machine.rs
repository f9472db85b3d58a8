//! A simulated machine. Its disks survive a power failure, but its node does not.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::key::{Key, Secret};
use cairn_client_protocol::tls::KeyPair;
use cairn_node::cluster::keyring::{Keyring, Keys};
use cairn_node::core::Core;
use cairn_node::core::agent_status::Statuses;
use cairn_node::raft::View;
use cairn_node::raft::types::Vote;
use cairn_node::support::stop::Fault;
use cairn_store::id::{ClusterId, CopyId, Incarnation};
use cairn_store::level::Level;
use cairn_store::node::{NodeName, Profile, Role};
use futures::future::LocalBoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::Spec;
use super::boot::TooOld;
use crate::clock::Skew;
use crate::disk::{Failure, MemDisk};
use crate::files::{Files, Loss};
use crate::log::LogStore;
use crate::net::Recorder;
use crate::rng::SplitMix;

/// Port of a node's RPC service.
const RPC_PORT: u16 = 7420;
/// Port of a node's data plane.
const DATA_PORT: u16 = 7421;

/// The machine that creates the first cluster.
const FOUNDER: &str = "n1";

/// Suffix of the name of a host that runs applications.
pub(super) const APPLICATIONS: &str = "-applications";

/// Most tasks that can be queued for a machine.
const TASKS_MAX: usize = 64;

/// A simulated machine.
pub struct Machine {
    /// Host name, which is also the name of the machine's first node.
    pub name: String,
    /// Role of the machine's node.
    pub role: Role,
    /// Local storage.
    pub disk: MemDisk,
    /// The separate device that holds the Raft log.
    pub log: LogStore,
    /// Errors of the machine's clocks.
    pub skew: Skew,
    /// Recorded outgoing traffic.
    pub sent: Recorder,
    pub(super) is_embedded: bool,
    seed: u64,
    zone: String,
    capacity: u64,
    /// Number of times that the disks were wiped or the node was set aside.
    generation: Cell<u32>,
    /// Whether the current incarnation creates a cluster.
    founds: Cell<bool>,
    /// Whether the node is configured with global storage.
    tier: Cell<bool>,
    /// The highest level that the installed program supports.
    supports: Cell<Level>,
    /// The key with which the node joins.
    invitation: RefCell<Option<Key>>,
    boots: Cell<u64>,
    power_cuts: Cell<u64>,
    on: Cell<bool>,
    lost: Cell<bool>,
    stopped: RefCell<Option<Result<String, String>>>,
    final_view: RefCell<Option<View>>,
    /// When a fault last damaged each copy.
    damaged: RefCell<BTreeMap<CopyId, Duration>>,
    losses: Cell<Loss>,
    /// Number of disk and log failures before the last crash, including full disks.
    failures: Cell<u32>,
    node: RefCell<Option<Running>>,
    applications: watch::Sender<Option<Applications>>,
}

/// A running node.
struct Running {
    core: Arc<Core>,
    tasks: mpsc::Sender<Task>,
}

/// The applications of a machine, started at each boot. They run on a separate host, so they keep running while the
/// machine's node is down.
pub type Applications = Rc<dyn Fn() -> LocalBoxFuture<'static, ()>>;

/// A task to run on a machine's host, and therefore with its clocks.
pub(super) type Task = Box<dyn FnOnce(Arc<Core>) -> LocalBoxFuture<'static, ()>>;

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Machine {
    pub(super) fn new(name: &str, role: Role, zone: String, spec: &Spec, seed: u64) -> Self {
        Self {
            name: name.to_owned(),
            role,
            disk: MemDisk::new(name, spec.disk_bytes),
            log: LogStore::default(),
            skew: Skew::default(),
            sent: Recorder::default(),
            is_embedded: false,
            seed,
            zone,
            capacity: spec.disk_bytes,
            generation: Cell::new(0),
            founds: Cell::new(name == FOUNDER),
            tier: Cell::new(false),
            supports: Cell::new(spec.supports),
            invitation: RefCell::new(spec.closed.then(|| shared_invitation(seed))),
            boots: Cell::new(0),
            power_cuts: Cell::new(0),
            on: Cell::new(true),
            lost: Cell::new(false),
            stopped: RefCell::default(),
            final_view: RefCell::default(),
            damaged: RefCell::default(),
            losses: Cell::default(),
            failures: Cell::default(),
            node: RefCell::default(),
            applications: watch::Sender::new(None),
        }
    }

    /// Returns a machine that is a cluster of its own.
    pub(super) fn rival(nth: usize, spec: &Spec, seed: u64) -> Self {
        let name = format!("r{nth}");
        let machine =
            Self::new(&name, Role::Executor, name.clone(), spec, SplitMix::of(seed, &name, 0).below(u64::MAX));
        Self { is_embedded: true, founds: true.into(), tier: true.into(), ..machine }
    }

    /// Returns the `HOST:PORT` of the RPC service.
    pub fn rpc(&self) -> String {
        format!("{}:{RPC_PORT}", self.name)
    }

    /// Returns the `HOST:PORT` of the data plane.
    pub fn data(&self) -> String {
        format!("{}:{DATA_PORT}", self.name)
    }

    /// Returns the name of the host that runs the applications.
    pub(super) fn applications_host(&self) -> String {
        format!("{}{APPLICATIONS}", self.name)
    }

    /// Starts applications now, and at each later boot of the machine.
    pub fn install(&self, applications: Applications) {
        self.applications.send_replace(Some(applications));
    }

    /// Waits until applications are installed, and runs them.
    pub(super) async fn run_applications(&self) {
        let mut installed = self.applications.subscribe();
        let applications = installed.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        if let Some(applications) = applications {
            applications().await;
        }
    }

    /// Returns the name of the current node. Replacing the data directory creates a new node with a new name.
    pub fn node_name(&self) -> anyhow::Result<NodeName> {
        let generation = self.generation.get();
        let name = if generation == 0 { self.name.clone() } else { format!("{}-{generation}", self.name) };
        Ok(name.parse()?)
    }

    /// Returns the profile that the node registers.
    pub fn profile(&self) -> anyhow::Result<Profile> {
        Ok(Profile {
            name: self.node_name()?,
            role: self.role,
            zone: self.zone.clone(),
            rpc: self.rpc(),
            data: self.data(),
            http: String::new(),
            capacity: self.capacity,
        })
    }

    /// Returns the incarnation of the data directory.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(random_uuid(&SplitMix::of(self.seed, &self.name, u64::MAX - u64::from(self.generation.get()))))
    }

    /// Returns the id of the cluster that the node creates, or `None` if it joins one.
    pub(super) fn founded(&self) -> Option<ClusterId> {
        let cluster =
            || ClusterId(random_uuid(&SplitMix::of(self.seed, "cluster", u64::from(self.generation.get()))));
        self.founds.get().then(cluster)
    }

    /// Returns the keyring with which the node creates or joins a cluster. `closed` is true only for the node that
    /// creates a closed one.
    pub(super) fn first_keyring(&self, closed: bool) -> Keyring {
        let mut ring = Keyring::new(secret(self.seed, &format!("node {}", self.incarnation())));
        if closed {
            ring.pin = Some(ring.add(secret(self.seed, "cluster")));
            ring.invitation = Some(KeyPair::of(&shared_invitation(self.seed).secret).public());
            ring.is_closed = true;
        }
        ring
    }

    /// Returns the key with which the node joins, if it has one.
    pub(super) fn invitation(&self) -> Option<Key> {
        self.invitation.borrow().clone()
    }

    /// Sets the key with which the node joins.
    pub fn invite(&self, key: Key) {
        self.invitation.replace(Some(key));
    }

    /// Returns the node's keys, or `None` if no node is running.
    pub fn keys(&self) -> Option<Arc<Keys>> {
        self.node.borrow().as_ref().map(|node| node.core.cluster.links.keys.now())
    }

    /// Whether the node is configured with global storage.
    pub fn has_tier(&self) -> bool {
        self.tier.get()
    }

    /// Enables or disables global storage, starting with the node's next start.
    pub fn set_tier(&self, has: bool) {
        self.tier.set(has);
    }

    /// Returns the highest level that the installed program supports.
    pub fn supports(&self) -> Level {
        self.supports.get()
    }

    /// Installs a program that supports levels up to `supports`. The machine must be off.
    pub fn install_program(&self, supports: Level) {
        self.supports.set(supports);
    }

    /// Whether the machine has power.
    pub fn is_on(&self) -> bool {
        self.on.get()
    }

    /// Whether the machine is lost permanently.
    pub fn is_lost(&self) -> bool {
        self.lost.get()
    }

    /// Marks the machine as lost permanently.
    pub fn lose(&self) {
        self.lost.set(true);
    }

    /// Runs a task on this machine's node and returns its result, or `None` if the node stops first. Calling the node
    /// directly from another host would give it that host's clocks.
    pub async fn send<T: 'static, F>(&self, task: impl FnOnce(Arc<Core>) -> F + 'static) -> Option<T>
    where
        F: Future<Output = T> + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let task: Task = Box::new(move |core| {
            Box::pin(async move {
                // The caller may have stopped waiting.
                let _ = sender.send(task(core).await);
            })
        });
        let tasks = self.node.borrow().as_ref()?.tasks.clone();
        tasks.send(task).await.ok()?;
        receiver.await.ok()
    }

    /// Returns the node's applied state, or `None` if no node is running.
    pub fn view(&self) -> Option<View> {
        self.node.borrow().as_ref().map(|node| node.core.now())
    }

    /// Gives a running node the status of the machine's agents, which `cairnd` reads from the spool.
    pub fn report_agents(&self, statuses: Statuses) {
        if let Some(node) = &*self.node.borrow() {
            node.core.agents.replace(statuses);
        }
    }

    /// Returns the node's applied revision, or `None` if no node is running.
    pub fn revision(&self) -> Option<u64> {
        self.node.borrow().as_ref().map(|node| node.core.cluster.view.borrow().state.revision)
    }

    /// Returns the name of the leader that the node follows.
    pub fn leader(&self) -> Option<String> {
        let node = self.node.borrow();
        let core = &node.as_ref()?.core;
        core.cluster.leader().map(|leader| core.cluster.name_of(leader))
    }

    /// Returns the current term if the node is the leader.
    pub fn leads(&self) -> Option<u64> {
        self.node.borrow().as_ref()?.core.cluster.leading()
    }

    /// Whether the node is running but has learnt of no member since it joined, because it has neither a log nor a
    /// snapshot. The leader may still have requested its vote, or started to send data for which it had no space.
    pub fn knows_no_member(&self) -> bool {
        let node = self.node.borrow();
        node.as_ref().is_some_and(|node| {
            let metrics = node.core.cluster.raft_metrics.borrow_watched();
            metrics.last_log_index.is_none() && metrics.snapshot.is_none()
        })
    }

    /// Returns the node's vote, or `None` if no node is running or it has not read its vote yet.
    pub fn vote(&self) -> Option<Vote> {
        let vote = self.node.borrow().as_ref()?.core.cluster.raft_metrics.borrow_watched().vote;
        (vote.leader_id.term > 0).then_some(vote)
    }

    /// Returns the number of boots.
    pub fn boots(&self) -> u64 {
        self.boots.get()
    }

    /// Returns the kernel's id, which outlasts a restart of the node.
    pub(super) fn boot_id(&self) -> Uuid {
        random_uuid(&SplitMix::of(self.seed, "kernel", self.power_cuts.get()))
    }

    /// Whether the power failed in the middle of a write.
    pub fn is_dead(&self) -> bool {
        self.disk.failed() == Some(Failure::PowerOff)
    }

    /// Makes the disk and the log take `factor` times as long as usual.
    pub fn slow_disk(&self, factor: u32) {
        self.disk.slow(factor);
        self.log.slow(factor);
    }

    /// Returns how often the disk or the log has failed or run full.
    pub fn failures(&self) -> u32 {
        let now = [self.disk.failed().is_some(), self.log.failed(), self.disk.ran_full()];
        self.failures.get() + now.map(u32::from).iter().sum::<u32>()
    }

    /// Returns the total of the writes that crashes have lost and torn.
    pub fn losses(&self) -> Loss {
        self.losses.get()
    }

    /// Records that a fault may have damaged or deleted a copy, which exempts it from the checks.
    pub fn damage(&self, copy: CopyId) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let copies = self.disk.corrupt_links(copy).into_iter().chain([copy]);
        self.damaged.borrow_mut().extend(copies.map(|copy| (copy, now)));
    }

    /// Whether a fault may have damaged or deleted the copy, or another one in its stack.
    pub fn is_damaged(&self, copy: CopyId) -> bool {
        self.is_damaged_since(copy, Duration::ZERO)
    }

    /// Whether a fault has touched the copy at or after the simulated time `since`.
    pub fn is_damaged_since(&self, copy: CopyId, since: Duration) -> bool {
        let affects = |damaged: CopyId| damaged == copy || self.disk.share_a_stack(damaged, copy);
        self.damaged.borrow().iter().any(|(damaged, at)| *at >= since && affects(*damaged))
    }

    /// Counts a boot and returns its number, starting at 0.
    pub(super) fn next_boot(&self) -> u64 {
        self.boots.replace(self.boots.get() + 1)
    }

    /// Registers the running node, and returns the channel on which its tasks arrive.
    pub(super) fn keep_node(&self, core: Arc<Core>) -> mpsc::Receiver<Task> {
        let (tasks, inbox) = mpsc::channel(TASKS_MAX);
        self.node.replace(Some(Running { core, tasks }));
        inbox
    }

    pub(super) fn forget_node(&self) {
        self.node.take();
    }

    /// Records that the node has stopped on its own.
    pub(super) fn note_stop(&self, error: &anyhow::Error) {
        let why = format!("{error:#}");
        tracing::info!(%why, "node stopped");
        self.final_view.replace(self.view());
        self.forget_node();
        let full = self.disk.ran_full() && why.contains(&ErrorKind::StorageFull.to_string());
        let removed = matches!(error.downcast_ref(), Some(Fault::Removed | Fault::StillVotes));
        let excused = full || removed || error.is::<TooOld>() || self.disk.failed().is_some() || self.log.failed();
        self.stopped.replace(Some(if excused { Ok(why) } else { Err(why) }));
    }

    /// Takes the state that the node had applied when it stopped on its own. It may have sent replies based on that
    /// state in the step in which it stopped.
    pub(super) fn take_final_view(&self) -> Option<View> {
        self.final_view.take()
    }

    /// Takes the reason why the node stopped on its own since the last call. Fails if the stop was unexpected.
    pub(super) fn take_stop(&self) -> anyhow::Result<Option<String>> {
        let stopped = self.stopped.take().transpose();
        stopped.map_err(|why| anyhow::anyhow!("{} stopped: {why}", self.name))
    }

    pub(super) fn switch_on(&self) {
        self.on.set(true);
    }

    pub(super) fn switch_off(&self) {
        self.on.set(false);
    }

    /// Cuts the power.
    pub(super) fn crash(&self, power: &SplitMix) {
        self.on.set(false);
        self.power_cuts.set(self.power_cuts.get() + 1);
        self.failures.set(self.failures());
        for Loss { lost, torn } in [self.disk.crash(power), self.log.crash(power)] {
            let sum = self.losses.get();
            self.losses.set(Loss { lost: sum.lost + lost, torn: sum.torn + torn });
        }
    }

    /// Returns a copy of both disks, as of one instant.
    pub fn snapshot(&self) -> (Files, LogStore) {
        (self.disk.with_files(|files| files.snapshot()), self.log.snapshot())
    }

    /// Replaces both disks with a snapshot. The machine must be off.
    pub fn restore(&self, (files, log): (Files, LogStore)) {
        self.disk.with_files(|current| *current = files);
        self.log.restore(log);
    }

    /// Discards the node but keeps its copies. The machine must be off.
    pub(super) fn lay_aside(&self, founds: bool) {
        self.generation.set(self.generation.get() + 1);
        self.founds.set(founds);
        self.disk.lay_aside();
        self.log.wipe();
    }

    /// Makes the node create a cluster at its next start. The machine must be off, with empty disks.
    pub(super) fn found(&self) {
        self.founds.set(true);
    }

    /// Replaces the disks with empty ones. The machine must be off.
    pub(super) fn wipe(&self) {
        self.generation.set(self.generation.get() + 1);
        self.founds.set(false);
        self.disk.wipe();
        self.log.wipe();
    }
}

fn secret(seed: u64, purpose: &str) -> Secret {
    Secret::derive(&seed.to_le_bytes(), purpose)
}

/// Returns the key with which any machine can join a cluster that was created closed.
fn shared_invitation(seed: u64) -> Key {
    let cluster = KeyPair::of(&secret(seed, "cluster")).public();
    Key { secret: secret(seed, "invitation"), cluster, endpoints: Vec::new() }
}

/// Draws a UUID that no other part of the simulation generates.
pub(super) fn random_uuid(rng: &SplitMix) -> Uuid {
    uuid::Builder::from_random_bytes(rng.bytes(16).try_into().unwrap_or_default()).into_uuid()
}
