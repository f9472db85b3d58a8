//! The cluster under test: an existing one, or a temporary one that the benchmark starts.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client_protocol::api::NodeInfo;
use cairn_client_protocol::key::local::OPERATOR_FILE;
use cairn_client_protocol::request_id;
use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::{Connect, KeyConnect, SocketConnect};
use cairn_client_requests::spool::Spool;
use cairn_client_terminal::programs::find_cairnd;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use cairn_store::node::Role;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::lab::network::Network;
use super::lab::nodes::Nodes;
use super::node_process::{NodeProcess, READY_TIMEOUT};
use super::plain::PlainConnect;
use super::program::Running;
use super::scratch::{Ground, failed};

/// Hint for when `cairnd` cannot be found.
const NO_DAEMON: &str = "install it next to cairn or on PATH, or pass a running cluster with --endpoint";
/// Number of concurrent removals.
const CONCURRENT_REMOVALS: usize = 16;
/// Longest wait before the next run for the copies of a removed segment to be deleted.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between checks during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The contents of `cluster.json`, which `cairnd dev` writes.
#[derive(Deserialize)]
struct Record {
    nodes: Vec<NodeProcess>,
}

/// The cluster under test.
pub(super) struct TestCluster {
    pub(super) client: Client,
    pub(super) endpoints: Vec<String>,
    /// Whether the cluster refuses callers without a key.
    pub(super) is_closed: bool,
    connect: Arc<dyn Connect>,
    timeout: Duration,
    spool: PathBuf,
    /// The local nodes, if `cairnd dev` or the benchmark started them.
    nodes: Vec<NodeProcess>,
    /// Prefix of every name that the benchmark creates.
    prefix: String,
    own: Option<Own>,
}

/// Size and configuration of a temporary cluster.
pub(super) struct Shape {
    /// Number of nodes.
    pub(super) nodes: u16,
    /// Configuration overrides, as `KEY=VALUE`.
    pub(super) set: Vec<String>,
}

impl Default for Shape {
    /// Three nodes with the default configuration: an owner and two others.
    fn default() -> Self {
        Self { nodes: 3, set: Vec::new() }
    }
}

/// A temporary cluster, which is stopped on drop.
struct Own {
    processes: Processes,
    ready: Duration,
}

enum Processes {
    /// `cairnd dev`, whose nodes share the loopback interface.
    Dev { _dev: Running },
    /// Nodes with a rate-limited link each.
    Shaped { _nodes: Nodes, network: Arc<Network> },
}

impl TestCluster {
    /// Connects to an existing cluster.
    pub(super) async fn running(endpoints: Vec<String>, timeout: Duration) -> Result<Self, Report> {
        Self::reach(Arc::new(SocketConnect), endpoints, timeout).await
    }

    async fn reach(connect: Arc<dyn Connect>, endpoints: Vec<String>, timeout: Duration) -> Result<Self, Report> {
        let client = Client::with_connect(connect.clone(), endpoints.clone(), timeout);
        let spool = client.hello().await?.spool;
        let is_closed = client.is_closed().await?;
        // `cairnd dev` keeps the data directories and `cluster.json` in one parent directory.
        let nodes = spool.ancestors().nth(2).and_then(|dir| record_in(dir).ok()).unwrap_or_default();
        let prefix = format!("bench-{}/", Uuid::now_v7().simple());
        Ok(Self { client, endpoints, is_closed, connect, timeout, spool, nodes, prefix, own: None })
    }

