//! The layout of a local cluster: names, directories and ports of its nodes.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_node::config::{Config, ConfigKey, KEYS, read_text};
use cairn_node::env::Rng;
use cairn_node::env::real::SystemRng;
use cairn_store::node::{NodeName, Role};

use super::existing;
use crate::data_dir::{self, durable};
use crate::failure::{Failure, USAGE};

/// Default first port, which is also the default endpoint of clients.
const BASE_PORT: u16 = 7420;
/// Number of ports per node.
pub(super) const PORTS: u16 = 3;
/// Range that is searched for free ports. It ends below the kernel's ephemeral ports.
const FREE_PORTS: std::ops::Range<u64> = 10_000..32_000;
const FREE_TRIES: u32 = 200;
/// Number of attempts to bind the ports of an existing cluster.
const PORT_TRIES: u32 = 20;
const PORT_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));

/// Choice of the first port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BasePort {
    /// The ports of the existing cluster, or else the default.
    Default,
    /// Consecutive ports, starting at this one.
    At(u16),
    /// Any free ports.
    Free,
}

/// The requested cluster.
pub(crate) struct Spec<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) executors: u16,
    pub(crate) storage: u16,
    pub(crate) base: BasePort,
    /// `node.capacity` of new executors, in bytes. `None` uses the default.
    pub(crate) capacity: Option<u64>,
    /// Configuration overrides for every node, as `KEY=VALUE`.
    pub(crate) set: &'a [String],
}

/// The layout of all nodes, executors first.
pub(crate) struct ClusterLayout {
    pub(crate) dir: PathBuf,
    pub(crate) nodes: Vec<NodePlan>,
    /// Configuration overrides for every node. They last only while this process runs.
    pub(crate) set: Vec<String>,
    /// Whether an existing cluster in the directory fixes the ports.
    settled: bool,
    /// Lock that keeps other `dev` clusters out of the directory.
    lock: Option<File>,
}

/// The layout of one node.
#[derive(Clone)]
pub(crate) struct NodePlan {
    pub(crate) name: NodeName,
    pub(crate) role: Role,
    pub(crate) zone: String,
    pub(crate) rpc: String,
    pub(crate) data: String,
    pub(crate) http: String,
    /// Data directory.
    pub(crate) dir: PathBuf,
    /// Configuration file.
    pub(crate) file: PathBuf,
    /// Log file.
    pub(crate) log: PathBuf,
    /// Configuration text to write. `None` if the file exists.
    draft: Option<String>,
}

impl NodePlan {
    /// Reads the node's configuration file, with these overrides.
    pub(crate) fn config_with(&self, set: &[String]) -> Result<Config, Failure> {
        read_with(&self.file, set)
    }
}

impl ClusterLayout {
    /// Plans the nodes. Nothing is written yet.
    pub(crate) fn make(spec: &Spec<'_>) -> Result<Self, Failure> {
        let Spec { executors, storage, base, capacity, set, .. } = *spec;
        check_shareable(set)?;
        let no_path = |e| Failure::new(format!("--dir: {e}")).exit(USAGE).hint("specify a directory");
        let dir = std::path::absolute(spec.dir).map_err(no_path)?;
        let lock = existing::lock(&dir)?;
        let names: Vec<(String, Role)> = (1..=executors)
            .map(|n| (format!("n{n}"), Role::Executor))
            .chain((1..=storage).map(|n| (format!("s{n}"), Role::Storage)))
            .collect();
        let known = existing::base(&dir, &names)?;
        let base = choose_base(base, known, executors + storage, &dir)?;
        let mut nodes = Vec::new();
        for ((name, role), index) in names.into_iter().zip(0..) {
            let capacity = capacity.filter(|_| role == Role::Executor);
            nodes.push(plan_node(&dir, &name, role, base, index, capacity, set)?);
        }
        Ok(Self { dir, nodes, set: set.to_vec(), settled: known.is_some(), lock })
    }

    /// Checks that every port is free. Retries for an existing cluster, whose killed nodes may take a moment to exit.
    pub(crate) fn check_ports(&self) -> Result<(), Failure> {
        let mut backoff = PORT_BACKOFF;
        for _ in 0..if self.settled { PORT_TRIES } else { 0 } {
            if self.try_ports().is_ok() {
                return Ok(());
            }
            std::thread::sleep(backoff.next_delay());
        }
        self.try_ports()
    }

    fn try_ports(&self) -> Result<(), Failure> {
        let uses = |node: &NodePlan| {
            let addresses = [&node.rpc, &node.data, &node.http].map(String::clone);
            addresses.into_iter().zip(["service", "data plane", "HTTP"])
        };
        // A removed node is not started, and a replacement node may be using its ports.
        let starts = |node: &&NodePlan| !data_dir::is_removed(&node.dir).unwrap_or_default();
        let nodes = self.nodes.iter().filter(starts);
        let all = nodes.flat_map(|node| uses(node).map(move |(address, what)| (node, address, what)));
        for (node, address, what) in all {
            let Err(e) = TcpListener::bind(&address) else { continue };
            let why = match e.kind() {
                ErrorKind::AddrInUse => "is in use".into(),
                _ => format!("cannot be used: {e}"),
            };
            let hint = if self.settled {
                "stop the process that uses the port, or use another --dir: an existing cluster keeps its ports"
            } else {
                "choose other ports with --base-port P (three per node), or free ports with --base-port 0"
            };
            let message = format!("{address} {why}, but node {} needs it as its {what} address", node.name);
            return Err(Failure::local(e.kind(), message).hint(hint));
        }
        Ok(())
    }

