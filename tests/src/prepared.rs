//! Clusters with per-node settings.

use std::collections::BTreeMap;
use std::path::Path;

use crate::cluster::Cluster;
use crate::ports;

/// Starts a cluster like [`Cluster::start`], with `(node, key, value)` set in the nodes' configurations beforehand.
pub fn start(nodes: u32, storage: u32, settings: &[(&str, &str, &str)]) -> Cluster {
    let dir = tempfile::tempdir().expect("a temporary directory");
    configure(dir.path(), nodes, storage, settings);
    Cluster::start_in(dir, nodes, storage)
}

/// Starts a cluster that serves callers without a key, as one of release 0.1.0 does.
pub fn start_open(nodes: u32, storage: u32) -> Cluster {
    start(nodes, storage, &[("n1", "listen.insecure", "true")])
}

/// Writes the nodes' configurations with free ports, without starting anything. A data directory may already exist.
pub fn configure(dir: &Path, nodes: u32, storage: u32, settings: &[(&str, &str, &str)]) {
    let executors = (1..=nodes).map(|n| (format!("n{n}"), "executor"));
    let names: Vec<_> = executors.chain((1..=storage).map(|n| (format!("s{n}"), "storage"))).collect();
    let mut ports = ports::reserve(u16::try_from(names.len() * 3).expect("a small cluster"));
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
