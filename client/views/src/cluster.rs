//! Output of `cairn cluster`, `cairn node ls` and `cairn node show`.

use std::time::Duration;

use cairn_client_protocol::api;
use cairn_store::id::{ClusterId, NodeId};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role, WITNESS_ZONE};
use cairn_store::segment::Version;
use serde::Serialize;

use super::text::{View, escaped, facts, lines_of, table};
use super::{bytes, counted, millis, or_dash, yes_or};

#[derive(Debug, Serialize)]
pub(super) struct Node<'a> {
    id: NodeId,
    name: &'a NodeName,
    role: Role,
    zone: &'a str,
    state: api::NodeState,
    /// Whether the node is draining, even if it is down. `None` if unknown.
    draining: Option<bool>,
    voter: bool,
    leader: bool,
    endpoint: &'a str,
    data_endpoint: &'a str,
    copies: u64,
    bytes: u64,
    capacity: u64,
    last_seen_ms: Option<u64>,
    witness: bool,
}

impl<'a> Node<'a> {
    fn role_text(&self) -> String {
        if self.witness { "witness".into() } else { self.role.to_string() }
    }

    fn zone_text(&self) -> String {
        if self.witness { "-".into() } else { escaped(self.zone) }
    }

    fn new(node: &'a api::NodeInfo, draining: Option<bool>) -> Self {
        Self {
            id: node.id,
            name: &node.name,
            role: node.role,
            zone: &node.zone,
            state: node.state,
            draining,
            voter: node.voter,
            leader: node.leader,
            endpoint: &node.endpoint,
            data_endpoint: &node.data_endpoint,
            copies: node.copies,
            bytes: node.bytes,
            capacity: node.capacity,
            last_seen_ms: node.last_seen_ms,
            witness: node.role == Role::Storage && node.zone == WITNESS_ZONE,
        }
    }

    fn state(&self) -> String {
        match (self.state, self.draining) {
            (api::NodeState::Down, Some(true)) => "down, draining".into(),
            (state, _) => state.to_string(),
        }
    }

    fn last_seen(&self) -> String {
        or_dash(self.last_seen_ms.map(|ms| format!("{ms} ms ago")))
    }
}

/// A single node. Its JSON has the same shape as [`Nodes`]; its table has one field per row.
#[derive(Debug, Serialize)]
pub struct OneNode<'a> {
    nodes: [Node<'a>; 1],
}

impl<'a> OneNode<'a> {
    pub fn new(node: &'a api::NodeInfo, draining: Option<bool>) -> Self {
        Self { nodes: [Node::new(node, draining)] }
    }
}

impl View for OneNode<'_> {
    fn table(&self) -> String {
        let [node] = &self.nodes;
        facts([
            ("name", node.name.to_string()),
            ("id", node.id.0.to_string()),
            ("role", node.role_text()),
            ("zone", node.zone_text()),
            ("state", node.state()),
            ("voter", yes_or(node.voter)),
            ("leader", yes_or(node.leader)),
            ("endpoint", escaped(node.endpoint)),
            ("data endpoint", escaped(node.data_endpoint)),
            ("copies", node.copies.to_string()),
            ("bytes", bytes(node.bytes)),
            ("capacity", bytes(node.capacity)),
            ("last seen", node.last_seen()),
        ])
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.nodes)
    }
}

#[derive(Debug, Serialize)]
pub struct Nodes<'a> {
    nodes: Vec<Node<'a>>,
}

impl<'a> Nodes<'a> {
    /// Creates the view. `draining` has one element for each node.
    pub fn new(nodes: &'a [api::NodeInfo], draining: &[Option<bool>]) -> Self {
        Self { nodes: nodes.iter().zip(draining).map(|(node, draining)| Node::new(node, *draining)).collect() }
    }
}

impl View for Nodes<'_> {
    fn table(&self) -> String {
        let rows = self.nodes.iter().map(|n| {
            [
                n.name.to_string(),
                n.role_text(),
                n.zone_text(),
                n.state(),
                yes_or(n.voter),
                yes_or(n.leader),
                escaped(n.endpoint),
                n.copies.to_string(),
                bytes(n.bytes),
                bytes(n.capacity),
                n.last_seen(),
            ]
        });
        let header = [
            "NAME",
            "ROLE",
            "ZONE",
            "STATE",
            "VOTER",
            "LEADER",
            "ENDPOINT",
            "COPIES",
            "BYTES",
            "CAPACITY",
            "LAST SEEN",
        ];
        table(header, rows)
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.nodes)
    }
}

#[derive(Debug, Serialize)]
struct Peer<'a> {
    node: &'a NodeName,
    endpoint: &'a str,
    reachable: bool,
    rtt_ms: Option<u64>,
    /// The exact round-trip time, for the table.
    #[serde(skip)]
    round_trip: Option<Duration>,
}

#[derive(Debug, Serialize)]
pub struct Peers<'a> {
    peers: Vec<Peer<'a>>,
}

impl<'a> Peers<'a> {
    pub fn new(peers: &'a [api::PeerInfo]) -> Self {
        let peer = |p: &'a api::PeerInfo| Peer {
            node: &p.node,
            endpoint: &p.endpoint,
            reachable: p.round_trip.is_some(),
            rtt_ms: p.round_trip.map(millis),
            round_trip: p.round_trip,
        };
        Self { peers: peers.iter().map(peer).collect() }
    }
}

impl View for Peers<'_> {
    fn table(&self) -> String {
        let rows = self.peers.iter().map(|p| {
            let span = p.round_trip.map(|span| format!("{:.1} ms", span.as_secs_f64() * 1000.0));
            [p.node.to_string(), escaped(p.endpoint), yes_or(p.reachable), or_dash(span)]
        });
        table(["NODE", "ENDPOINT", "REACHABLE", "ROUND TRIP"], rows)
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.peers)
    }
}

