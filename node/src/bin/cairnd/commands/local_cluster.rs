//! A cluster of local processes, for `dev` and `demo`. This module starts, monitors and stops it.
//!
//! - `plan`: names, directories and ports of the nodes;
//! - `existing`: a cluster left by an earlier run, which is reused unchanged;
//! - `child`: the process of one node;
//! - `record`: `cluster.json`.
//!
//! Every step is idempotent, so an interrupted first set-up needs no special handling.

mod child;
mod existing;
mod plan;
mod record;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{NodeInfo, NodeState};
use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::KeyConnect;
use cairn_store::node::{NodeName, Role};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use self::child::Child;
pub(crate) use self::plan::{BasePort, ClusterLayout, NodePlan, Spec};
pub(crate) use self::record::Record;
use crate::commands::first_keys::SharedSecret;
use crate::commands::join::Prepared;
use crate::commands::{init, join};
use crate::failure::{Failure, UNAVAILABLE};
use crate::{data_dir, output};

/// Time-out for starting the whole cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time-out of one request during the start.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Time-out of a new node's first reply.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// Time that nodes get to shut down before they are killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster of processes. Dropping it kills them.
pub(crate) struct Cluster {
    pub(crate) plan: ClusterLayout,
    program: PathBuf,
    children: Vec<Child>,
    ids: Vec<Option<u64>>,
}

impl Cluster {
    /// Creates the cluster without starting any node.
    pub(crate) fn new(plan: ClusterLayout) -> Result<Self, Failure> {
        let program = std::env::current_exe().map_err(Failure::io("cannot find the cairnd executable"))?;
        let ids = vec![None; plan.nodes.len()];
        Ok(Self { plan, program, children: Vec::new(), ids })
    }

