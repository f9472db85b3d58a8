//! The replies of the state machine: an outcome or a rejection. Replies are stored in snapshots, so new variants must
//! be added at the end.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::{Denial, KeyName};
use crate::digest::Digest;
use crate::id::{ClusterId, NodeId, SegmentId};
use crate::level::Level;
use crate::meta::command::Source;
use crate::node::NodeName;
use crate::segment::{Epoch, Version};
use crate::time::LogTime;

/// The result of `apply`.
pub type Reply = Result<Outcome, Rejection>;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The requested change is in effect, through this command or an earlier one.
    Done,
    /// The node is a member.
    Joined {
        /// The node's id.
        node: NodeId,
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// This request registered the name.
    Registered {
        /// The segment's id.
        segment: SegmentId,
        /// Its first epoch.
        epoch: Epoch,
    },
    /// The version is committed.
    Committed {
        /// The segment.
        segment: SegmentId,
        /// The version's number.
        version: Version,
        /// The epoch in which it was saved.
        epoch: Epoch,
        /// Its digest.
        digest: Digest,
        /// Its size, in bytes.
        size: u64,
    },
    /// The node is the owner.
    Claimed {
        /// The new epoch.
        epoch: Epoch,
        /// The head at the time of the claim.
        head: Version,
    },
    /// The lease was renewed.
    Renewed {
        /// The duration of the lease.
        span: Duration,
    },
}

