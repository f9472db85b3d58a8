//! Raft's messages between members, with the bytes that release 0.1.0 sends.
//!
//! openraft changes its message types between releases, and bincode cannot read a changed struct. These types are
//! frozen, so an update of openraft changes only the conversions. Votes, log ids and entries remain openraft's types:
//! the golden messages and the fixtures of the log pin their bytes.

use openraft::raft;
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use serde::{Deserialize, Serialize};

use super::types::{LogEntry, LogId, Types, Vote};

/// Log entries from the leader, or a heartbeat if there are none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AppendRequest {
    /// The leader's vote.
    pub vote: Vote,
    /// The entry before the first one of `entries`.
    pub prev_log_id: Option<LogId>,
    /// The entries to append.
    pub entries: Vec<LogEntry>,
    /// The last committed entry.
    pub leader_commit: Option<LogId>,
}

/// The reply to an [`AppendRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AppendReply {
    /// All entries are durable.
    Success,
    /// The entries up to this one are durable.
    PartialSuccess(Option<LogId>),
    /// The follower's log does not contain `prev_log_id`.
    Conflict,
    /// The follower has seen this newer vote.
    HigherVote(Vote),
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate's vote.
    pub vote: Vote,
    /// The candidate's last entry.
    pub last_log_id: Option<LogId>,
    /// Whether the leader asked for this election, so that voters need not wait for its lease to expire.
    pub leadership_transfer: bool,
}

/// The reply to a [`VoteRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VoteReply {
    /// The voter's vote after the request.
    pub vote: Vote,
    /// Whether the vote was granted.
    pub granted: bool,
    /// The voter's last entry.
    pub last_log_id: Option<LogId>,
}

/// The leader's request that another voter start an election.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransferRequest {
    /// The leader's vote.
    pub vote: Vote,
    /// The successor.
    pub to: u64,
    /// The entry that the successor must have flushed.
    pub last_log_id: Option<LogId>,
}

/// The reason why a successor refused a [`TransferRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TransferRefusal {
    /// The successor has seen another vote.
    VoteChanged {
        /// The vote of the request.
        expected: Vote,
        /// The successor's vote.
        actual: Vote,
    },
    /// The successor's log is behind.
    LogNotFlushed {
        /// The entry that the request names.
        expected: Option<LogId>,
        /// The successor's last flushed entry.
        actual: Option<LogId>,
    },
}

/// The first frame of a snapshot on the data plane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The leader's vote.
    pub vote: Vote,
    /// The last entry that the snapshot covers.
    pub last_log_id: Option<LogId>,
    /// Raft's membership at that entry.
    pub membership: StoredMembershipOf<Types>,
    /// Always empty. Members of 0.1.0 expect the field, in which older versions of openraft sent an id.
    snapshot_id: String,
}

/// The reply to a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotReply {
    /// The follower's vote.
    pub vote: Vote,
}

impl From<raft::AppendEntriesRequest<Types>> for AppendRequest {
    fn from(request: raft::AppendEntriesRequest<Types>) -> Self {
        let raft::AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

impl From<AppendRequest> for raft::AppendEntriesRequest<Types> {
    fn from(AppendRequest { vote, prev_log_id, entries, leader_commit }: AppendRequest) -> Self {
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

impl From<raft::AppendEntriesResponse<Types>> for AppendReply {
    fn from(reply: raft::AppendEntriesResponse<Types>) -> Self {
        match reply {
            raft::AppendEntriesResponse::Success => Self::Success,
            raft::AppendEntriesResponse::PartialSuccess(last) => Self::PartialSuccess(last),
            raft::AppendEntriesResponse::Conflict => Self::Conflict,
            raft::AppendEntriesResponse::HigherVote(vote) => Self::HigherVote(vote),
        }
    }
}

impl From<AppendReply> for raft::AppendEntriesResponse<Types> {
    fn from(reply: AppendReply) -> Self {
        match reply {
            AppendReply::Success => Self::Success,
            AppendReply::PartialSuccess(last) => Self::PartialSuccess(last),
            AppendReply::Conflict => Self::Conflict,
            AppendReply::HigherVote(vote) => Self::HigherVote(vote),
        }
    }
}

impl From<raft::VoteRequest<Types>> for VoteRequest {
    fn from(raft::VoteRequest { vote, last_log_id, leadership_transfer }: raft::VoteRequest<Types>) -> Self {
        Self { vote, last_log_id, leadership_transfer }
    }
}

impl From<VoteRequest> for raft::VoteRequest<Types> {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer }: VoteRequest) -> Self {
        Self { vote, last_log_id, leadership_transfer }
    }
}

impl From<raft::VoteResponse<Types>> for VoteReply {
    fn from(raft::VoteResponse { vote, vote_granted, last_log_id }: raft::VoteResponse<Types>) -> Self {
        Self { vote, granted: vote_granted, last_log_id }
    }
}

impl From<VoteReply> for raft::VoteResponse<Types> {
    fn from(VoteReply { vote, granted, last_log_id }: VoteReply) -> Self {
        Self { vote, vote_granted: granted, last_log_id }
    }
}

impl From<raft::TransferLeaderRequest<Types>> for TransferRequest {
    fn from(request: raft::TransferLeaderRequest<Types>) -> Self {
        Self { vote: *request.from_leader(), to: *request.to_node_id(), last_log_id: request.last_log_id().copied() }
    }
}

impl From<TransferRequest> for raft::TransferLeaderRequest<Types> {
    fn from(TransferRequest { vote, to, last_log_id }: TransferRequest) -> Self {
        Self::new(vote, to, last_log_id)
    }
}

impl From<raft::TransferLeaderError<Types>> for TransferRefusal {
    fn from(refusal: raft::TransferLeaderError<Types>) -> Self {
        match refusal {
            raft::TransferLeaderError::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

impl From<TransferRefusal> for raft::TransferLeaderError<Types> {
    fn from(refusal: TransferRefusal) -> Self {
        match refusal {
            TransferRefusal::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferRefusal::LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

impl SnapshotHeader {
    /// Describes a snapshot that the leader with `vote` sends.
    pub fn new(vote: Vote, meta: SnapshotMetaOf<Types>) -> Self {
        Self { vote, last_log_id: meta.last_log_id, membership: meta.last_membership, snapshot_id: String::new() }
    }

    /// Returns openraft's description of the snapshot.
    pub fn into_meta(self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> { last_log_id: self.last_log_id, last_membership: self.membership }
    }
}