    /// Sets up what is missing, starts every node, and waits until all are up.
    pub(crate) async fn start(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + START_TIMEOUT;
        let (removed, nodes) = self.split_removed()?;
        removed.iter().for_each(|node| note_removed(&node.name));
        // Creating a data directory takes a few hundred fsyncs, so all are created concurrently.
        let mut prepared = Vec::new();
        let mut members = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            match data_dir::identity(&node.dir)? {
                Some(_) => members.push(node),
                None if index == 0 => {
                    let config = node.config_with(&self.plan.set)?;
                    spawn_blocking(move || init::found(&config, SharedSecret::read(&config)?))
                        .await
                        .map_err(|e| Failure::new(e.to_string()))??;
                    members.push(node);
                }
                None => {
                    let dir = node.dir.clone();
                    prepared.push((node, spawn_blocking(move || Prepared::make(&dir))));
                }
            }
        }
        for node in &members {
            self.spawn(node)?;
        }
        let seeds = local_client(members.iter().map(|node| node.rpc.clone()).collect(), START_TIMEOUT);
        let executors = nodes.iter().filter(|node| node.role == Role::Executor).count();
        let (first, later): (Vec<_>, Vec<_>) =
            prepared.into_iter().partition(|(node, _)| node.role == Role::Executor);
        for (node, folder) in first {
            self.join(node, folder, &seeds, deadline).await?;
        }
        if !later.is_empty() {
            // Storage nodes join only after the executors have become voters.
            self.wait(deadline, "for its voters", |nodes| {
                nodes.iter().filter(|n| n.voter).count() >= voters(executors)
            })
            .await?;
        }
        for (node, folder) in later {
            self.join(node, folder, &seeds, deadline).await?;
        }
        let planned: Vec<NodeName> = nodes.iter().map(|node| node.name.clone()).collect();
        let all_up = move |nodes: &[NodeInfo]| {
            // A node that was removed while it was stopped is not listed.
            let ours: Vec<&NodeInfo> = nodes.iter().filter(|n| planned.contains(&n.name)).collect();
            let executors = ours.iter().filter(|n| n.role == Role::Executor).count();
            ours.iter().all(|n| n.state != NodeState::Down)
                && nodes.iter().any(|n| n.leader)
                && nodes.iter().filter(|n| n.voter).count() >= voters(executors)
        };
        let found = self.wait(deadline, "for all nodes to come up", all_up).await?;
        // A new node is up before it has fetched the cluster's key. Without that key and a quorum, it admits no client.
        for node in nodes.iter().filter(|node| members.iter().all(|member| member.name != node.name)) {
            if let Err(error) = local_client(vec![node.rpc.clone()], FIRST_REPLY_TIMEOUT).hello().await {
                output::note(&format!("node {} does not reply yet: {}", node.name, error.message));
            }
        }
        let id_of = |node: &NodePlan| found.iter().find(|info| info.name == node.name).map(|info| info.id.0);
        self.ids = self.plan.nodes.iter().map(id_of).collect();
        Ok(())
    }

    /// Splits the planned nodes into those that were removed from the cluster and the rest.
    fn split_removed(&self) -> Result<(Vec<NodePlan>, Vec<NodePlan>), Failure> {
        let (mut removed, mut others) = (Vec::new(), Vec::new());
        for node in &self.plan.nodes {
            if data_dir::is_removed(&node.dir)? { &mut removed } else { &mut others }.push(node.clone());
        }
        Ok((removed, others))
    }

    async fn join(
        &mut self,
        node: &NodePlan,
        folder: tokio::task::JoinHandle<Result<Prepared, Failure>>,
        seeds: &Client,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let prepared = folder.await.map_err(|e| Failure::new(e.to_string()))??;
        let config = node.config_with(&self.plan.set)?;
        tokio::select! {
            joined = join::join(&config, prepared, seeds) => joined.map(drop)?,
            failure = self.watch_start(deadline) => return Err(failure),
        }
        self.spawn(node)
    }

    fn spawn(&mut self, node: &NodePlan) -> Result<(), Failure> {
        self.children.push(Child::spawn(&self.program, node, &self.plan.set)?);
        Ok(())
    }

    /// Polls the member list until `enough` accepts it.
    async fn wait(
        &mut self,
        deadline: Instant,
        what: &str,
        enough: impl Fn(&[NodeInfo]) -> bool,
    ) -> Result<Vec<NodeInfo>, Failure> {
        let client = self.client(REQUEST_TIMEOUT);
        let waited = async {
            loop {
                if let Ok(nodes) = client.nodes().await
                    && enough(&nodes)
                {
                    return nodes;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            nodes = waited => Ok(nodes),
            failure = self.watch_start(deadline) => Err(match failure.hint {
                Some(_) => failure,
                None => failure.hint(format!("the cluster was waiting {what}")),
            }),
        }
    }

    /// Returns only when the start has failed: a node exited, or the deadline passed.
    async fn watch_start(&mut self, deadline: Instant) -> Failure {
        loop {
            if let Some(dead) = self.take_dead() {
                if !self.is_removed(&dead.name) {
                    let last = dead.describe_exit();
                    return Failure::new(format!("node {} exited during start-up: {last}", dead.name))
                        .hint(format!("see its log: {}", dead.log.display()));
                }
                note_removed(&dead.name);
            }
            if Instant::now() >= deadline {
                let span = humantime::format_duration(START_TIMEOUT);
                return Failure::new(format!("the cluster is not ready after {span}")).exit(UNAVAILABLE);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a client whose endpoints are the running nodes.
    pub(crate) fn client(&self, request_timeout: Duration) -> Client {
        let running = |node: &&NodePlan| self.children.iter().any(|child| child.name == node.name);
        local_client(self.plan.nodes.iter().filter(running).map(|node| node.rpc.clone()).collect(), request_timeout)
    }

    /// Returns the process id of a node, or `None` if it is not running.
    pub(crate) fn pid(&self, node: &NodePlan) -> Option<u32> {
        self.children.iter().find(|child| child.name == node.name).map(|child| child.pid)
    }

    /// Raises the level of a cluster that an older release created. A `dev` cluster is never downgraded.
    pub(crate) async fn finish_upgrade(&self) {
        if let Err(error) = self.client(REQUEST_TIMEOUT).finish_upgrade().await {
            output::note(&format!("cannot finish the upgrade: {}", error.message));
        }
    }

    /// Whether a node has recorded its removal from the cluster. `false` if its data directory cannot be read.
    pub(crate) fn is_removed(&self, name: &NodeName) -> bool {
        let mut planned = self.plan.nodes.iter().filter(|node| node.name == *name);
        planned.any(|node| data_dir::is_removed(&node.dir).unwrap_or_default())
    }

    /// Whether a node was a member when the cluster became ready.
    pub(crate) fn was_member(&self, node: &NodePlan) -> bool {
        self.plan.nodes.iter().zip(&self.ids).any(|(planned, id)| planned.name == node.name && id.is_some())
    }

    /// Returns the current contents for `cluster.json`.
    pub(crate) fn record(&self) -> Record {
        let with_ids = self.plan.nodes.iter().zip(&self.ids);
        Record::new(with_ids.map(|(node, id)| (node, *id, self.pid(node))))
    }

    /// Whether the start completed.
    pub(crate) fn was_ready(&self) -> bool {
        self.ids.iter().any(Option::is_some)
    }

    /// Waits until a node exits. Returns its name and a message that describes the exit.
    pub(crate) async fn next_exit(&mut self) -> (NodeName, String) {
        loop {
            if let Some(dead) = self.take_dead() {
                let how = format!("node {} (pid {}) exited: {}", dead.name, dead.pid, dead.describe_exit());
                return (dead.name, how);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn take_dead(&mut self) -> Option<Child> {
        let dead = self.children.iter_mut().position(Child::has_ended)?;
        Some(self.children.remove(dead))
    }

    /// Kills a node with SIGKILL and waits for it to exit.
    pub(crate) async fn kill(&mut self, node: &NodePlan) {
        if let Some(index) = self.children.iter().position(|child| child.name == node.name) {
            self.children.remove(index).kill().await;
        }
    }

    /// Sends SIGTERM to all nodes, and kills those that do not exit in time.
    pub(crate) async fn stop(&mut self) {
        self.children.iter().for_each(Child::terminate);
        let ended = async {
            while !self.children.is_empty() {
                if self.take_dead().is_none() {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        let _ = timeout(SHUTDOWN_TIMEOUT, ended).await;
        for child in std::mem::take(&mut self.children) {
            child.kill().await;
        }
    }
}

/// Returns a client that uses the nodes' own keys. `CAIRN_KEY` would belong to another cluster.
fn local_client(endpoints: Vec<String>, timeout: Duration) -> Client {
    Client::with_connect(Arc::new(KeyConnect::Local), endpoints, timeout)
}

fn note_removed(name: &NodeName) {
    output::note(&format!("node {name} is not started: its data directory is marked as removed from the cluster"));
}

/// Returns the number of voters in a cluster with this number of executors.
fn voters(executors: usize) -> usize {
    match executors {
        0..3 => 1,
        3..5 => 3,
        _ => 5,
    }
}