/// Reason why a command was rejected. It is the same on every node, and part of the reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The cluster already exists.
    #[error("the cluster has already been created")]
    AlreadyFounded,
    /// There is no cluster yet.
    #[error("the cluster has not been created yet")]
    NotFounded,
    /// The node is not a member, or has a different incarnation.
    #[error("node {0} is not a member of this cluster")]
    NoSuchNode(NodeId),
    /// Another member has the name.
    #[error("another node of this cluster has the name {0}")]
    NodeNameTaken(String),
    /// The cluster has the maximum number of members.
    #[error("the cluster has reached its limit of {0} nodes")]
    TooManyNodes(u32),
    /// Another segment has the name.
    #[error("the name is taken")]
    NameTaken {
        /// The owner of that segment.
        owner: Option<NodeId>,
    },
    /// The segment was never registered, or has been removed.
    #[error("the segment does not exist")]
    NoSuchSegment,
    /// The version was never committed, or has been removed.
    #[error("version {0} does not exist")]
    NoSuchVersion(Version),
    /// The node does not own the segment.
    #[error("the node is not the owner")]
    NotOwner {
        /// The current owner.
        owner: Option<NodeId>,
    },
    /// The epoch in the command is not the current one.
    #[error("the epoch is now {current}")]
    StaleEpoch {
        /// The current epoch.
        current: Epoch,
    },
    /// Another version was committed in between.
    #[error("the head is now version {head}")]
    HeadMoved {
        /// The current head.
        head: Version,
    },
    /// A storage-only node cannot be an owner.
    #[error("a storage-only node cannot own a segment")]
    StorageOnly,
    /// Too few copies are valid, because receipts expired or holders left.
    #[error("{have} durable copies on other nodes, {need} are needed")]
    TooFewCopies {
        /// Number of valid replicas.
        have: u8,
        /// Number of required replicas.
        need: u8,
    },
    /// The owner's receipt is missing or invalid.
    #[error("the owner's own copy is not durable")]
    NoOwnCopy,
    /// The receipt has expired.
    #[error("the receipt has expired")]
    ReceiptExpired,
    /// The copy's reference has ended, and it can never be referenced again (R1).
    #[error("the copy has already been given up")]
    CopySpent,
    /// The copy's digest differs from the version's.
    #[error("the copy's digest does not match the version")]
    OtherBytes,
    /// The node already holds a durable copy of this version.
    #[error("the node already holds a copy")]
    Redundant,
    /// The version has the maximum number of copies.
    #[error("the version has reached its limit of copies")]
    TooManyCopies,
    /// The segment has versions.
    #[error("the segment has versions")]
    NotEmpty,
    /// Retention protects the version (R7).
    #[error("version {0} is protected by retention: it is the newest or the best-replicated version")]
    Retained(Version),
    /// The registration may still get its first version.
    #[error("the registration has not expired")]
    NotExpired,
    /// The request arrived after its deadline (R6). An earlier attempt may or may not have been applied.
    #[error("the request has expired")]
    RequestExpired,
    /// The id belongs to a different request.
    #[error("the request id was used for another request")]
    RequestMismatch,
    /// The request table is full. It never evicts entries early.
    #[error("the request table is full; try again later")]
    RequestsFull,
    /// The named value is outside its limits.
    #[error("{0} is out of bounds")]
    OutOfBounds(String),
    /// A pin protects the version (R7).
    #[error("version {0} is pinned")]
    Pinned(Version),
    /// The segment has the maximum number of pinned versions.
    #[error("the segment has reached its limit of {0} pinned versions")]
    TooManyPins(u32),
    /// Too few of the remaining copies are durable and on nodes that are up and not draining (R8).
    #[error("{have} durable copies would remain, {need} are needed")]
    TooFewStay {
        /// Number of copies that would remain.
        have: u8,
        /// Number of required copies.
        need: u8,
    },
    /// The copy is durable and on the owner, which is up and not draining. Applications there may be using the file.
    #[error("the copy is the owner's own")]
    OwnersCopy,
    /// The node is draining, so it cannot become an owner.
    #[error("node {0} is draining")]
    Draining(NodeId),
    /// The command applies only to a draining node.
    #[error("node {0} is not draining")]
    NotDraining(NodeId),
    /// No node would remain to take the copies.
    #[error("no other node would remain")]
    LastNode,
    /// No other durable copy is on a node that is up and not draining.
    #[error("the copy is the last durable copy of version {0}")]
    LastCopy(Version),
    /// The node still holds copies or owns segments.
    #[error("the node is not empty: it holds {copies} copies and owns {owned} segments")]
    NotEmptied {
        /// Number of referenced copies on the node.
        copies: u64,
        /// Number of segments that the node owns.
        owned: u64,
    },
    /// This incarnation was a member and has been removed.
    #[error("this node was removed from the cluster, as node {0}")]
    NodeRemoved(NodeId),
    /// Only a cluster without segments can be restored.
    #[error("the cluster has segments of its own")]
    HasSegments,
    /// The cluster is being restored, or was restored, from a different state.
    #[error("the cluster was restored from another state: revision {} of cluster {}", .0.revision, .0.cluster)]
    OtherSource(Source),
    /// A restore is still loading segments.
    #[error("the cluster is being restored")]
    Restoring,
    /// Nodes are still adopting the copies on their disks, so no node can be drained.
    #[error("the cluster is recovering: nodes may hold copies that it does not know yet")]
    Recovering,
    /// There is no recovery to continue or end.
    #[error("the cluster is not recovering")]
    NotRecovering,
    /// The owner has a live lease.
    #[error("the owner has a lease until {until}")]
    Leased {
        /// The owner.
        owner: NodeId,
        /// Log time from which other nodes may take over.
        until: LogTime,
    },
    /// The lease does not exist or has expired. The name must be claimed again.
    #[error("there is no lease to renew")]
    NoLease,
    /// The lease is still live.
    #[error("the lease has not expired")]
    NotLapsed,
    /// The save waits for global storage, but has no valid receipt for an object.
    #[error("global storage has not confirmed a copy")]
    NoObject,
    /// The version already has a durable object in global storage.
    #[error("the version is already in global storage")]
    Archived,
    /// The new node's build does not support the cluster's level.
    #[error("this cluster needs cairnd {} or newer, and the new node's program is older", .0.release())]
    TooOld(Level),
    /// A node joined or left after the leader checked the members.
    #[error("the members have changed")]
    MembersChanged,
    /// The caller has no right to the command (R19). This reply is never stored.
    #[error(transparent)]
    Denied(#[from] Denial),
    /// A change of keys is not possible.
    #[error(transparent)]
    Key(#[from] KeyRejection),
    /// A rule or an order of the segment prevents the command.
    #[error(transparent)]
    Steer(#[from] SteerRejection),
    /// The head may lack confirmed records (R25). This reply is never stored.
    #[error("the segment has an open commit log")]
    LogOpen,
    /// The commit log has ended, or the head has already had one.
    #[error("the commit log has changed")]
    LogChanged,
}

/// Reason why a segment's rules or its order do not allow a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SteerRejection {
    /// The placement excludes this node.
    #[error("it must never run on node {0}")]
    Never(NodeName),
    /// Only the last owner may claim the name.
    #[error("it is in maintenance, so no other node can claim it")]
    Maintenance,
    /// This node has a head start.
    #[error("the preferred node {0} goes first")]
    Preferred(NodeName),
    /// The name is being handed to this node.
    #[error("it is being moved to node {0}")]
    Moving(NodeName),
    /// A rollback to this version is in progress.
    #[error("it is being rolled back to version {0}")]
    RollingBack(Version),
    /// No member has this name.
    #[error("no node has the name {0}")]
    NoSuchNode(NodeName),
    /// The node is down.
    #[error("node {0} is down")]
    Down(NodeName),
    /// No node that is up has a good copy of the version.
    #[error("no node that is up has a good copy of version {0}")]
    NoCopy(Version),
    /// The name has no version, and this node has its files. Since level 6.
    #[error("it waits for the files on node {0}, which have not been saved yet")]
    AwaitsFiles(NodeName),
}

/// Reason why a command that changes keys was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum KeyRejection {
    /// No key has the name.
    #[error("no key has the name {0}")]
    NoSuchKey(KeyName),
    /// Another key has the name.
    #[error("there is already a key with the name {0}")]
    NameTaken(KeyName),
    /// The public key already has a holder.
    #[error("the cluster already knows this key")]
    Known,
    /// The cluster has the maximum number of keys.
    #[error("the cluster has reached its limit of {0} keys")]
    TooMany(u64),
    /// The rights violate this rule.
    #[error("{0}")]
    Rights(String),
    /// The member has not recorded its keys.
    #[error("node {0} has no key yet")]
    NotEnrolled(NodeId),
    /// The leader has not created the cluster's key.
    #[error("the cluster has no key yet")]
    NoClusterKey,
    /// The member has other keys, which a closed cluster never replaces.
    #[error("node {0} joined with other keys")]
    OtherKeys(NodeId),
}