    /// Starts a temporary cluster with its data directories in `dir`.
    pub(super) async fn start(dir: &Path, shape: &Shape, is_open: bool, timeout: Duration) -> Result<Self, Report> {
        let (begun, program) = (Instant::now(), find_cairnd(NO_DAEMON)?);
        let log = dir.join("dev.log");
        let errors = File::create(&log).map_err(failed("create", &log))?;
        let mut dev = Command::new(program.as_os_str());
        dev.arg("dev").arg("--dir").arg(dir).args(["--base-port", "0", "--storage-nodes", "0"]);
        dev.args(["--nodes", &shape.nodes.to_string()]);
        dev.args(shape.set.iter().flat_map(|set| ["--set", set]));
        if is_open {
            dev.args(["--set", "listen.insecure=true"]);
        }
        // The cluster must die if this process is killed. The signal is tied to the spawning thread, which lives
        // until the benchmark ends.
        dev.args(["--die-with-parent", &std::process::id().to_string()]);
        let mut dev = Running::spawn(dev.stdout(Stdio::piped()).stderr(errors))?;
        let (sender, ready) = oneshot::channel();
        if let Some(stdout) = dev.child().stdout.take() {
            // Keep reading until `cairnd dev` exits, so that it never blocks on a full pipe.
            std::thread::spawn(move || {
                let mut sender = Some(sender);
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    if line == "ready" {
                        sender.take().map(|sender| sender.send(()));
                    }
                }
            });
        }
        if !matches!(timeout_of(ready).await, Some(Ok(()))) {
            let why = fs::read_to_string(&log).unwrap_or_default();
            return Err(Report::internal(format!("`cairnd dev` did not become ready: {}", why.trim())));
        }
        let own = Own { processes: Processes::Dev { _dev: dev }, ready: begun.elapsed() };
        let endpoints = record_in(dir)?.into_iter().map(|node| node.endpoint).collect();
        // The key in `CAIRN_KEY` would belong to another cluster.
        let connect: Arc<dyn Connect> = if is_open { Arc::new(PlainConnect) } else { Arc::new(KeyConnect::Local) };
        Ok(Self { own: Some(own), ..Self::reach(connect, endpoints, timeout).await? })
    }

    /// Starts a temporary cluster of `count` nodes, each behind its own link of `rate` bytes per second.
    pub(super) async fn start_shaped(
        dir: &Path,
        count: u16,
        rate: u64,
        is_open: bool,
        timeout: Duration,
    ) -> Result<Self, Report> {
        let (begun, program) = (Instant::now(), find_cairnd("install it next to cairn or on PATH")?);
        let network = Arc::new(Network::create(count, rate)?);
        let mut started = Nodes::start(&program, &network, dir, is_open).await?;
        let nodes = started.records.clone();
        let endpoints: Vec<String> = nodes.iter().map(|node| node.endpoint.clone()).collect();
        // A client finds local keys only in its own network namespace.
        let connect: Arc<dyn Connect> = match nodes.first() {
            Some(node) if !is_open => Arc::new(KeyConnect::File(node.dir.join(OPERATOR_FILE))),
            _ => Arc::new(PlainConnect),
        };
        started.wait_until_ready(&Client::with_connect(connect.clone(), endpoints.clone(), timeout)).await?;
        let own = Own { processes: Processes::Shaped { _nodes: started, network }, ready: begun.elapsed() };
        Ok(Self { own: Some(own), nodes, ..Self::reach(connect, endpoints, timeout).await? })
    }

    /// Returns the network of the nodes, if their links are rate-limited.
    pub(super) fn network(&self) -> Option<Arc<Network>> {
        match &self.own.as_ref()?.processes {
            Processes::Dev { .. } => None,
            Processes::Shaped { network, .. } => Some(Arc::clone(network)),
        }
    }

    /// Returns how long the temporary cluster took to become ready.
    pub(super) fn ready(&self) -> Option<Duration> {
        self.own.as_ref().map(|own| own.ready)
    }

    /// Fails unless the cluster is temporary. Guards benchmarks that would harm an existing cluster.
    pub(super) fn must_be_own(&self, what: &str) -> Result<(), Report> {
        self.own.as_ref().map(drop).ok_or_else(|| not_own(what))
    }

    /// Returns a directory on the contacted node's file system, or `/tmp` if the node is not local.
    pub(super) fn beside_spool(&self) -> &Path {
        self.spool.parent().filter(|dir| dir.is_dir()).unwrap_or(Path::new("/tmp"))
    }

    /// Returns a name under this benchmark's prefix.
    pub(super) fn name(&self, last: &str) -> Result<Name, Report> {
        let name = format!("{}{last}", self.prefix);
        name.parse().map_err(|error| Report::internal(format!("{name}: {error}")))
    }

    /// Returns a client that uses only `endpoint`.
    pub(super) fn client_of(&self, endpoint: &str) -> Client {
        self.client_with(vec![endpoint.to_owned()], self.timeout)
    }

    /// Returns a client that connects like all others of this benchmark.
    pub(super) fn client_with(&self, endpoints: Vec<String>, timeout: Duration) -> Client {
        Client::with_connect(self.connect.clone(), endpoints, timeout)
    }

    /// Returns `count` clients, each with its own connection, spread over the endpoints.
    pub(super) fn clients(&self, count: u32) -> impl Iterator<Item = Client> {
        self.endpoints.iter().cycle().map(|endpoint| self.client_of(endpoint)).take(count as usize)
    }

    /// Returns the spool of the client's node, which must be on this machine.
    pub(super) async fn spool_of(&self, client: &Client) -> Result<Spool, Report> {
        let hello = client.hello().await?;
        let spool = Spool::recognise(&hello.spool, hello.incarnation).map_err(failed("read", &hello.spool))?;
        spool.ok_or_else(|| {
            let message = format!("{} is not on this machine", hello.node);
            Report::invalid(message, "run this benchmark on the nodes' machine, with local endpoints or none")
        })
    }

    /// Returns an executor that is up and has no copy of `name`.
    pub(super) async fn without_copy(&self, name: &Name) -> Result<NodeInfo, Report> {
        let detail = self.client.show(name).await?;
        let holders: Vec<_> = detail.versions.iter().flat_map(|v| &v.holders).map(|holder| &holder.node).collect();
        let fits = |node: &NodeInfo| {
            let up = node.state == cairn_client_protocol::api::NodeState::Up;
            up && node.role == Role::Executor && !holders.contains(&&node.name)
        };
        let found = self.client.nodes().await?.into_iter().find(fits);
        found.ok_or_else(|| {
            Report::invalid("every executor already has a copy, so there is no node to load on", "add an executor")
        })
    }

    /// Returns the nodes' process ids, or `None` unless all are known.
    pub(super) fn pids(&self) -> Option<Vec<u32>> {
        let known = self.nodes.iter().map(|node| node.pid).collect::<Option<Vec<u32>>>();
        known.filter(|pids| !pids.is_empty())
    }

    /// Returns the nodes that run on this machine.
    pub(super) fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    /// Removes `name`, and waits until the local nodes hold at most `left` files of copies.
    pub(super) async fn remove(&self, name: &Name, left: usize) -> Result<(), Report> {
        self.client.remove(request_id::new_id(), name, None).await?;
        let deadline = Instant::now() + COLLECT_TIMEOUT;
        while self.copies().len() > left && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Evicts all copies and `file` from the page cache, so that the next read comes from the disk.
    pub(super) async fn drop_caches(&self, ground: &Ground, file: &Path) -> Result<(), Report> {
        ground.drop_caches(self.copies().into_iter().chain([file.to_owned()]).collect()).await
    }

    /// Returns the files with the bytes of all copies on local nodes, plain or patched.
    pub(super) fn copies(&self) -> Vec<PathBuf> {
        let top = self.nodes.iter().flat_map(|node| entries(&node.dir.join("segments")));
        top.flat_map(|path| entries(&path).into_iter().chain([path]))
            .filter(|path| path.extension().is_some_and(|end| end == "seg" || end == "base" || end == "patches"))
            .collect()
    }

    /// Removes the benchmark's segments, or stops the cluster if it is temporary.
    pub(super) async fn clean_up(self) -> Result<(), Report> {
        if self.own.is_some() {
            return Ok(());
        }
        let left = self.client.list_all(&self.prefix, None).await?;
        let removed = stream::iter(left).map(|segment| {
            let client = &self.client;
            async move { client.remove(request_id::new_id(), &segment.name, None).await }
        });
        let removed = removed.buffer_unordered(CONCURRENT_REMOVALS).try_collect::<()>().await;
        removed.map_err(|error| {
            let hint = format!("list them with `cairn ls {}`, and remove them with `cairn rm`", self.prefix);
            Report { hint: Some(hint), ..error.into() }
        })
    }
}

/// Returns the error for a benchmark that cannot run on an existing cluster.
pub(super) fn not_own(what: &str) -> Report {
    Report::invalid(
        format!("{what} in a cluster that the benchmark starts"),
        "omit --endpoint and unset CAIRN_ENDPOINTS",
    )
}

async fn timeout_of<T>(ready: oneshot::Receiver<T>) -> Option<Result<T, oneshot::error::RecvError>> {
    timeout(READY_TIMEOUT, ready).await.ok()
}

fn record_in(dir: &Path) -> Result<Vec<NodeProcess>, Report> {
    let path = dir.join("cluster.json");
    let text = fs::read_to_string(&path).map_err(failed("read", &path))?;
    let record: Record = serde_json::from_str(&text)
        .map_err(|error| Report::internal(format!("cannot parse {}: {error}", path.display())))?;
    Ok(record.nodes)
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
