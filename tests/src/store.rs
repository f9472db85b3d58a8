//! Global storage for test clusters: a directory, or an S3 server with fault injection.
//!
//! - [`Tiered`]: starts a cluster with global storage;
//! - [`S3`]: the `s3d` server, in a temporary directory;
//! - [`Seaweed`]: a SeaweedFS server, if it is installed; [`Azurite`]: likewise, an emulator of Azure;
//! - [`Provider`]: likewise, Ceph, MinIO or Garage;
//! - this module: helpers that query global storage through `show`, `global status` and `/metrics`.

mod azurite;
mod provider;
mod s3;
mod seaweed;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::wait::{WAIT_TIMEOUT, until};
use crate::{prepared, site};

pub use azurite::Azurite;
pub use provider::Provider;
pub use s3::{BUCKET, S3};
pub use seaweed::Seaweed;

/// Parameters of a cluster with global storage.
#[derive(Clone, Copy, Debug)]
pub struct Tiered<'a> {
    /// Number of executors.
    pub nodes: u32,
    /// Number of storage-only nodes.
    pub storage: u32,
    /// URL of the global storage.
    pub url: &'a str,
    /// Nodes that are configured with the URL. Empty means all.
    pub having: &'a [&'a str],
    /// Additional settings for every node.
    pub settings: &'a [(&'a str, &'a str)],
    /// Environment variables for the cluster's processes.
    pub env: &'a [(String, String)],
}

impl<'a> Tiered<'a> {
    /// Describes three executors and one storage-only node that all use the global storage at `url`.
    pub fn at(url: &'a str) -> Self {
        Self { nodes: 3, storage: 1, url, having: &[], settings: &[], env: &[] }
    }

    /// Starts the cluster in a temporary directory.
    pub fn start(self) -> Cluster {
        self.start_in(tempfile::tempdir().expect("a temporary directory"))
    }

    /// Starts the cluster in `dir`.
    pub fn start_in(self, dir: TempDir) -> Cluster {
        let names: Vec<String> = site::names(self.nodes, self.storage).into_iter().map(|(name, _)| name).collect();
        let has = |name: &str| self.having.is_empty() || self.having.contains(&name);
        let mut settings: Vec<(&str, &str, &str)> = Vec::new();
        for name in &names {
            settings.extend(self.settings.iter().map(|(key, value)| (name.as_str(), *key, *value)));
            if has(name) {
                settings.push((name, "global.url", self.url));
            }
        }
        prepared::configure(dir.path(), self.nodes, self.storage, &settings);
        Cluster::start_with(dir, self.nodes, self.storage, self.env.to_vec())
    }
}

/// Starts `nodes` executors and `storage` storage-only nodes, with global storage in a directory next to their data
/// directories (see [`folder`]). `settings` applies to every node. Only the nodes in `having` use the global storage,
/// or all if it is empty.
pub fn with_folder(nodes: u32, storage: u32, having: &[&str], settings: &[(&str, &str)]) -> Cluster {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let folder = dir.path().join(FOLDER);
    std::fs::create_dir(&folder).expect("the global storage directory can be created");
    let url = url_of(&folder);
    Tiered { nodes, storage, having, settings, ..Tiered::at(&url) }.start_in(dir)
}

/// Returns the global storage directory of a cluster that [`with_folder`] started.
pub fn folder(cluster: &Cluster) -> PathBuf {
    cluster.dir().join(FOLDER)
}

/// Returns the `global.url` value for a directory.
pub fn url_of(folder: &Path) -> String {
    format!("file://{}", folder.display())
}

const FOLDER: &str = "tier";

/// Returns the sorted relative paths of all files under `dir`.
pub fn below(dir: &Path) -> Vec<String> {
    let (mut found, mut folders) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(folder) = folders.pop() {
        // Skip entries that are deleted during the walk.
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else {
                found.push(
                    path.strip_prefix(dir).expect("the path is under the directory").to_string_lossy().into_owned(),
                );
            }
        }
    }
    found.sort();
    found
}

/// Returns a version's object as `cairn show` reports it. Returns null if there is none or the command fails.
pub fn object(cluster: &Cluster, at: &str, name: &str, version: u64) -> Value {
    let shown = cluster.cairn(at, ["show", name]);
    if shown.code != 0 {
        return Value::Null;
    }
    let shown = shown.json();
    let versions = shown["versions"].as_array().expect("versions");
    let found = versions.iter().find(|found| found["version"] == version);
    found.map_or(Value::Null, |found| found["global"].clone())
}

/// Waits until a version has a durable, published object in global storage, and returns its key.
#[track_caller]
pub fn until_archived(cluster: &Cluster, at: &str, name: &str, version: u64) -> String {
    until_archived_as(cluster, at, name, version, |_| true)
}

/// Like [`until_archived`], but also waits until the key satisfies `is`.
#[track_caller]
pub fn until_archived_as(cluster: &Cluster, at: &str, name: &str, version: u64, is: impl Fn(&str) -> bool) -> String {
    until(&format!("version {version} of {name} is in global storage"), || {
        let object = object(cluster, at, name, version);
        let good = object["state"] == "durable" && object["published"] == true;
        object["key"].as_str().filter(|key| good && is(key)).map(str::to_owned)
    })
}

/// Returns the output of `global status` on node `at`.
#[track_caller]
pub fn status(cluster: &Cluster, at: &str) -> Value {
    cluster.cairn(at, ["global", "status"]).expect(0).json()
}

/// Waits until the output of `global status` on node `at` satisfies `is`, and returns it.
#[track_caller]
pub fn until_status(cluster: &Cluster, at: &str, what: &str, is: impl Fn(&Value) -> bool) -> Value {
    until(what, || {
        let output = cluster.cairn(at, ["global", "status"]);
        (output.code == 0).then(|| output.json()).filter(|output| is(output))
    })
}

/// Waits until exactly `nodes` nodes can reach global storage.
#[track_caller]
pub fn until_reached(cluster: &Cluster, at: &str, nodes: usize) -> Value {
    until_status(cluster, at, &format!("{nodes} nodes reach global storage"), |output| reached(output) == nodes)
}

/// Returns the number of nodes that can reach global storage, given the output of `global status`.
pub fn reached(status: &Value) -> usize {
    let nodes = status["nodes"].as_array().expect("nodes");
    nodes.iter().filter(|node| node["reached"] == true).count()
}

/// Waits until `cluster health` on node `at` reports a reason that contains `words`.
#[track_caller]
pub fn until_unhealthy(cluster: &Cluster, at: &str, words: &str) {
    until(&format!("cluster health reports {words:?}"), || {
        let output = cluster.cairn(at, ["cluster", "health"]);
        (output.code == 1 && output.json()["reasons"].to_string().contains(words)).then_some(())
    });
}

/// Waits until the cluster is healthy.
#[track_caller]
pub fn until_healthy(cluster: &Cluster, at: &str) {
    until("the cluster is healthy", || (cluster.cairn(at, ["cluster", "health"]).code == 0).then_some(()));
}

/// Returns one sample from a node's `/metrics`. `name` is the metric name with its labels.
#[track_caller]
pub fn metric(cluster: &Cluster, node: &str, name: &str) -> f64 {
    let http = cluster.node(node).http;
    let mut stream = TcpStream::connect(&http).expect("the node listens");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a time-out can be set");
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n").expect("the node listens");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("the node replies");
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name}: {text}"))
}
