//! Clusters with per-node settings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::cluster::Cluster;

/// Ports for tests, below the kernel's ephemeral range.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// Starts a cluster like [`Cluster::start`], with `(node, key, value)` set in the nodes' configurations beforehand.
pub fn start(nodes: u32, storage: u32, settings: &[(&str, &str, &str)]) -> Cluster {
    let dir = tempfile::tempdir().expect("a temporary directory");
    configure(dir.path(), nodes, storage, settings);
    Cluster::start_in(dir, nodes, storage)
}

/// Writes the nodes' configurations with free ports, without starting anything. A data directory may already exist.
pub fn configure(dir: &Path, nodes: u32, storage: u32, settings: &[(&str, &str, &str)]) {
    let executors = (1..=nodes).map(|n| (format!("n{n}"), "executor"));
    let names: Vec<_> = executors.chain((1..=storage).map(|n| (format!("s{n}"), "storage"))).collect();
    let mut ports = free_ports(u16::try_from(names.len() * 3).expect("a small cluster"));
    for (name, role) in &names {
        let mut address = || format!("127.0.0.1:{}", ports.next().expect("three ports per node"));
        let mut keys = BTreeMap::from([
            ("node.name", name.clone()),
            ("node.role", (*role).to_owned()),
            ("node.zone", format!("zone-of-{name}")),
            ("node.dir", ".".to_owned()),
            ("limits.down_after", "10s".to_owned()),
            ("listen.rpc", address()),
            ("listen.data", address()),
            ("listen.http", address()),
        ]);
        keys.extend(settings.iter().filter(|(of, ..)| of == name).map(|(_, key, value)| (*key, (*value).to_owned())));
        let text: String = keys.iter().map(|(key, value)| format!("{key} = \"{value}\"\n")).collect();
        std::fs::create_dir_all(dir.join(name)).expect("the data directory can be created");
        std::fs::write(dir.join(name).join("cairnd.toml"), text).expect("the node's configuration");
    }
}

/// Ports that this process has handed out. The ports of a stopped node are unbound, but must not be reused.
static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Reserves `count` consecutive ports that are currently free. This process never hands them out again.
pub fn free_ports(count: u16) -> std::ops::Range<u16> {
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    let free = |port: u16| !given.contains(&port) && TcpListener::bind(("127.0.0.1", port)).is_ok();
    let draws =
        std::iter::repeat_with(|| uuid::Uuid::now_v7().as_u128() % u128::from(PORTS.end - PORTS.start - count));
    let bases = draws.take(200).map(|drawn| PORTS.start + u16::try_from(drawn).expect("below the range's length"));
    let base = bases.into_iter().find(|base| (*base..base + count).all(free)).expect("free ports");
    given.extend(base..base + count);
    base..base + count
}
