//! A cluster whose nodes a soak controls individually. Each node has its own directory, possibly its own file system
//! or network, and a process that can be killed, suspended, partitioned and restarted.
//!
//! - `host`: one node; [`image`]: a disk that can lose its power; [`network`]: a router that drops packets;
//! - this module: creates a cluster and waits until all nodes are up.

mod host;
pub mod image;
pub mod network;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cairn_client_protocol::api::{NodeInfo, NodeState};
use cairn_client_requests::connection::Client;
use cairn_store::node::{NodeName, Role};
use tokio::runtime::{Handle, Runtime};

pub use host::{Addresses, Counter, Host};

use crate::wait::within;
use crate::{bins, ports};

/// Time-out for starts, elections and similar events, sized for two busy cores.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time-out of a single request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster of processes. Dropping it kills them, but the caller owns the directory.
pub struct Site {
    /// All nodes, executors first.
    pub hosts: Vec<Host>,
    dev: Option<Child>,
    runtime: Runtime,
}

impl Site {
    /// Configures hosts under `root` with free loopback ports, without starting them.
    ///
    /// # Errors
    /// A configuration cannot be written.
    pub fn plan(
        root: &Path,
        executors: u32,
        storage: u32,
        settings: &[(&str, &str)],
        node_dir: &str,
    ) -> anyhow::Result<Vec<Host>> {
        let mut ports = ports::reserve(u16::try_from((executors + storage) * 3)?);
        let mut hosts = Vec::new();
        for ((name, role), number) in names(executors, storage).into_iter().zip(1..) {
            let mut address =
                |host| ports.next().map(|port| format!("127.0.0.{host}:{port}")).context("three ports per node");
            // Large saves form a chain only between different hosts.
            let addresses =
                Addresses { rpc: address(1)?, data: address(number)?, http: address(1)?, advertise: None };
            hosts.push(Host::new(root, name.parse()?, role, addresses, settings, node_dir)?);
        }
        Ok(hosts)
    }

    /// Creates a cluster from `hosts` as an operator would, with `init`, `join` and `start`.
    ///
    /// # Errors
    /// A command fails, or not all nodes come up.
    pub fn found(hosts: Vec<Host>) -> anyhow::Result<Self> {
        let mut site = Self { hosts, dev: None, runtime: runtime()? };
        let seed =
            site.hosts.first().map(|host| host.addresses.rpc.clone()).context("a cluster needs at least one node")?;
        for index in 0..site.hosts.len() {
            let host = &site.hosts[index];
            let mut command = host.cairnd(if index == 0 { "init" } else { "join" });
            if index > 0 {
                command.args(["--seed", &seed]);
            }
            let made = command.stdin(Stdio::null()).output()?;
            ensure!(made.status.success(), "{}: {}", host.name, String::from_utf8_lossy(&made.stderr));
            site.start(index)?;
        }
        site.until_whole()?;
        Ok(site)
    }

