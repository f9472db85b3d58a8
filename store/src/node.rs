//! Nodes in the replicated state: role, profile and membership.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::{Incarnation, NodeId};

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs applications: may own segments, load them, and hold copies.
    #[default]
    Executor,
    /// Only holds and serves copies.
    Storage,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Executor => "executor",
            Self::Storage => "storage",
        })
    }
}

/// Maximum length of a zone or an address, in bytes.
pub const PROFILE_TEXT_BYTES_MAX: usize = 255;

/// The zone that marks a storage node as a witness. Released programs can read neither another [`Role`] nor another field
/// of a [`Profile`], and none of their configurations yields this zone.
pub const WITNESS_ZONE: &str = "";

/// The settings that a node reports when it joins, and again when it restarts with different ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The name used in output and in JSON. Unique in the cluster.
    pub name: NodeName,
    /// Whether the node runs applications or only stores copies.
    pub role: Role,
    /// The failure domain: nodes in one zone may fail together.
    pub zone: String,
    /// Address of the RPC service, `HOST:PORT`.
    pub rpc: String,
    /// Address of the data plane, `HOST:PORT`.
    pub data: String,
    /// Address of the HTTP server, `HOST:PORT`.
    pub http: String,
    /// Maximum total size of the node's copies, in bytes.
    pub capacity: u64,
}

impl Profile {
    /// Returns whether the node only votes.
    pub fn is_witness(&self) -> bool {
        self.role == Role::Storage && self.zone == WITNESS_ZONE
    }
}

/// A node's name: 1–63 characters from `[A-Za-z0-9._-]`, starting with a letter or a digit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(Arc<str>);

/// The text is not a valid node name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a node name: use 1 to 63 letters, digits, '.', '_' or '-', starting with a letter or a digit")]
pub struct InvalidNodeName(String);

impl NodeName {
    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = InvalidNodeName;

    fn from_str(text: &str) -> Result<Self, InvalidNodeName> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let good = (1..=63).contains(&text.len())
            && text.chars().all(allowed)
            && text.starts_with(|c: char| c.is_ascii_alphanumeric());
        if good { Ok(Self(text.into())) } else { Err(InvalidNodeName(text.into())) }
    }
}

impl TryFrom<String> for NodeName {
    type Error = InvalidNodeName;

    fn try_from(text: String) -> Result<Self, InvalidNodeName> {
        text.parse()
    }
}

impl From<NodeName> for String {
    fn from(name: NodeName) -> Self {
        name.0.as_ref().into()
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id assigned when the node joined.
    pub id: NodeId,
    /// The incarnation of the data directory that joined.
    pub incarnation: Incarnation,
    /// The settings that the node reported.
    pub profile: Profile,
    /// Whether the node responds to the leader.
    pub up: bool,
    /// Whether the node is draining. A draining node gets no new copies.
    pub draining: bool,
}
