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

impl From<raft::AppendResult<Types>> for AppendReply {
    fn from(result: raft::AppendResult<Types>) -> Self {
        match result {
            // A follower accepts all entries of a request or none.
            Ok(_) => Self::Success,
            Err(raft::AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(raft::AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendReply {
    /// Returns the result of a request with the entries after `prev_log_id` up to `last_log_id`.
    ///
    /// Returns `None` if the reply does not fit that request.
    pub fn into_result(
        self,
        prev_log_id: Option<LogId>,
        last_log_id: Option<LogId>,
    ) -> Option<raft::AppendResult<Types>> {
        match self {
            Self::Success => Some(Ok(last_log_id)),
            Self::PartialSuccess(last) => (prev_log_id..=last_log_id).contains(&last).then_some(Ok(last)),
            Self::Conflict => prev_log_id.map(|log_id| Err(raft::AppendError::Conflict { log_id, hint: None })),
            Self::HigherVote(vote) => Some(Err(raft::AppendError::HigherVote(vote))),
        }
    }
}

impl From<raft::VoteRequest<Types>> for VoteRequest {
    fn from(raft::VoteRequest { vote, last_log_id, leadership_transfer_from }: raft::VoteRequest<Types>) -> Self {
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteRequest {
    /// Returns openraft's request for a voter whose own vote is `own`.
    ///
    /// openraft needs to know which leader asked for the election, and the message does not name it. It is the leader
    /// of the term before the candidate's, because a successor campaigns in the next term, and a term has one leader.
    pub fn for_voter(self, own: Vote) -> raft::VoteRequest<Types> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let is_next_term = own.leader_id.term.checked_add(1) == Some(vote.leader_id.term);
        let leadership_transfer_from = (leadership_transfer && is_next_term).then_some(own);
        raft::VoteRequest { vote, last_log_id, leadership_transfer_from }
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

#[cfg(test)]
mod tests {
    use openraft::type_config::alias::CommittedLeaderIdOf;

    use super::*;

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderIdOf::<Types>::new(1), index))
    }

    #[test]
    fn handover_overrides_only_the_lease_of_the_leader_that_asked_for_it() {
        let authority = |leadership_transfer, own_term| {
            let request = VoteRequest { vote: Vote::new(8, 2), last_log_id: None, leadership_transfer };
            request.for_voter(Vote::new_committed(own_term, 1)).leadership_transfer_from
        };
        assert_eq!(authority(true, 7), Some(Vote::new_committed(7, 1)));
        assert_eq!([authority(false, 7), authority(true, 6), authority(true, 8)], [None; 3]);
    }

    #[test]
    fn reply_acknowledges_only_entries_that_were_sent() {
        assert_eq!(AppendReply::Success.into_result(entry(3), entry(5)), Some(Ok(entry(5))));
        let partial = |last| AppendReply::PartialSuccess(entry(last)).into_result(entry(3), entry(5));
        assert_eq!([2, 4, 6].map(partial), [None, Some(Ok(entry(4))), None]);
        assert_eq!(AppendReply::Conflict.into_result(None, entry(5)), None);
    }
}
