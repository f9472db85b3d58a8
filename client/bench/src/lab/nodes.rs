//! Starts one node on each host of a private network. `cairnd dev` cannot do that, because it uses only loopback.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_client_protocol::api::{NodeInfo, NodeState};
use cairn_client_protocol::key::local::RUNTIME_VARIABLE;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::report::Report;
use tokio::time::sleep;

use super::network::{Host, Network};
use crate::node_process::{NodeProcess, READY_TIMEOUT};
use crate::program::Running;
use crate::scratch::{failed, random_secret, write_private};

/// Interval between checks of whether the cluster is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Name of the configuration file in a data directory.
const CONFIG_FILE: &str = "cairnd.toml";
/// Name of the file in a data directory that receives the node's stderr.
const LOG_FILE: &str = "cairnd.log";

/// The running nodes, which are stopped on drop.
pub(crate) struct Nodes {
    pub(crate) records: Vec<NodeProcess>,
    processes: Vec<Running>,
}

impl Nodes {
    /// Creates a cluster with its data directories in `dir`, and starts its nodes with the program `cairnd`.
    pub(crate) async fn start(cairnd: &Path, network: &Network, dir: &Path, is_open: bool) -> Result<Self, Report> {
        let secret = dir.join("secret");
        write_private(&secret, &random_secret()?).map_err(failed("write", &secret))?;
        let mut nodes = Self { records: Vec::new(), processes: Vec::new() };
        for (number, host) in (1..).zip(network.hosts()) {
            let node = configure(number, host, dir, is_open)?;
            let command = |verb| node_command(cairnd, host, verb, &node.dir);
            let mut set_up = command(if nodes.records.is_empty() { "init" } else { "join" });
            set_up.args(nodes.records.first().iter().flat_map(|seed| ["--seed", &seed.endpoint]));
            run_set_up(set_up, &node).await?;
            let log = node.dir.join(LOG_FILE);
            let errors = File::create(&log).map_err(failed("create", &log))?;
            let process = Running::spawn(command("start").stdout(Stdio::null()).stderr(errors))?;
            nodes.records.push(NodeProcess { pid: Some(process.pid()), ..node });
            nodes.processes.push(process);
        }
        Ok(nodes)
    }

    /// Waits until all nodes are up, and the cluster has a leader and all its voters.
    pub(crate) async fn wait_until_ready(&mut self, client: &Client) -> Result<(), Report> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while !client.nodes().await.is_ok_and(|members| is_ready(&members)) {
            for (node, process) in self.records.iter().zip(&mut self.processes) {
                if process.has_ended() {
                    let log = fs::read_to_string(node.dir.join(LOG_FILE)).unwrap_or_default();
                    let why = log.lines().last().unwrap_or_default();
                    return Err(Report::internal(format!("node {} exited during start-up: {why}", node.name)));
                }
            }
            if Instant::now() >= deadline {
                let seconds = READY_TIMEOUT.as_secs();
                return Err(Report::internal(format!("the cluster is not ready after {seconds} s")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // Let the nodes shut down concurrently. Dropping each process then waits for it.
        self.processes.iter_mut().for_each(Running::terminate);
    }
}

fn is_ready(members: &[NodeInfo]) -> bool {
    let voters = match members.len() {
        0..3 => 1,
        3..5 => 3,
        _ => 5,
    };
    members.iter().all(|member| member.state == NodeState::Up)
        && members.iter().any(|member| member.leader)
        && members.iter().filter(|member| member.voter).count() >= voters
}

/// Creates the data directory of node `number` in `parent`, and writes its configuration.
fn configure(number: u32, host: &Host, parent: &Path, is_open: bool) -> Result<NodeProcess, Report> {
    let name = format!("n{number}");
    let dir = parent.join(&name);
    let address = host.address;
    let endpoint = format!("{address}:7420");
    let access = if is_open { "insecure = true" } else { "[cluster]\nsecret_file = \"../secret\"" };
    let text = format!(
        "[node]\nname = \"{name}\"\nzone = \"z{number}\"\ndir = \".\"\n\
         [listen]\nrpc = \"{endpoint}\"\ndata = \"{address}:7421\"\n{access}\n"
    );
    fs::create_dir(&dir).map_err(failed("create", &dir))?;
    let config = dir.join(CONFIG_FILE);
    fs::write(&config, text).map_err(failed("write", &config))?;
    let name = name.parse().map_err(|error| Report::internal(format!("{name}: {error}")))?;
    Ok(NodeProcess { name, pid: None, endpoint, dir })
}

/// Returns the command `cairnd VERB` for the node whose data directory is `dir`.
fn node_command(cairnd: &Path, host: &Host, verb: &str, dir: &Path) -> Command {
    let mut command = host.command(cairnd);
    command.arg(verb).arg("--config").arg(dir.join(CONFIG_FILE));
    // These variables would override the configuration file, or name the key of another cluster.
    let is_foreign =
        |name: &str| name.starts_with("CAIRN_") && !name.starts_with("CAIRN_LOG") && name != RUNTIME_VARIABLE;
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_foreign)) {
        command.env_remove(name);
    }
    command
}

/// Runs `cairnd init` or `cairnd join` to its end.
async fn run_set_up(command: Command, node: &NodeProcess) -> Result<(), Report> {
    let mut command = tokio::process::Command::from(command);
    let done = command.stdin(Stdio::null()).process_group(0).kill_on_drop(true).output().await;
    let done = done.map_err(|error| Report::internal(format!("cannot start cairnd: {error}")))?;
    if done.status.success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(&done.stderr);
    Err(Report::internal(format!("cannot set up node {}: {}", node.name, why.trim())))
}
