//! `cluster.json`: the nodes of a local cluster and their addresses, for scripts.

use std::path::{Path, PathBuf};

use cairn_client_views as views;
use cairn_store::node::Role;
use serde::Serialize;

use super::NodePlan;
use crate::data_dir::durable;
use crate::failure::Failure;
use crate::output;

pub(super) const RECORD: &str = "cluster.json";

/// The contents of `cluster.json`.
#[derive(Debug, Serialize)]
pub(crate) struct Record {
    nodes: Vec<Node>,
}

#[derive(Debug, Serialize)]
struct Node {
    id: Option<u64>,
    name: String,
    role: Role,
    zone: String,
    /// `None` after the node has exited.
    pid: Option<u32>,
    endpoint: String,
    data_endpoint: String,
    http: String,
    dir: PathBuf,
}

impl Record {
    pub(super) fn new<'a>(nodes: impl Iterator<Item = (&'a NodePlan, Option<u64>, Option<u32>)>) -> Self {
        let node = |(node, id, pid): (&NodePlan, _, _)| Node {
            id,
            name: node.name.to_string(),
            role: node.role,
            zone: node.zone.clone(),
            pid,
            endpoint: node.rpc.clone(),
            data_endpoint: node.data.clone(),
            http: node.http.clone(),
            dir: node.dir.clone(),
        };
        Self { nodes: nodes.map(node).collect() }
    }

    /// Atomically replaces the file in `dir`.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), Failure> {
        let text =
            serde_json::to_string_pretty(&views::Document::new(self)).map_err(|e| Failure::new(e.to_string()))?;
        Ok(durable::write(&dir.join(RECORD), &format!("{text}\n"))?)
    }

    /// Returns the record as one line of JSON.
    pub(crate) fn json(&self) -> Result<String, Failure> {
        serde_json::to_string(&views::Document::new(self)).map_err(|e| Failure::new(e.to_string()))
    }

    /// Returns a short table, for the demo.
    pub(crate) fn brief(&self) -> String {
        let pid = |n: &Node| n.pid.map_or_else(|| "-".into(), |pid| pid.to_string());
        let row = |n: &Node| [n.name.clone(), n.role.to_string(), pid(n), n.endpoint.clone()];
        output::table(["NAME", "ROLE", "PID", "ENDPOINT"], self.nodes.iter().map(row))
    }

    /// Returns the full table.
    pub(crate) fn table(&self) -> String {
        let header = ["NAME", "ROLE", "ZONE", "PID", "ENDPOINT", "DATA", "DIR"];
        let row = |n: &Node| {
            let pid = n.pid.map_or_else(|| "-".into(), |pid| pid.to_string());
            let dir = n.dir.display().to_string();
            [
                n.name.clone(),
                n.role.to_string(),
                n.zone.clone(),
                pid,
                n.endpoint.clone(),
                n.data_endpoint.clone(),
                dir,
            ]
        };
        output::table(header, self.nodes.iter().map(row))
    }
}
