//! The requests that concern keys. Secrets never travel: a client draws its own,
//! and sends only the public key.

use std::time::Duration;

use cairn_store::access::{Grant, KeyName, PublicKey, Rights};
use cairn_store::id::RequestId;
use cairn_store::meta::Source;
use cairn_store::node::NodeName;
use cairn_store::time::LogTime;
use serde::{Deserialize, Serialize};

/// A request to add a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddKey {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The key's name.
    pub name: KeyName,
    /// The public key.
    pub key: PublicKey,
    /// The requests that the key may make.
    pub rights: Rights,
    /// The key's lifetime. `None` if it never expires.
    pub span: Option<Duration>,
    /// Whether the key is an invitation for one node.
    pub is_invitation: bool,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to replace a key by one with the same name and rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewKey {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The key's name.
    pub name: KeyName,
    /// The new public key.
    pub key: PublicKey,
    /// The new key's lifetime. `None` keeps that of the old one.
    pub span: Option<Duration>,
    /// Time for which the old key stays valid.
    pub grace: Duration,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to remove a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveKey {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// The key's name.
    pub name: KeyName,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request for the cluster's keys, and for the callers that have none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowAccess {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to refuse callers without a key from now on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Close {
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A request to give the cluster a new key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotate {
    /// The id, which is the same for every retry.
    pub request: RequestId,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// A step of a restore that adds keys from the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreKeys {
    /// The state that is being restored.
    pub source: Source,
    /// Log time of that state.
    pub time: LogTime,
    /// A batch of its keys.
    pub grants: Vec<(PublicKey, Grant)>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// Asks whether the node refuses callers without a key. Needs no right and no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsClosed {}

/// A key that the cluster has just accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// The key's record.
    pub key: KeyInfo,
    /// Addresses of nodes, starting with the one that replied.
    pub endpoints: Vec<String>,
}

/// A client's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// The public key.
    pub public: PublicKey,
    /// The cluster's record of it.
    pub grant: Grant,
    /// Log time until it expires. `None` if it never does.
    pub remaining: Option<Duration>,
}

/// The state of a cluster's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Whether callers without a key are refused.
    pub is_closed: bool,
    /// The cluster's newest key. `None` until the cluster has one.
    pub cluster_key: Option<PublicKey>,
    /// The members, ordered by id.
    pub nodes: Vec<NodeAccess>,
    /// The clients' keys, ordered by name.
    pub keys: Vec<KeyInfo>,
}

/// The keys of a member, and its callers without a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAccess {
    /// The member's name.
    pub node: NodeName,
    /// The member's own key. `None` until it has one.
    pub key: Option<PublicKey>,
    /// The member's report. `None` if it did not reply.
    pub report: Option<AccessReport>,
}

/// A member's report on its keys and callers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessReport {
    /// Whether the member has stored that the cluster is closed.
    pub is_closed: bool,
    /// The newest cluster key whose secret the member has stored.
    pub cluster_key: Option<PublicKey>,
    /// The hosts that have recently made a request without a key, each with the time since its last one.
    pub keyless: Vec<(String, Duration)>,
}
