//! The tarpc service between members: Raft's messages, and requests to the leader or to a holder.

use cairn_client::api::{Adopted, LoadRequest, Loaded, Progress};
pub use cairn_client::codec::context;
use cairn_store::id::{CopyId, NodeId, RequestId, SegmentId};
use cairn_store::meta::{Command, Reply};
use cairn_store::segment::Version;
use cairn_store::time::LogTime;
use serde::{Deserialize, Serialize};
use tarpc::context::Context;

use super::message::{AppendReply, AppendRequest, TransferRefusal, TransferRequest, VoteReply, VoteRequest};
use super::types::LogId;
use crate::core::Core;
use crate::errand::{Errand, Report};
use crate::service::Service;
use crate::service::global::TierWord;
use crate::stop::Fault;
use crate::storage::Renewal;

/// Raft has stopped on the other node, which is shutting down.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("Raft has stopped on that node: {0}")]
pub struct Stopped(pub String);

/// The reason why the presumed leader did not serve a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NotNow {
    /// The node is not the leader. Nothing was appended.
    NotLeader(Option<NodeId>),
    /// The node lost its leadership or its quorum. The command may have been appended.
    Unsure,
    /// The leader's disk is below its reserve, and the command needs space (R17).
    Full,
}

/// The result of an applied command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Decided {
    /// The state machine's reply.
    pub reply: Reply,
    /// The command's position in the log.
    pub at: LogId,
}

/// Requests between members. Their order and types are part of the wire format.
#[tarpc::service]
pub trait Peer {
    /// Appends entries, or delivers a heartbeat.
    async fn append(request: AppendRequest) -> Result<AppendReply, Stopped>;
    /// Requests a vote.
    async fn vote(request: VoteRequest) -> Result<VoteReply, Stopped>;
    /// Asks whether the member would grant a vote.
    async fn pre_vote(request: VoteRequest) -> Result<VoteReply, Stopped>;
    /// Transfers leadership.
    async fn transfer(request: TransferRequest) -> Result<Result<(), TransferRefusal>, Stopped>;
    /// To the leader: appends a command, and replies once the leader has applied it.
    async fn propose(command: Command) -> Result<Decided, NotNow>;
    /// To the leader: returns the entry that a linearizable read must have applied.
    async fn read_index() -> Result<Option<LogId>, NotNow>;
    /// To the leader: returns the milliseconds since its last contact with each member.
    async fn heard() -> Result<Vec<(NodeId, u64)>, NotNow>;
    /// To a holder: verifies a copy that a reader found corrupt or missing.
    async fn suspect(copy: CopyId);
    /// To a holder: renews the receipt of a copy that is not referenced yet.
    async fn renew(copy: CopyId, time: LogTime) -> Renewal;
    /// To any node: loads a version there, for a client that is connected to another node.
    async fn load(request: LoadRequest) -> Result<Progress<Loaded>, cairn_client::api::Error>;
    /// To any node: replies immediately.
    async fn ping();
    /// To any node: checks whether its disk has free space above the reserve (R17).
    async fn has_room() -> bool;
    /// To any node: starts or polls a task of a repair or an upload.
    async fn errand(request: RequestId, errand: Errand) -> Result<Progress<Report>, cairn_client::api::Error>;
    /// To the node that saved a version: returns whether it is still pushing copies.
    async fn is_pushed(segment: SegmentId, version: Version) -> bool;
    /// To the leader: returns the versions that are being repaired.
    async fn repairing() -> Vec<(SegmentId, Version)>;
    /// To any node: reports on its copies from former clusters.
    async fn adopted() -> Adopted;
    /// To any node: reports whether it reaches global storage.
    async fn tier() -> TierWord;
}

/// The server side of [`Peer`].
#[derive(Clone)]
pub struct PeerServer(pub Service);

impl PeerServer {
    fn core(&self) -> &Core {
        &self.0.core
    }
}

fn stopped(error: impl std::fmt::Display) -> Stopped {
    Stopped(error.to_string())
}

impl Peer for PeerServer {
    async fn append(self, _: Context, request: AppendRequest) -> Result<AppendReply, Stopped> {
        let core = self.core();
        let replaced = {
            let view = core.view.borrow();
            let sent = request.prev_log_id.iter().copied().chain(request.entries.iter().map(|entry| entry.log_id));
            sent.take_while(|id| view.covers(id)).any(|id| view.is_replaced_by(&id))
        };
        let reply = core.raft.append_entries(request.into()).await.map_err(stopped)?.into();
        // A former leader may still send entries that were never committed.
        if replaced && !matches!(reply, AppendReply::HigherVote(_)) {
            core.stop.fault(Fault::Forgotten);
            // The leader must not count this node for entries that it does not have.
            return Err(stopped(Fault::Forgotten));
        }
        Ok(reply)
    }

    async fn vote(self, _: Context, request: VoteRequest) -> Result<VoteReply, Stopped> {
        self.core().raft.vote(request.into()).await.map(Into::into).map_err(stopped)
    }

    async fn pre_vote(self, _: Context, request: VoteRequest) -> Result<VoteReply, Stopped> {
        self.core().raft.pre_vote(request.into()).await.map(Into::into).map_err(stopped)
    }

    async fn transfer(self, _: Context, request: TransferRequest) -> Result<Result<(), TransferRefusal>, Stopped> {
        let reply = self.core().raft.handle_transfer_leader(request.into()).await.map_err(stopped)?;
        Ok(reply.map_err(Into::into))
    }

    async fn propose(self, _: Context, command: Command) -> Result<Decided, NotNow> {
        self.core().propose_here(command).await
    }

    async fn read_index(self, _: Context) -> Result<Option<LogId>, NotNow> {
        self.core().read_index_here().await
    }

    async fn heard(self, _: Context) -> Result<Vec<(NodeId, u64)>, NotNow> {
        self.core().heartbeat_ages()
    }

    async fn suspect(self, _: Context, copy: CopyId) {
        self.0.core.suspect(copy);
    }

    async fn renew(self, _: Context, copy: CopyId, time: LogTime) -> Renewal {
        self.core().renew(copy, time).await
    }

    async fn load(self, _: Context, request: LoadRequest) -> Result<Progress<Loaded>, cairn_client::api::Error> {
        self.0.load_here(request).await
    }

    async fn ping(self, _: Context) {}

    async fn has_room(self, _: Context) -> bool {
        self.core().has_room_now().await
    }

    async fn errand(
        self,
        _: Context,
        request: RequestId,
        errand: Errand,
    ) -> Result<Progress<Report>, cairn_client::api::Error> {
        self.0.core.run_errand(request, errand).await
    }

    async fn is_pushed(self, _: Context, segment: SegmentId, version: Version) -> bool {
        self.core().pushed.is_held(segment, version)
    }

    async fn repairing(self, _: Context) -> Vec<(SegmentId, Version)> {
        self.core().repair_jobs.at_work()
    }

    async fn tier(self, _: Context) -> TierWord {
        self.0.core.tier_status()
    }

    async fn adopted(self, _: Context) -> Adopted {
        self.core().foreign_copies.report()
    }
}