#[derive(Debug, Serialize)]
struct Repair<'a> {
    name: &'a Name,
    version: Version,
    action: api::RepairKind,
    state: api::RepairState,
    node: Option<&'a NodeName>,
    size: u64,
    live: u32,
    wanted: u32,
    why: Option<&'a str>,
}

/// Explanation for deferred repairs.
const DEFERRED: &str = "a node's copies are replaced once its outages add up to repair.after, and not\n\
                        during a recovery; see `cairn cluster health`";
/// Explanation of the column LIVE.
const LIVE: &str = "LIVE counts the good copies on nodes that are up, including the owner's";

#[derive(Debug, Serialize)]
pub struct Repairs<'a> {
    repairs: Vec<Repair<'a>>,
    versions_lacking: u64,
    bytes_lacking: u64,
    /// Whether a repair waits for `repair.after` or the end of a recovery.
    deferred: bool,
    #[serde(skip)]
    deferred_reasons: Vec<&'a str>,
}

impl<'a> Repairs<'a> {
    /// Creates the view. `health` holds the reasons of `cluster health`.
    pub fn new(reply: &'a api::Repairs, health: &'a [String]) -> Self {
        let repair = |r: &'a api::Repair| Repair {
            name: &r.name,
            version: r.version,
            action: r.kind,
            state: r.state,
            node: r.node.as_ref(),
            size: r.size,
            live: r.live,
            wanted: r.wanted,
            why: r.why.as_deref(),
        };
        let repairs = reply.repairs.iter().map(repair).collect();
        let lists_no_copy = reply.repairs.iter().all(|repair| repair.kind != api::RepairKind::Copy);
        let shows_deferral = |reason: &&str| {
            reason.starts_with("repair is deferred")
                || (reason.starts_with("the cluster is recovering") && !reply.repairs.is_empty())
                // A node of 0.1.0 reports only this reason.
                || (reason.starts_with("under-replicated") && lists_no_copy)
        };
        let deferred_reasons: Vec<&str> = health.iter().map(String::as_str).filter(shows_deferral).collect();
        let deferred = !deferred_reasons.is_empty();
        Self { repairs, versions_lacking: reply.lacking, bytes_lacking: reply.bytes, deferred, deferred_reasons }
    }
}

impl View for Repairs<'_> {
    fn table(&self) -> String {
        let deferred = self.deferred.then(|| format!("{}\n{DEFERRED}", self.deferred_reasons.join("\n")));
        if self.repairs.is_empty() {
            return deferred.unwrap_or_else(|| "nothing to repair".into());
        }
        let rows = self.repairs.iter().map(|r| {
            [
                r.name.to_string(),
                r.version.to_string(),
                r.action.to_string(),
                or_dash(r.node),
                bytes(r.size),
                format!("{} of {}", r.live, r.wanted),
                r.state.to_string(),
                or_dash(r.why),
            ]
        });
        let rows = table(["NAME", "VERSION", "ACTION", "NODE", "SIZE", "LIVE", "STATE", "WHY"], rows);
        let total = (self.versions_lacking > 0).then(|| {
            let subject = counted(self.versions_lacking, "version has", "versions have");
            format!("{subject} too few live copies, with {} to copy in total", bytes(self.bytes_lacking))
        });
        let notes: Vec<String> = total.into_iter().chain(deferred).chain([LIVE.into()]).collect();
        format!("{rows}\n\n{}", notes.join("\n"))
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.repairs)
    }
}

#[derive(Debug, Serialize)]
pub struct Status<'a> {
    cluster: ClusterId,
    leader: Option<&'a NodeName>,
    term: u64,
    nodes: u64,
    voters: u64,
    segments: u64,
    bytes: u64,
    under_replicated: u64,
    quorum_margin: i64,
}

impl<'a> Status<'a> {
    pub fn new(status: &'a api::ClusterStatus) -> Self {
        Self {
            cluster: status.cluster,
            leader: status.leader.as_ref(),
            term: status.term,
            nodes: status.nodes,
            voters: status.voters,
            segments: status.segments,
            bytes: status.bytes,
            under_replicated: status.under_replicated,
            quorum_margin: status.quorum_margin,
        }
    }
}

impl View for Status<'_> {
    fn table(&self) -> String {
        facts([
            ("cluster", self.cluster.to_string()),
            ("leader", or_dash(self.leader)),
            ("term", self.term.to_string()),
            ("nodes", self.nodes.to_string()),
            ("voters", self.voters.to_string()),
            ("segments", self.segments.to_string()),
            ("bytes", bytes(self.bytes)),
            ("under-replicated", self.under_replicated.to_string()),
            ("voters that may fail", self.quorum_margin.to_string()),
        ])
    }
}

#[derive(Debug, Serialize)]
pub struct Health {
    pub healthy: bool,
    reasons: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Health {
    pub fn new(api::HealthReport { reasons, warnings }: api::HealthReport) -> Self {
        Self { healthy: reasons.is_empty(), reasons, warnings }
    }

    /// Returns the lines for stderr. They are not in the table, because scripts compare that with `healthy`.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.warnings.iter().map(|warning| format!("warning: {}", escaped(warning)))
    }
}

impl View for Health {
    fn table(&self) -> String {
        let lines: Vec<String> = self.reasons.iter().map(|reason| escaped(reason)).collect();
        if self.healthy { "healthy".into() } else { lines.join("\n") }
    }
}
