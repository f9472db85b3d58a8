//! This node's place in the cluster: Raft, the applied state, and the connections to other members.
//!
//! - [`propose`]: proposals to the leader, and linearizable reads; `reads`: lets those share a round; `append`: the
//!   leader's side of a proposal;
//! - [`members`]: requests to other members;
//! - [`links`]: connections to other members; [`idle`]: those kept between transfers; [`contact`]: their reachability;
//! - [`network`]: sends Raft's messages; [`snapshot`]: sends the replicated state to a member that is far behind;
//!   `framing`: splits it into frames; [`spacing`]: bounds the leader's messages to each member;
//! - [`identity`]: the node's cluster, id and incarnation; [`keyring`]: its secret keys; [`encrypted`]: connections
//!   inside TLS;
//! - `uptime`: the time since the last outage of the quorum;
//! - [`planning`]: the planners' view of the replicated state.

mod append;
pub mod contact;
pub mod encrypted;
pub(crate) mod framing;
pub mod identity;
pub mod idle;
pub mod keyring;
pub mod links;
pub mod members;
pub mod network;
pub mod planning;
pub mod propose;
mod reads;
pub mod snapshot;
pub mod spacing;
mod uptime;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use cairn_store::id::{ClusterId, NodeId, SegmentId};
use cairn_store::meta::shares::Shares;
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::node::Profile;
use cairn_store::segment::Version;
use cairn_store::time::LogTime;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::{Mutex, watch};

use crate::cluster::identity::Identity;
use crate::env::Env;
use crate::raft::types::Vote;
use crate::raft::{Raft, Types, View};
use crate::support::limits::Limits;
use crate::support::repeats::Repeats;
use crate::support::space::Space;
use crate::support::stop::Stop;
use contact::Unreachable;
use links::Links;

/// This node's handle to the cluster.
pub struct Cluster {
    env: Env,
    limits: Limits,
    /// Identity of this node.
    pub identity: Identity,
    /// The profile that this node registers with the cluster.
    pub profile: Profile,
    /// Handle of the Raft instance.
    pub raft: Raft,
    /// Raft's current status: term, leader and log positions.
    pub raft_metrics: WatchReceiverOf<Types, openraft::RaftMetrics<Types>>,
    /// The newest applied state.
    pub view: watch::Receiver<View>,
    /// Connections to other members.
    pub links: Arc<Links>,
    /// The node's shutdown signal.
    pub(crate) stop: Stop,
    /// Free disk space. A leader below its reserve refuses commands that need space (R17).
    pub(crate) space: Arc<Space>,
    /// The estimated memory of the metadata, in bytes.
    pub(crate) metadata_bytes: AtomicU64,
    /// The counts of routine events in this node's log.
    pub(crate) log_repeats: Repeats,
    /// The counts of saves and loads in its audit log.
    pub(crate) audit_repeats: Repeats,
    /// Lock that the leader holds while it appends a command that changes or lists the members.
    members: Mutex<()>,
    /// The callers' shares of the table of replies.
    reply_shares: std::sync::Mutex<Shares>,
    /// The time since the last outage of the quorum.
    pub(crate) uptime: uptime::Uptime,
    /// The rounds of linearizable reads.
    reads: reads::Reads,
    /// The time of the last message from a leader.
    leader_heard: std::sync::Mutex<Option<Duration>>,
}

impl Cluster {
    /// Creates the handle for a running Raft instance.
    pub fn new(
        env: Env,
        limits: Limits,
        identity: Identity,
        profile: Profile,
        raft: Raft,
        view: watch::Receiver<View>,
        links: Arc<Links>,
    ) -> Self {
        Self {
            space: Arc::new(Space::new(env.clock.now(), limits.reserve)),
            env,
            limits,
            identity,
            profile,
            raft_metrics: raft.metrics(),
            raft,
            view,
            links,
            stop: Stop::default(),
            metadata_bytes: AtomicU64::default(),
            log_repeats: Repeats::default(),
            audit_repeats: Repeats::default(),
            members: Mutex::default(),
            reply_shares: std::sync::Mutex::default(),
            uptime: uptime::Uptime::default(),
            reads: reads::Reads::default(),
            leader_heard: std::sync::Mutex::default(),
        }
    }

    /// Returns the cluster's id.
    pub fn id(&self) -> ClusterId {
        self.identity.cluster
    }

    /// Returns the newest locally applied state, which may be stale.
    pub fn now(&self) -> View {
        self.view.borrow().clone()
    }

    /// Waits until a committed version is deleted. Never returns if this node stops first.
    pub async fn until_deleted(&self, segment: SegmentId, version: Version) {
        let went = |view: &View| match view.state.segments.get(&segment) {
            // This node may not have applied the version's commit yet.
            Some(segment) => segment.head >= version && !segment.versions.contains_key(&version),
            None => view.state.gone.contains_key(&segment),
        };
        if self.view.clone().wait_for(went).await.is_err() {
            std::future::pending().await
        }
    }

    /// Records that a leader has sent a heartbeat or entries.
    pub fn note_leader(&self) {
        *self.leader_heard.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.env.clock.now());
    }

    /// Returns the time of the last message from a leader, by this node's clock.
    pub fn leader_heard(&self) -> Option<Duration> {
        *self.leader_heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the last time at which this node had contact with a leader or, as the leader, with a majority.
    pub(crate) fn quorum_seen(&self) -> Option<Duration> {
        let Some(mut silence) = self.silence() else { return self.leader_heard() };
        silence.insert(self.me(), Some(Duration::ZERO));
        let metrics = self.raft_metrics.borrow_watched();
        let silent = |voter| silence.get(&NodeId(voter)).copied().flatten().unwrap_or(Duration::MAX);
        let mut voters: Vec<Duration> = metrics.membership_config.voter_ids().map(silent).collect();
        voters.sort_unstable();
        self.env.clock.now().checked_sub(*voters.get(voters.len() / 2)?)
    }

    /// Returns this node's last durable vote.
    pub fn vote(&self) -> Vote {
        self.raft_metrics.borrow_watched().vote
    }

    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.identity.node
    }

    /// Returns a node's name for messages, or its id if the name is unknown.
    pub fn name_of(&self, node: NodeId) -> String {
        let view = self.view.borrow();
        view.state.name_of(node).map_or_else(|| node.to_string(), ToString::to_string)
    }

    /// Returns the log time until which a copy that becomes durable now may become referenced (R1), based on this
    /// node's applied log time.
    pub fn commit_window(&self) -> LogTime {
        self.view.borrow().state.time.after(COMMIT_WINDOW)
    }

    /// Returns why this node cannot reach a majority of the voters. `None` if it may reach one.
    pub fn explain_no_quorum(&self) -> Option<String> {
        let now = self.env.clock.now();
        let voters: Vec<NodeId> =
            self.raft_metrics.borrow_watched().membership_config.voter_ids().map(NodeId).collect();
        let unreachable = voters.iter().filter(|voter| **voter != self.me()).filter_map(|voter| {
            let (address, why) = self.links.contacts.failed(*voter, now)?;
            Some(Unreachable { name: self.name_of(*voter), address, why })
        });
        let unreachable: Vec<_> = unreachable.collect();
        let view = self.view.borrow();
        let registered = view.state.members.get(&self.me()).map(|member| member.profile.rpc.as_str());
        let moved = registered.filter(|old| *old != self.profile.rpc).map(|old| (old, self.profile.rpc.as_str()));
        contact::explain(voters.len(), &unreachable, moved)
    }
}