    /// Creates the directory and any missing configuration files.
    pub(crate) fn write(&mut self) -> Result<(), Failure> {
        let failed = Failure::io(format!("cannot create the directory {}", self.dir.display()));
        fs::create_dir_all(&self.dir)
            .map_err(|e| failed(e).hint("set --dir to a path that this user can write to"))?;
        if self.lock.is_none() {
            self.lock = existing::lock(&self.dir)?;
        }
        for node in &self.nodes {
            if let (Some(text), Some(folder)) = (&node.draft, node.file.parent()) {
                fs::create_dir_all(folder).map_err(Failure::io(folder.display()))?;
                durable::write(&node.file, text)?;
            }
        }
        Ok(())
    }
}

fn choose_base(wanted: BasePort, known: Option<u16>, nodes: u16, dir: &Path) -> Result<u16, Failure> {
    let ports = nodes * PORTS;
    match (wanted, known) {
        (BasePort::At(wanted), Some(known)) if wanted != known => {
            let message = format!("the cluster in {} uses base port {known}, not {wanted}", dir.display());
            Err(Failure::new(message).exit(USAGE).hint("omit --base-port, or use another --dir"))
        }
        (BasePort::Free, None) => free_base(ports),
        (BasePort::At(base), _) | (_, Some(base)) => within(base, ports),
        (BasePort::Default, None) => within(BASE_PORT, ports),
    }
}

fn within(base: u16, ports: u16) -> Result<u16, Failure> {
    match base.checked_add(ports - 1) {
        Some(_) => Ok(base),
        None => {
            let last = u16::MAX - (ports - 1);
            Err(Failure::new(format!("{ports} ports starting at {base} would exceed port 65535"))
                .exit(USAGE)
                .hint(format!("choose --base-port {last} or less, or fewer nodes")))
        }
    }
}

fn free_base(ports: u16) -> Result<u16, Failure> {
    let free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let rng = SystemRng::default();
    for _ in 0..FREE_TRIES {
        let drawn = FREE_PORTS.start + rng.next() % (FREE_PORTS.end - FREE_PORTS.start);
        let Ok(base) = u16::try_from(drawn) else { continue };
        if (base..base.saturating_add(ports)).all(free) {
            return Ok(base);
        }
    }
    Err(Failure::new(format!("cannot find {ports} consecutive free ports")).hint("choose them with --base-port P"))
}

fn plan_node(
    dir: &Path,
    name: &str,
    role: Role,
    base: u16,
    index: u16,
    capacity: Option<u64>,
    set: &[String],
) -> Result<NodePlan, Failure> {
    let node_name = name.parse::<NodeName>().map_err(|e| Failure::new(e.to_string()))?;
    let dir = dir.join(name);
    let file = dir.join("cairnd.toml");
    let address = |offset: u16| format!("127.0.0.1:{}", base + index * PORTS + offset);
    let (rpc, data, http, zone) = (address(0), address(1), address(2), index + 1);
    let capacity = capacity.map(|bytes| format!("capacity = {bytes}\n")).unwrap_or_default();
    let text = format!(
        "# Made by `cairnd dev`, and kept as it is from then on.\n\
         [node]\nname = \"{name}\"\nrole = \"{role}\"\nzone = \"z{zone}\"\ndir = \".\"\n{capacity}\n\
         [listen]\nrpc = \"{rpc}\"\ndata = \"{data}\"\nhttp = \"{http}\"\n\n\
         [repair]\nafter = \"10s\"\n\n\
         [limits]\ndown_after = \"2s\"\n"
    );
    // The user may have edited an existing file.
    let (config, draft) = match file.exists() {
        true => (read_with(&file, set)?, None),
        false => (parse(&text, &file, set)?, Some(text)),
    };
    let [rpc, data, http] = config.listen.advertised;
    let log = dir.join("cairnd.log");
    Ok(NodePlan { name: node_name, role, zone: config.zone, rpc, data, http, dir: config.dir, file, log, draft })
}

pub(super) fn read(file: &Path) -> Result<Config, Failure> {
    read_with(file, &[])
}

fn read_with(file: &Path, set: &[String]) -> Result<Config, Failure> {
    let text = read_text(file).map_err(Failure::io(file.display()))?;
    parse(&text, file, set)
}

/// Rejects overrides of keys that must differ between nodes.
fn check_shareable(set: &[String]) -> Result<(), Failure> {
    let own = |flag: &&String| ["node.", "listen."].iter().any(|group| flag.trim_start().starts_with(group));
    match set.iter().filter(|flag| !flag.trim_start().starts_with("listen.insecure=")).find(own) {
        None => Ok(()),
        Some(flag) => Err(Failure::new(format!("--set {flag}: this is a per-node setting"))
            .exit(USAGE)
            .hint("edit DIR/<name>/cairnd.toml instead")),
    }
}

/// Parses a configuration as the child process will: of the environment variables, only those for logging apply.
fn parse(text: &str, file: &Path, flags: &[String]) -> Result<Config, Failure> {
    let set = |name: String| std::env::var(&name).ok().map(|text| (name, text));
    let shared = KEYS.iter().filter(|key| is_shared(key)).filter_map(|key| set(key.variable()));
    Ok(Config::parse(text, file, flags, shared)?)
}

/// Whether the environment variable of this key is passed on to the nodes.
pub(super) fn is_shared(key: &ConfigKey) -> bool {
    key.name.starts_with("log.")
}
