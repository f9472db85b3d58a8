//! Output of `cairn global status`.

use cairn_client_protocol::api;
use cairn_store::id::TierId;
use cairn_store::node::NodeName;
use serde::Serialize;

use super::text::{View, facts, table};
use super::{bytes, counted, millis, or_dash};

#[derive(Debug, Serialize)]
struct TierNode<'a> {
    node: &'a NodeName,
    reached: bool,
    tier: Option<TierId>,
    url: Option<&'a str>,
    failure: Option<&'a str>,
}

#[derive(Debug, Serialize)]
pub struct GlobalStatus<'a> {
    tier: Option<TierId>,
    archive: String,
    archived: u64,
    archived_bytes: u64,
    lost: u64,
    waiting: u64,
    waiting_bytes: u64,
    oldest_ms: Option<u64>,
    unarchived_ms: Option<u64>,
    other_clusters: Option<u64>,
    nodes: Vec<TierNode<'a>>,
}

impl<'a> GlobalStatus<'a> {
    pub fn new(api::GlobalOverview { status, unarchived_for, other_clusters }: &'a api::GlobalOverview) -> Self {
        let node = |node: &'a api::TierNode| TierNode {
            node: &node.node,
            reached: node.tier.is_some(),
            tier: node.tier,
            url: node.address.as_deref(),
            failure: node.failure.as_deref(),
        };
        Self {
            tier: status.tier,
            archive: status.archive.to_string(),
            archived: status.archived,
            archived_bytes: status.archived_bytes,
            lost: status.lost,
            waiting: status.waiting,
            waiting_bytes: status.waiting_bytes,
            oldest_ms: status.oldest.map(millis),
            unarchived_ms: unarchived_for.map(millis),
            other_clusters: *other_clusters,
            nodes: status.nodes.iter().map(node).collect(),
        }
    }
}

impl View for GlobalStatus<'_> {
    fn table(&self) -> String {
        let oldest = self.oldest_ms.map(|ms| format!(", the oldest for {}", super::span(ms))).unwrap_or_default();
        let versions = |count| counted(count, "version", "versions");
        let mut above = facts([
            ("storage id", or_dash(self.tier)),
            ("default policy", self.archive.clone()),
            ("archived", format!("{}, {}", versions(self.archived), bytes(self.archived_bytes))),
            ("waiting", format!("{}, {}{oldest}", versions(self.waiting), bytes(self.waiting_bytes))),
            ("behind by", or_dash(self.unarchived_ms.map(super::span))),
            ("lost", self.lost.to_string()),
        ]);
        if let Some(count @ 1..) = self.other_clusters {
            let others = counted(count, "other cluster", "other clusters");
            above += &format!(
                "\n\nthe storage also has data of {others}; only an empty cluster can restore it (see docs/global-storage.md)"
            );
        }
        if self.nodes.is_empty() {
            return format!(
                "{above}\n\nno node in this cluster has global storage: set global.url on a node (see docs/global-storage.md)"
            );
        }
        let rows = self.nodes.iter().map(|node| {
            let reached = if node.reached { "yes" } else { "no" };
            [node.node.to_string(), reached.into(), or_dash(node.url), or_dash(node.failure)]
        });
        format!("{above}\n\n{}", table(["NODE", "REACHED", "URL", "LAST FAILURE"], rows))
    }
}
