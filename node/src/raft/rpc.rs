//! The contract between members: Raft's messages, and requests to the leader or to a holder. `service::member`
//! serves it.

use cairn_client_protocol::api::access::AccessReport;
use cairn_client_protocol::api::file::LoadDetails;
use cairn_client_protocol::api::{Adopted, LoadRequest, Loaded, Progress};
use cairn_client_protocol::key::Secret;
use cairn_store::access::Who;
use cairn_store::archive::ObjectReceipt;
use cairn_store::id::{CommitLogId, CopyId, NodeId, RequestId, SegmentId};
use cairn_store::meta::{Command, Reply};
use cairn_store::name::Name;
use cairn_store::plan::commit_log::Seal;
use cairn_store::segment::{Epoch, Receipt, Version};
use cairn_store::time::{LogTime, WallTime};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::message::{AppendReply, AppendRequest, TransferRefusal, TransferRequest, VoteReply, VoteRequest};
use super::types::LogId;

pub use cairn_client_protocol::codec::context;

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
    async fn load(request: LoadRequest) -> Result<Progress<Loaded>, cairn_client_protocol::api::Error>;
    /// To any node: replies immediately.
    async fn ping();
    /// To any node: checks whether its disk has free space above the reserve (R17).
    async fn has_room() -> bool;
    /// To any node: starts or polls a task of a repair or an upload.
    async fn errand(
        request: RequestId,
        errand: RemoteTask,
    ) -> Result<Progress<Report>, cairn_client_protocol::api::Error>;
    /// To the node that saved a version: returns whether it is still pushing copies.
    async fn is_pushed(segment: SegmentId, version: Version) -> bool;
    /// To the leader: returns the versions that are being repaired.
    async fn repairing() -> Vec<(SegmentId, Version)>;
    /// To any node: reports on its copies from former clusters.
    async fn adopted() -> Adopted;
    /// To any node: reports whether it reaches global storage.
    async fn tier() -> GlobalReport;
    /// Like `load`, for a client whose rights the sender has checked. Since level 3.
    async fn load_for(who: Who, request: LoadRequest) -> Result<Progress<Loaded>, cairn_client_protocol::api::Error>;
    /// To any node: returns the secrets of the cluster's keys, if the sender has proved its own key. Since level 3.
    async fn cluster_secrets() -> Vec<Secret>;
    /// To any node: reports on its keys and its callers without one. Since level 3.
    async fn access_report() -> AccessReport;
    /// To any node: returns whether a failover agent for this name runs on its machine. Since level 3.
    async fn runs_agent(name: Name) -> bool;
    /// Like `load_for`, with the work that the client spares the node. Since level 4.
    async fn load_with(
        who: Who,
        request: LoadRequest,
        details: LoadDetails,
    ) -> Result<Progress<Loaded>, cairn_client_protocol::api::Error>;
    /// To any node: reports on itself and on the agents of its machine. Since level 4.
    async fn member_status() -> MemberStatus;
    /// Like `member_status`, with the boot id of its kernel. Since level 5.
    async fn machine_status() -> (MemberStatus, Option<Uuid>);
    /// To the writer of a commit log: starts a fold, and returns the last confirmed record. `None` if the log is sealed
    /// or missing. Since level 5.
    async fn fold_log(log: CommitLogId) -> Option<u64>;
    /// To a keeper: seals a commit log. `None` if the log is damaged or missing. Since level 5.
    async fn seal_log(log: CommitLogId) -> Option<Seal>;
    /// To a keeper: starts or continues to close a commit log, and waits briefly for a failure. Since level 5.
    async fn close_log(log: CommitLogId) -> Result<(), cairn_client_protocol::api::Error>;
}

/// The facts about a member that change too often for the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The version of its program.
    pub release: String,
    /// Free bytes on the file system of its data directory. `None` before the first measurement.
    pub free_bytes: Option<u64>,
    /// Its wall clock, which its agents share.
    pub clock: WallTime,
    /// The JSON of each status file, to which a later release can add keys. The node's `ClosureReport`s follow, which
    /// earlier releases drop as invalid statuses.
    pub agents: Vec<String>,
}

/// A task for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteTask {
    /// Fetch a copy of a version into local storage and register it with the cluster.
    Fetch {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
    /// Verify a local copy.
    Verify {
        /// The copy.
        copy: CopyId,
    },
    /// Upload a local copy to global storage.
    Deposit {
        /// The copy.
        copy: CopyId,
    },
    /// Archive a version in global storage and register the object with the cluster.
    Archive {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
    /// Like `Fetch`, on behalf of a member that cannot reach global storage. Must not be relayed to a third member.
    Recall {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
    /// Verify a local copy, and make a copy of a new version from the same file. Since level 3.
    Twin {
        /// The existing copy.
        copy: CopyId,
        /// The new version.
        version: Version,
        /// The epoch in which it will be committed.
        epoch: Epoch,
    },
    /// Like `Twin`, for a new version of another segment. Since level 6.
    TwinFor {
        /// The existing copy.
        copy: CopyId,
        /// The other segment.
        segment: SegmentId,
        /// Its new version.
        version: Version,
        /// The epoch in which that will be committed.
        epoch: Epoch,
    },
}

/// The result of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The member holds a verified copy that the cluster refers to.
    Fetched,
    /// The result of verifying the copy.
    Verified(Verdict),
    /// Global storage has confirmed the upload.
    Deposited(ObjectReceipt),
    /// The object and its manifest are in global storage.
    Archived,
    /// The new copy is durable. Since level 3.
    Twinned(Receipt),
}

/// The result of verifying a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Every block matches.
    Good,
    /// The copy is damaged or unreadable.
    Corrupt,
    /// There is no such copy.
    Missing,
    /// The copy could not be verified for now.
    Unknown,
}

/// A holder's reply to a request to renew a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Renewal {
    /// The new receipt.
    Renewed(Receipt),
    /// The copy does not exist, or has already been referenced.
    Gone,
    /// The renewal failed for now. The old receipt remains valid.
    NotNow,
}

/// A member's report on its global storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GlobalReport {
    /// Address of the member's global storage. `None` if it has none configured.
    pub address: Option<String>,
    /// The most recent error. `None` if an operation has succeeded since.
    pub failure: Option<String>,
}
