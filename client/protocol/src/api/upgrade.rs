//! The requests that join a cluster and upgrade it.

use std::time::Duration;

use cairn_store::access::{NodeKeys, PublicKey};
use cairn_store::id::Incarnation;
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::node::{NodeName, Profile};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Joined;

/// A request for the progress of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowUpgrade {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

impl ShowUpgrade {
    /// Creates the request with this time limit.
    pub fn new(wait: Duration) -> Self {
        Self { wait }
    }
}

/// A request for the cluster's level, as far as the node knows it. Needs no right and no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowLevel {}

/// A request to finish an upgrade now. Afterwards no node can be downgraded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FinishUpgrade {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

impl FinishUpgrade {
    /// Creates the request with this time limit.
    pub fn new(wait: Duration) -> Self {
        Self { wait }
    }
}

/// A request to join the cluster. Unlike [`JoinRequest`](super::JoinRequest), it includes the level that the node
/// supports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Join {
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// The node's name, role and addresses.
    pub profile: Profile,
    /// The highest level that the node's program supports.
    pub supports: Level,
    /// The node's public keys. A closed cluster requires them.
    #[serde(default)]
    pub keys: Option<NodeKeys>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

impl Join {
    /// Creates the request for a node that runs this program.
    pub fn new(incarnation: Incarnation, profile: Profile, keys: Option<NodeKeys>, wait: Duration) -> Self {
        Self { incarnation, profile, supports: Level::NEWEST, keys, wait }
    }
}

/// A request to connect to a node that is about to join, send it [one line](CallBack::line), and read that line back.
/// The reply is the reason for a failure, or `None` after a success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallBack {
    /// The `HOST:PORT` that the node advertises.
    pub address: String,
    /// A random value, which distinguishes the node from any other program at that address.
    pub nonce: Uuid,
}

impl CallBack {
    /// Returns the bytes that travel in each direction.
    pub fn line(&self) -> Vec<u8> {
        format!("{}\n", self.nonce).into_bytes()
    }
}

/// The result of a [`Join`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Admitted {
    /// The ids of the node and its cluster.
    #[serde(flatten)]
    pub joined: Joined,
    /// The key by which the node recognises the members until it has the replicated state. `None` if the cluster is
    /// open.
    #[serde(default)]
    pub cluster_key: Option<PublicKey>,
    /// A revision of the replicated state at which that key was the newest.
    #[serde(default)]
    pub revision: u64,
}

impl Admitted {
    /// Creates the reply of an open cluster.
    pub fn open(joined: Joined) -> Self {
        Self { joined, cluster_key: None, revision: 0 }
    }

    /// Creates the reply of a cluster with this state.
    pub fn new(joined: Joined, state: &State) -> Self {
        let cluster_key = state.access.cluster_key.filter(|_| state.access.is_closed);
        Self { joined, cluster_key, revision: state.revision }
    }
}

/// Progress of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Upgrade {
    /// The cluster's level.
    pub level: Level,
    /// The highest level that the replying node supports.
    pub newest: Level,
    /// The members, ordered by id.
    pub nodes: Vec<Program>,
}

impl Upgrade {
    /// Creates the report for a cluster at this level.
    pub fn new(level: Level, nodes: Vec<Program>) -> Self {
        Self { level, newest: Level::NEWEST, nodes }
    }

    /// Returns whether the cluster has reached the newest level.
    pub fn is_finished(&self) -> bool {
        self.level >= self.newest
    }

    /// Returns the members that prevent the cluster from reaching the newest level.
    pub fn missing(&self) -> impl Iterator<Item = &Program> {
        self.nodes.iter().filter(|node| node.supports.is_none_or(|supports| supports < self.newest))
    }
}

/// The program that a member runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Program {
    /// The member's name.
    pub node: NodeName,
    /// The program's version. `None` if the member did not reply.
    pub version: Option<String>,
    /// The highest level that the program supports. `None` if the member did not reply.
    pub supports: Option<Level>,
}

impl Program {
    /// Creates the entry for a member. `version` is `None` if the member did not reply.
    pub fn new(node: NodeName, version: Option<String>) -> Self {
        let supports = version.as_deref().map(Level::of_program);
        Self { node, version, supports }
    }
}
