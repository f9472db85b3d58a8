//! The commands of the state machine.
//!
//! Commands identify segments and copies by id, never by name or node alone (R2). The proposer plans, and `apply`
//! only checks. The enums are written to the log, so new variants must be added at the end.

mod access;
mod arguments;
mod commit_log;
mod level;
mod safety;
mod steer;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::access::{AccessCommand, NewKey};
pub use self::arguments::{Commit, Finding, Scope, Source};
pub use self::commit_log::{Fold, LogCommand};
pub use self::safety::SafetyCommand;
pub use self::steer::{Kept, RollBack, SteerCommand};
use crate::access::{NodeKeys, Who};
use crate::application::Report;
use crate::archive::history::{Cursor, Downloaded};
use crate::archive::{Archive, ObjectReceipt, Policy, Reach};
use crate::attributes::Attributes;
use crate::digest::Digest;
use crate::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use crate::level::Level;
pub use crate::meta::reply::{Outcome, Rejection, Reply};
use crate::name::Name;
use crate::node::Profile;
use crate::segment::{Epoch, Kind, Receipt, Segment, Version};
use crate::time::{LogTime, WallTime};

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The clock of the leader that appended the entry.
    pub stamp: Stamp,
    /// Time of the proposal, for display and for retention by age.
    pub at: WallTime,
    /// The command.
    pub command: Command,
}

/// A reading of the leader's clock (R4). It is valid only if the entry was appended in the same term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The leader's clock.
    pub clock: LogTime,
    /// The leader's term when it read the clock.
    pub term: u64,
}

/// A client's request (R6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The id, which is the same for every retry.
    pub id: RequestId,
    /// The last log time at which the request may be applied. Its reply is stored until then.
    pub until: LogTime,
}

