//! Members, cluster status, health and repairs.

use std::fmt;
use std::time::Duration;

use cairn_store::id::{ClusterId, Incarnation, NodeId};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Profile, Role};
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};

/// A member, as listed by `cairn node ls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: NodeName,
    /// Whether the node serves applications or only stores copies.
    pub role: Role,
    /// The node's failure domain. Nodes in one zone are assumed to fail together.
    pub zone: String,
    /// Whether the node is up, down or draining.
    pub state: NodeState,
    /// Whether the node is a Raft voter.
    pub voter: bool,
    /// Whether the node is the leader.
    pub leader: bool,
    /// `HOST:PORT` of the node's RPC service.
    pub endpoint: String,
    /// `HOST:PORT` of the node's data plane.
    pub data_endpoint: String,
    /// Number of referenced copies on the node.
    pub copies: u64,
    /// Total size of these copies, in bytes.
    pub bytes: u64,
    /// The node's capacity, in bytes.
    pub capacity: u64,
    /// Milliseconds since the leader's last contact with the node. `None` if unknown.
    pub last_seen_ms: Option<u64>,
}

/// The availability of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The leader is in contact with the node.
    Up,
    /// The leader has lost contact with the node.
    Down,
    /// The node is being drained.
    Draining,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Draining => "draining",
        })
    }
}

/// A summary of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The leader. `None` if no leader is known.
    pub leader: Option<NodeName>,
    /// The current Raft term.
    pub term: u64,
    /// Number of members.
    pub nodes: u64,
    /// Number of voting members.
    pub voters: u64,
    /// Number of registered segments.
    pub segments: u64,
    /// Total size of all copies, in bytes.
    pub bytes: u64,
    /// Number of under-replicated segments.
    pub under_replicated: u64,
    /// Number of additional voters that can fail without losing the quorum. Negative if there is no quorum.
    pub quorum_margin: i64,
}

/// The result of a health check. An empty list of reasons means healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// One human-readable message for each problem.
    pub reasons: Vec<String>,
}

/// [`Health`], with the fields that its frozen form cannot have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// One message for each problem. The cluster is healthy if there is none.
    pub reasons: Vec<String>,
    /// One message for each risk that does not make the cluster unhealthy.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// A member, as seen from the node that received the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerInfo {
    /// The member's name.
    pub node: NodeName,
    /// `HOST:PORT` of the member's RPC service.
    pub endpoint: String,
    /// Round-trip time on an established connection. `None` if the member could not be reached in time.
    pub round_trip: Option<Duration>,
}

/// The running and pending repairs, which add lacking copies and remove surplus ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repairs {
    /// The repairs, most urgent first. At most [`super::REPAIRS_MAX`] in each state.
    pub repairs: Vec<Repair>,
    /// Number of under-replicated versions.
    pub lacking: u64,
    /// Total size of the lacking copies, in bytes.
    pub bytes: u64,
}

/// The repair of one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// The segment's name.
    pub name: Name,
    /// The version to repair.
    pub version: Version,
    /// Whether a copy is added or removed.
    pub kind: RepairKind,
    /// The state of the repair.
    pub state: RepairState,
    /// The node that receives the new copy or holds the surplus one. `None` if no suitable node was found.
    pub node: Option<NodeName>,
    /// Size of one copy, in bytes.
    pub size: u64,
    /// Number of good copies that count towards the target.
    pub live: u32,
    /// Target number of copies.
    pub wanted: u32,
    /// The reason why the repair is stuck. `None` if it can proceed.
    pub why: Option<String>,
}

/// The action that a repair takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RepairKind {
    /// Creates a copy.
    Copy,
    /// Removes a surplus copy.
    Retire,
}

/// The state of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RepairState {
    /// A node is executing the repair or has queued it.
    Running,
    /// The repair has not started yet.
    Planned,
    /// The repair cannot proceed at present.
    Stuck,
}

impl fmt::Display for RepairKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Copy => "copy",
            Self::Retire => "retire",
        })
    }
}

impl fmt::Display for RepairState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Planned => "planned",
            Self::Stuck => "stuck",
        })
    }
}

/// A request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// The node's name, role and addresses.
    pub profile: Profile,
    /// Maximum time to wait for a quorum.
    pub wait: Duration,
}

/// The result of joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The id assigned to the node.
    pub id: NodeId,
    /// The cluster's id.
    pub cluster: ClusterId,
}
