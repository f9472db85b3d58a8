//! The interface through which a scenario drives the cluster. It records acknowledged saves, and [`Cluster::settle`]
//! checks that they survive.

mod keys;
mod promise;
mod settle;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::file::{Load, Save};
use cairn_client_protocol::api::{Error, LoadRequest, Loaded, Progress, SaveRequest, Saved, SegmentDetail};
use cairn_client_protocol::key::Key;
use cairn_client_requests::connection::Client;
use cairn_store::digest::Digest;
use cairn_store::disk::Ticket;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::{Ack, Kind, Version};
use tokio::time::{Instant, sleep};

use crate::history::Moment;
use crate::objects::Store;
use crate::rng::SplitMix;
use crate::world::{Action, CLIENTS, Control, Machine, Oracle, Spec};
use promise::Promises;

/// Time-out of one request.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time-out of one save or load.
const JOB_MAX: Duration = Duration::from_secs(40);
/// Time limit for the cluster to recover.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A scenario's handle to the cluster. Clones share the same cluster.
#[derive(Clone)]
pub struct Cluster {
    machines: Rc<[Rc<Machine>]>,
    control: Rc<Control>,
    /// The observer that checks all machines after each step.
    pub oracle: Rc<RefCell<Oracle>>,
    /// The object store behind global storage, for the machines that are configured with it.
    pub objects: Store,
    /// The other clusters on that store.
    pub rivals: Rc<[Cluster]>,
    /// The cluster's configuration.
    pub spec: Rc<Spec>,
    /// The scenario's random number generator.
    pub rng: Rc<SplitMix>,
    promises: Rc<RefCell<Promises>>,
    /// The key of the clients that this handle creates.
    key: Rc<RefCell<Option<Key>>>,
    pace: u32,
}

impl Cluster {
    pub(crate) fn new(
        machines: Vec<Rc<Machine>>,
        control: Rc<Control>,
        objects: Store,
        rng: SplitMix,
        spec: Rc<Spec>,
    ) -> Self {
        let (machines, pace, rng) = (machines.into(), spec.pace, Rc::new(rng));
        Self {
            machines,
            control,
            oracle: Rc::default(),
            rivals: Rc::default(),
            objects,
            spec,
            rng,
            promises: Rc::default(),
            key: Rc::default(),
            pace,
        }
    }

    /// Returns all machines.
    pub fn machines(&self) -> &[Rc<Machine>] {
        &self.machines
    }

    /// Returns the machine called `name`.
    pub fn machine(&self, name: &str) -> anyhow::Result<&Rc<Machine>> {
        self.machines.iter().find(|m| m.name == name).with_context(|| format!("unknown machine {name}"))
    }

    /// Returns the machine that runs `node`.
    pub fn machine_of(&self, node: &NodeName) -> anyhow::Result<&Rc<Machine>> {
        let runs = |machine: &&Rc<Machine>| machine.node_name().is_ok_and(|name| name == *node);
        self.machines.iter().find(runs).with_context(|| format!("no machine runs {node}"))
    }

    /// Returns a client of the node on `machine`.
    pub fn client(&self, machine: &str) -> anyhow::Result<Client> {
        self.client_for(machine, TIMEOUT * self.pace)
    }

    /// Like [`Self::client`], with an explicit time-out.
    pub fn client_for(&self, machine: &str, timeout: Duration) -> anyhow::Result<Client> {
        Ok(Client::with_connect(Arc::new(self.connector()), vec![self.machine(machine)?.rpc()], timeout))
    }

    /// Returns the current moment.
    pub fn moment(&self) -> Moment {
        let at = turmoil::sim_elapsed().unwrap_or_default();
        let jumped = self.machines().iter().map(|machine| machine.skew.jumped()).sum();
        Moment { at, jumped, revision: self.oracle.borrow().chronicle.newest() }
    }

    /// Asks the world to perform `action`, and waits until it has.
    pub async fn act(&self, action: Action) {
        self.control.ask(action).await;
    }

    /// Returns a new request id.
    pub fn new_request(&self) -> RequestId {
        self.rng.request()
    }

    /// Returns a request to save `name` with two replicas.
    pub fn save_request(&self, name: &str) -> anyhow::Result<SaveRequest> {
        let request = self.new_request();
        Ok(SaveRequest {
            request,
            wait: TIMEOUT * self.pace,
            name: name.parse()?,
            file: Ticket(request.0).to_text(),
            kind: Kind::File,
            replicas: 2,
            ack: Ack::All,
            keep: 2,
            if_version: None,
            epoch: None,
            labels: Default::default(),
            archive: None,
        })
    }