/// A command for the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Advances log time through the entry's stamp, and does nothing else.
    Tick,
    /// Creates the cluster. This is its first entry.
    Found {
        /// The new cluster's id.
        cluster: ClusterId,
        /// The incarnation of the first node.
        incarnation: Incarnation,
        /// The profile of the first node, which becomes node 1.
        profile: Profile,
    },
    /// Adds a member. Each incarnation joins only once.
    Join {
        /// The incarnation of its data directory.
        incarnation: Incarnation,
        /// The node's profile.
        profile: Profile,
    },
    /// Updates a member's profile.
    Describe {
        /// The member.
        node: NodeId,
        /// The member's incarnation.
        incarnation: Incarnation,
        /// The new profile.
        profile: Profile,
    },
    /// Marks a member as up or down, as the leader sees it.
    Mark {
        /// The member.
        node: NodeId,
        /// Whether the member responds to the leader.
        up: bool,
    },
    /// Starts or stops draining a member.
    Drain {
        /// The member.
        node: NodeId,
        /// Whether the member is draining from now on.
        draining: bool,
    },
    /// Registers a name.
    Register {
        /// The client's request.
        request: Request,
        /// The name to register.
        name: Name,
        /// The new segment's id.
        segment: SegmentId,
        /// The first owner.
        owner: NodeId,
        /// Whether the bytes are a file or a directory tree.
        kind: Kind,
    },
    /// Commits a new version whose copies are durable.
    Commit {
        /// The client's request.
        request: Request,
        /// The new version.
        commit: Commit,
    },
    /// Adds a copy that became durable after the commit: from a late push, a load or a repair.
    Confirm {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The digest of the copy. It rules out an orphaned copy from another save of the same version number.
        digest: Digest,
        /// The holder's receipt.
        receipt: Receipt,
    },
    /// Records that a holder found its copy corrupt or missing. It names a copy, never a node (R8).
    Lose {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The copy.
        copy: CopyId,
        /// Whether the copy is corrupt or missing.
        finding: Finding,
    },
    /// Makes a node the owner, if the segment, the epoch and the loaded head are all still current (R3).
    Claim {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The epoch that the claimant saw.
        epoch: Epoch,
        /// The head that was loaded.
        head: Version,
        /// The new owner.
        node: NodeId,
    },
    /// Gives up ownership.
    Release {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The epoch that is given up.
        epoch: Epoch,
    },
    /// Removes a segment or one of its versions.
    Unregister {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The part to remove.
        scope: Scope,
    },
    /// Frees a name that got no version before its registration expired in log time.
    Expire {
        /// The segment.
        segment: SegmentId,
    },
    /// Protects a version from being dropped by retention (R7).
    Pin {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
    /// Unpins one version or all versions of a segment.
    Unpin {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The version to unpin. `None` means all.
        version: Option<Version>,
    },
    /// Ends the reference to a copy that is surplus, lost, or on a draining node.
    Retire {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The copy to release.
        copy: CopyId,
        /// The remaining copies, each just verified by its holder (R8).
        stay: Vec<CopyId>,
    },
    /// Ends the ownership of a draining node. The epoch does not change until the next claim.
    Disown {
        /// The segment.
        segment: SegmentId,
        /// The draining owner.
        node: NodeId,
    },
    /// Gives up a copy on a node that is being removed, even if the version is then under-replicated.
    Abandon {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The copy to give up.
        copy: CopyId,
        /// Give up even the last durable copy if its node is down. The operator has been shown what will be lost.
        force: bool,
    },
    /// Removes a drained member (R14). Its incarnation can never rejoin.
    Remove {
        /// The member.
        node: NodeId,
        /// The member's incarnation.
        incarnation: Incarnation,
    },
    /// Starts restoring the state of another cluster (R12). This cluster must have no segments.
    Restore {
        /// The state that is being restored.
        source: Source,
        /// The ancestors of the source cluster.
        ancestors: Vec<ClusterId>,
        /// An epoch above all that the source cluster issued.
        floor: Epoch,
    },
    /// Restores segments without their owners and copies. Segments that were already restored are left unchanged.
    Readmit {
        /// The state that is being restored.
        source: Source,
        /// A batch of its segments.
        segments: Vec<Segment>,
    },
    /// Records that all segments are restored. Nodes then start to adopt the copies on their disks.
    Restored {
        /// The state that is being restored.
        source: Source,
    },
    /// Ends a recovery, so that orphaned copies are deleted and missing copies are repaired again.
    Resume,
    /// Makes a node the owner like [`Command::Claim`], and grants it a lease.
    Lease {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The epoch that the claimant saw.
        epoch: Epoch,
        /// The head that was loaded.
        head: Version,
        /// The new owner.
        node: NodeId,
        /// The duration of the lease.
        span: Duration,
    },
    /// Renews the owner's lease. An expired lease cannot be renewed (R5).
    Renew {
        /// The client's request. Each renewal has a new one.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The owner's epoch.
        epoch: Epoch,
    },
    /// Removes a lease that has expired in log time, which notifies watchers.
    Lapse {
        /// The segment.
        segment: SegmentId,
    },
    /// Commits a version like [`Command::Commit`], and records an archive policy and an uploaded object.
    Save {
        /// The client's request.
        request: Request,
        /// The new version.
        commit: Commit,
        /// The new archive policy. `None` keeps the current one.
        policy: Option<Policy>,
        /// The receipt for the version's object, if it has already been uploaded. `Ack::Global` requires it.
        object: Option<ObjectReceipt>,
    },
    /// Records a member's access to global storage.
    Reach {
        /// The member.
        node: NodeId,
        /// The member's incarnation.
        incarnation: Incarnation,
        /// The member's report. `None` if it has no global storage configured.
        reach: Option<Reach>,
    },
    /// Records that a version's object and manifest are in global storage.
    Deposited {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The digest of the object.
        digest: Digest,
        /// The receipt for the object.
        receipt: ObjectReceipt,
    },
    /// Records that an object is corrupt or missing. It names an object, never just a version (R8).
    LoseObject {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
        /// The object.
        object: CopyId,
        /// Whether the object is corrupt or missing.
        finding: Finding,
    },
    /// Restores the archives of segments that [`Command::Readmit`] restored.
    Refile {
        /// The state that is being restored.
        source: Source,
        /// The archive of each segment, without ended references.
        archives: Vec<(SegmentId, Archive)>,
    },
    /// Adds a member like [`Command::Join`], and checks the level that it supports. Since level 3.
    Admit {
        /// The incarnation of its data directory.
        incarnation: Incarnation,
        /// The node's profile.
        profile: Profile,
        /// The highest level that the node's build supports.
        supports: Level,
        /// The node's keys. A closed cluster requires them.
        keys: Option<NodeKeys>,
    },
    /// Raises the cluster's level, after the leader has confirmed that each member supports it.
    Raise {
        /// The new level.
        level: Level,
        /// The members that were asked.
        members: BTreeMap<NodeId, Incarnation>,
    },
    /// Applies a command if its caller has the right to it (R19). Since level 3.
    As {
        /// The caller.
        who: Who,
        /// The command, which is not itself wrapped.
        #[serde(deserialize_with = "access::decode_as")]
        command: Box<Command>,
    },
    /// Changes keys. Since level 3.
    Access(AccessCommand),
    /// Commits a version like [`Command::Save`], with the details that were added since. Since level 3.
    SaveWith {
        /// The client's request.
        request: Request,
        /// The new version.
        commit: Commit,
        /// The new archive policy. `None` keeps the current one.
        policy: Option<Policy>,
        /// The receipt for the version's object, if it has already been uploaded.
        object: Option<ObjectReceipt>,
        /// The attributes of a single file.
        attributes: Option<Attributes>,
        /// Whether the version is pinned from the start.
        pin: bool,
    },
    /// Restores the attributes of versions that [`Command::Readmit`] restored. Since level 3.
    Reattach {
        /// The state that is being restored.
        source: Source,
        /// A batch of its versions.
        versions: Vec<(SegmentId, Version, Attributes)>,
    },
    /// Applies a command only if the cluster is still open. The leader adds this outermost wrapper to what other hosts
    /// propose while it cannot distinguish members from strangers (R19). Since level 3.
    WhileOpen(#[serde(deserialize_with = "access::decode_while_open")] Box<Command>),
    /// Changes a segment's rules or its order, or rolls it back. Since level 3.
    Steer(SteerCommand),
    /// Records the space that a member's referenced copies take. Since level 4.
    Measured {
        /// The member.
        node: NodeId,
        /// The space in bytes. `None` if no copy is patched, so that each takes its size.
        bytes: Option<u64>,
    },
    /// Records or renews a background upload, during which retention keeps the version (R7). Since level 4.
    Uploading {
        /// The segment.
        segment: SegmentId,
        /// The version. [`Version::NONE`] stands for the newest.
        version: Version,
        /// The member that uploads it.
        node: NodeId,
        /// Whether the member continues its upload. A new attempt does not inherit the time of failed ones.
        is_renewal: bool,
    },
    /// Records an event of an application's agent (R22). Since level 4.
    Report {
        /// The client's request.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The agent's node.
        node: NodeId,
        /// The event.
        report: Report,
    },
    /// Commits a directory as the first version of a segment that was registered as a file. The kind changes with the
    /// commit, so that a delayed command cannot change it under another save. Since level 4.
    FirstTree {
        /// The client's request.
        request: Request,
        /// The new version.
        commit: Commit,
        /// The new archive policy. `None` keeps the current one.
        policy: Option<Policy>,
        /// The receipt for the version's object, if it has already been uploaded.
        object: Option<ObjectReceipt>,
        /// Whether the version is pinned from the start.
        pin: bool,
    },
    /// Opens, folds or closes a commit log. Since level 5.
    Log(LogCommand),
    /// Renews the owner's lease even if it has expired, provided that its ownership has never ended (R5). Since level 5.
    Revive {
        /// The client's request. Each attempt has a new one.
        request: Request,
        /// The segment.
        segment: SegmentId,
        /// The owner's epoch.
        epoch: Epoch,
        /// The duration of a new lease.
        span: Duration,
    },
    /// Registers a name with versions from its history, and without an owner (R26).
    Import {
        /// The segment, under a new id. It starts in the generation after its epoch.
        segment: Box<Segment>,
        /// One entry for each of its versions.
        versions: BTreeMap<Version, Downloaded>,
    },
    /// Records the progress of a segment's history, unless another member has done so first.
    MoveCursor {
        /// The segment.
        segment: SegmentId,
        /// The cursor that the proposer saw.
        from: Option<Cursor>,
        /// Its replacement.
        to: Cursor,
    },
    /// Sets or ends a safety pin. Since level 6.
    Safety(SafetyCommand),
    /// Ends the record of [`Command::Uploading`], for an upload to a history. Since level 6.
    EndUpload {
        /// The segment.
        segment: SegmentId,
    },
}