    /// Creates and starts a cluster with `cairnd dev`, as a user would. The caller restarts nodes that it kills.
    ///
    /// # Errors
    /// The cluster does not become ready.
    pub fn dev(root: &Path, executors: u32, storage: u32, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let hosts = Self::plan(root, executors, storage, settings, ".")?;
        let mut site = Self { hosts, dev: None, runtime: runtime()? };
        // `cairnd dev` must not outlive this process, even if this process is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(bins::cairnd());
        command.arg("dev").arg("--dir").arg(root).args(["--nodes", &executors.to_string()]);
        command.args(["--storage-nodes", &storage.to_string(), "--base-port", "0"]);
        let log = std::fs::File::create(root.join("dev.log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        site.dev = Some(command.spawn()?);
        within(SETTLE_TIMEOUT, "dev is ready", || {
            let output = std::fs::read_to_string(root.join("dev.log"))?;
            let ended = site.dev.as_mut().map_or(Ok(None), Child::try_wait)?;
            ensure!(ended.is_none(), "dev exited: {output}");
            Ok(output.lines().any(|line| line == "ready").then_some(()))
        })?;
        let cluster: serde_json::Value = serde_json::from_slice(&std::fs::read(root.join("cluster.json"))?)?;
        let nodes = cluster["nodes"].as_array().context("nodes")?;
        let pids: BTreeMap<&str, i64> =
            nodes.iter().filter_map(|node| Some((node["name"].as_str()?, node["pid"].as_i64()?))).collect();
        for host in &mut site.hosts {
            let pid = pids.get(host.name.as_str()).with_context(|| format!("no pid of {}", host.name))?;
            host.adopt(i32::try_from(*pid)?);
        }
        site.until_whole()?;
        Ok(site)
    }

    /// Returns a handle to the async runtime.
    pub fn handle(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// Blocks until `work` completes.
    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// Returns the index of a node in [`Site::hosts`].
    ///
    /// # Errors
    /// No node has this name.
    pub fn index(&self, name: &NodeName) -> anyhow::Result<usize> {
        self.hosts.iter().position(|host| host.name == *name).with_context(|| format!("no node {name}"))
    }

    /// Returns the indices of the executors.
    pub fn executors(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|index| self.hosts[*index].role == Role::Executor).collect()
    }

    /// Starts a node and waits until it replies.
    ///
    /// # Errors
    /// The node exits or does not reply in time.
    pub fn start(&mut self, index: usize) -> anyhow::Result<()> {
        self.hosts[index].spawn(&[])?;
        self.until_answers(index)
    }

    /// Waits until a started node replies.
    ///
    /// # Errors
    /// The node exits or does not reply in time.
    pub fn until_answers(&mut self, index: usize) -> anyhow::Result<()> {
        let Self { hosts, runtime, .. } = self;
        let host = &mut hosts[index];
        let client = host.client(Duration::from_millis(500));
        let name = host.name.clone();
        within(SETTLE_TIMEOUT, &format!("{name} replies"), || {
            if let Some(status) = host.ended() {
                bail!("{name} failed to start: {status}; {}", host.log_tail());
            }
            Ok(runtime.block_on(client.hello()).ok().map(drop))
        })
    }

    /// Starts all nodes that are not running.
    ///
    /// # Errors
    /// See [`Site::start`].
    pub fn start_all(&mut self) -> anyhow::Result<()> {
        let down: Vec<usize> = (0..self.hosts.len()).filter(|index| !self.hosts[*index].runs()).collect();
        for index in &down {
            self.hosts[*index].spawn(&[])?;
        }
        down.into_iter().try_for_each(|index| self.until_answers(index))
    }

    /// Waits until all nodes are up and follow the same leader, and the expected number of them vote.
    ///
    /// # Errors
    /// A node exits, or the wait times out.
    pub fn until_whole(&mut self) -> anyhow::Result<Vec<NodeInfo>> {
        let mut why = String::from("no node was queried");
        let wanted = self.hosts.len();
        let voters = match self.executors().len() {
            0..3 => 1,
            3..5 => 3,
            _ => 5,
        };
        let found = within(SETTLE_TIMEOUT, "all nodes are up and follow one leader", || {
            let mut leaders = Vec::new();
            let mut nodes = Vec::new();
            for index in 0..self.hosts.len() {
                let host = &mut self.hosts[index];
                if let Some(status) = host.ended() {
                    bail!("{} exited unexpectedly: {status}; {}", host.name, host.log_tail());
                }
                let (name, client) = (host.name.clone(), host.client(REQUEST_TIMEOUT));
                match self.runtime.block_on(async { Ok((client.status().await?, client.nodes().await?)) }) {
                    Ok((status, members)) => {
                        leaders.push(status.leader);
                        nodes = members;
                    }
                    Err(error) => {
                        let error: cairn_client_protocol::api::Error = error;
                        why = format!("{name}: {error}");
                        return Ok(None);
                    }
                }
            }
            leaders.dedup();
            let up = nodes.iter().filter(|node| node.state == NodeState::Up).count();
            let voting = nodes.iter().filter(|node| node.voter).count();
            why = format!("leaders {leaders:?}, {up} of {wanted} up, {voting} voters");
            let whole = leaders.len() == 1 && leaders[0].is_some() && up == wanted && voting == voters;
            Ok(whole.then(|| nodes.clone()))
        });
        found.with_context(|| format!("G: {why}"))
    }

    /// Kills all processes at the same time.
    pub fn kill_all(&mut self) {
        if let Some(mut dev) = self.dev.take() {
            let _ = dev.kill();
            let _ = dev.wait();
        }
        self.hosts.iter().for_each(Host::send_kill);
        self.hosts.iter_mut().for_each(Host::kill);
    }

    /// Stops each node with SIGTERM and waits for it to exit.
    ///
    /// # Errors
    /// A node does not exit in time, or exits with an error.
    pub fn stop_all(&mut self) -> anyhow::Result<()> {
        self.hosts.iter_mut().try_for_each(Host::stop)
    }

    /// Returns the data directories of all nodes.
    pub fn folders(&self) -> Vec<PathBuf> {
        self.hosts.iter().map(|host| host.dir.clone()).collect()
    }

    /// Returns a client with the endpoints of all executors.
    pub fn client(&self, timeout: Duration) -> Client {
        let executors = self.executors();
        Client::new(executors.into_iter().map(|index| self.hosts[index].addresses.rpc.clone()).collect(), timeout)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// Returns the names and roles of a cluster's nodes: executors n1, n2, …, then storage-only nodes s1, s2, ….
pub fn names(executors: u32, storage: u32) -> Vec<(String, Role)> {
    let executors = (1..=executors).map(|n| (format!("n{n}"), Role::Executor));
    executors.chain((1..=storage).map(|n| (format!("s{n}"), Role::Storage))).collect()
}

fn runtime() -> anyhow::Result<Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}