    /// Writes `bytes` to the spool of `node` and saves them, as an application does.
    pub async fn save(&self, node: &str, name: &str, bytes: &[u8]) -> anyhow::Result<Saved> {
        let request = self.save_request(name)?;
        self.save_with(node, &request, bytes).await?.with_context(|| format!("save of {name} on {node}"))
    }

    /// Like [`Self::save`], with a custom request. The inner error is the cluster's reply.
    pub async fn save_with(
        &self,
        node: &str,
        request: &SaveRequest,
        bytes: &[u8],
    ) -> anyhow::Result<Result<Saved, Error>> {
        self.send_save(node, &Save::from(request.clone()), bytes, bytes).await
    }

    /// Saves `bytes` from a file that no application holds, as `cairn save` does. With a `patch`, which is the digest
    /// of its parent and its file, the node gets only that.
    pub async fn save_privately(
        &self,
        node: &str,
        name: &str,
        bytes: &[u8],
        patch: Option<(Digest, Vec<u8>)>,
    ) -> anyhow::Result<Saved> {
        let (mut save, (parent, file)) = (Save::from(self.save_request(name)?), patch.unzip());
        (save.details.is_private, save.details.parent) = (true, parent);
        let saved = self.send_save(node, &save, file.as_deref().unwrap_or(bytes), bytes).await?;
        self.machine(node)?.disk.remove_spool(&save.save.file);
        saved.with_context(|| format!("save of {name} on {node}"))
    }

    /// Writes `file` to the spool, and sends a save whose version must have these `bytes`.
    pub(crate) async fn send_save(
        &self,
        node: &str,
        save: &Save,
        file: &[u8],
        bytes: &[u8],
    ) -> anyhow::Result<Result<Saved, Error>> {
        let request = &save.save;
        self.machine(node)?.disk.write_spool(&request.file, file)?;
        let client = self.client(node)?;
        let deadline = Instant::now() + JOB_MAX * self.pace;
        let result = loop {
            match client.send(save).await {
                Ok(Progress::Running { .. }) if Instant::now() < deadline => {}
                Ok(Progress::Running { .. }) => break Err(Error::unavailable("the save timed out").unknown()),
                Ok(Progress::Done(saved)) => break Ok(saved),
                Err(e) => break Err(e),
            }
        };
        tracing::info!(node, name = %request.name, outcome = ?result.as_ref().map(|s| s.version), "save finished");
        if let Ok(saved) = &result {
            ensure!(saved.digest == Digest::of(bytes), "the save of {} reports the wrong digest", request.name);
            ensure!(saved.size == bytes.len() as u64, "the save of {} reports the wrong size", request.name);
            self.promises.borrow_mut().saved(saved, bytes)?;
        }
        Ok(result)
    }

    /// Waits until no running node has a journal, which would repair the files of a copy at the next start.
    pub async fn until_journals_are_empty(&self) -> anyhow::Result<()> {
        let is_empty = |machine: &Rc<Machine>| {
            !machine.is_on()
                || machine
                    .disk
                    .with_files(|files| !files.list("segments").iter().any(|name| name.ends_with(".journal")))
        };
        self.until("empty journals", || self.machines().iter().all(is_empty).then_some(())).await
    }

    /// Loads the newest version on `node` and reads it, as an application does.
    pub async fn load(&self, node: &str, name: &str, claim: bool) -> anyhow::Result<(Loaded, Vec<u8>)> {
        self.try_load(node, name, claim).await?.with_context(|| format!("load of {name} on {node}"))
    }

    /// Like [`Self::load`], but returns the cluster's error as the inner error.
    pub async fn try_load(
        &self,
        node: &str,
        name: &str,
        claim: bool,
    ) -> anyhow::Result<Result<(Loaded, Vec<u8>), Error>> {
        self.load_with(node, &LoadRequest { claim, ..self.load_request(name)? }).await
    }

    /// Returns a request to load the newest version of `name`.
    pub fn load_request(&self, name: &str) -> anyhow::Result<LoadRequest> {
        Ok(LoadRequest {
            request: self.new_request(),
            wait: TIMEOUT * self.pace,
            name: name.parse()?,
            version: None,
            on: None,
            claim: false,
            lease: None,
            stale: false,
            from_tier: false,
        })
    }

    /// Sends a custom load request to `node`, and reads the bytes from the node and path in the reply.
    pub async fn load_with(
        &self,
        node: &str,
        request: &LoadRequest,
    ) -> anyhow::Result<Result<(Loaded, Vec<u8>), Error>> {
        self.send_load(node, &Load::from(request.clone())).await
    }

