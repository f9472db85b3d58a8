//! Cairn's type configuration for openraft.

use std::fmt;

use cairn_store::id::Incarnation;
use cairn_store::meta::{Entry, Reply};
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Raft's type parameters. The runtime draws its randomness from the seed that `env` gives every task, so that
    /// the simulation runs the same Raft. A term has at most one leader, which the stamps of log time rely on (R4).
    pub Types:
        D = AppEntry,
        R = AppReply,
        NodeId = u64,
        Node = Peer,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// Tokio, with randomness from a seed.
pub type Runtime = DeterministicRng<TokioRuntime>;

/// A log id.
pub type LogId = openraft::type_config::alias::LogIdOf<Types>;
/// A vote.
pub type Vote = openraft::type_config::alias::VoteOf<Types>;
/// A log entry: blank, membership, or an [`AppEntry`].
pub type LogEntry = openraft::type_config::alias::EntryOf<Types>;

/// An [`Entry`] of the state machine, as Raft carries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppEntry(pub Entry);

/// The state machine's reply, as Raft carries it. `None` for Raft's own entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppReply(pub Option<Reply>);

impl fmt::Display for AppEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0.command)
    }
}

impl fmt::Display for AppReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// A member's addresses and incarnation in Raft's membership, available before any state is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `HOST:PORT` of its service.
    pub rpc: String,
    /// `HOST:PORT` of its data plane.
    pub data: String,
    /// Incarnation of its data directory. `None` only in the default value.
    pub incarnation: Option<Incarnation>,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rpc)
    }
}