    /// Like [`Self::load`], for a client that copies the content and needs no file of its own.
    pub async fn load_copied(&self, node: &str, name: &str) -> anyhow::Result<(Loaded, Vec<u8>)> {
        let mut load = Load::from(self.load_request(name)?);
        load.details.is_copied = true;
        self.send_load(node, &load).await?.with_context(|| format!("load of {name} on {node}"))
    }

    async fn send_load(&self, node: &str, load: &Load) -> anyhow::Result<Result<(Loaded, Vec<u8>), Error>> {
        let (client, request) = (self.client(node)?, &load.load);
        let deadline = Instant::now() + JOB_MAX * self.pace;
        loop {
            match client.send(load).await {
                Ok(Progress::Running { .. }) if Instant::now() < deadline => {}
                Ok(Progress::Running { .. }) => return Ok(Err(Error::unavailable("the load timed out").unknown())),
                Ok(Progress::Done(loaded)) => {
                    let bytes = self.machine_of(&loaded.node)?.disk.read_loaded(load, &loaded)?;
                    let name = &loaded.name;
                    ensure!(
                        Digest::of(&bytes) == loaded.digest,
                        "the loaded bytes of {name} do not match their digest"
                    );
                    self.promises.borrow().check(&loaded, &bytes, request.version.is_none())?;
                    tracing::info!(node = %loaded.node, %name, version = %loaded.version, "load finished");
                    return Ok(Ok((loaded, bytes)));
                }
                Err(e) => return Ok(Err(e)),
            }
        }
    }

    /// Stops expecting the versions of `name` that are newer than `after`, or all of them if it is `None`.
    pub fn forget(&self, name: &Name, after: Option<Version>) {
        self.promises.borrow_mut().forget(name, after);
    }

    /// Returns the details of a segment, as `node` reports them.
    pub async fn show(&self, node: &str, name: &str) -> anyhow::Result<SegmentDetail> {
        Ok(self.client(node)?.show(&name.parse()?).await?)
    }

    /// Cuts the power of these machines simultaneously.
    pub async fn crash(&self, names: &[&str]) {
        self.control.ask(Action::Crash(owned(names))).await;
    }

    /// Restores the power of these machines.
    pub async fn start(&self, names: &[&str]) {
        self.control.ask(Action::Start(owned(names))).await;
    }

    /// Cuts these machines off from all other machines, but not from the client. Depending on the seed, messages are
    /// lost or held back until [`Cluster::heal`].
    pub async fn isolate(&self, names: &[&str]) {
        let others = self.machines.iter().map(|m| m.name.clone()).filter(|n| !names.contains(&n.as_str()));
        let (these, others) = (owned(names), others.collect());
        let lost = self.rng.below(2) == 0;
        let action = if lost { Action::Partition(these, others) } else { Action::Hold(these, others) };
        self.control.ask(action).await;
    }

    /// Holds back all messages between two machines, until [`Cluster::heal`].
    pub async fn hold(&self, one: &str, other: &str) {
        self.control.ask(Action::Hold(owned(&[one]), owned(&[other]))).await;
    }

    /// Restores all links between machines, and between clients and machines.
    pub async fn heal(&self) {
        let machines = self.machines.iter().map(|machine| machine.name.clone());
        let all: Vec<String> = machines.chain([CLIENTS.to_owned()]).collect();
        self.control.ask(Action::Heal(all.clone(), all)).await;
    }

    /// Waits for a leader, and returns the machine that claims to lead in the newest term.
    pub async fn leader(&self) -> anyhow::Result<String> {
        self.until("a leader", || {
            let leaders = self.machines.iter().filter_map(|m| Some((m.leads()?, m.name.clone())));
            leaders.max().map(|(_, name)| name)
        })
        .await
    }

    /// Returns the executors except `names`, ordered by name.
    pub fn executors_without(&self, names: &[&str]) -> Vec<String> {
        let executors = self.machines.iter().filter(|m| m.role == Role::Executor);
        executors.map(|m| m.name.clone()).filter(|n| !names.contains(&n.as_str())).collect()
    }

    /// Returns the holders of a segment's newest version.
    pub async fn holders(&self, node: &str, name: &str) -> anyhow::Result<Vec<NodeName>> {
        let detail = self.show(node, name).await?;
        let head = detail.versions.last().context("no version")?;
        Ok(head.holders.iter().map(|holder| holder.node.clone()).collect())
    }

    /// Polls until the closure returns a value. `what` describes the condition in the time-out error.
    pub async fn until<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> anyhow::Result<T> {
        let deadline = Instant::now() + RECOVERY_MAX * self.pace;
        loop {
            if let Some(found) = condition() {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                bail!("timed out waiting for {what} after {:?}", RECOVERY_MAX * self.pace);
            }
            sleep(POLL_INTERVAL * self.pace).await;
        }
    }
}

pub(crate) fn owned(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}
