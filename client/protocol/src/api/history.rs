//! The requests about histories in global storage. They need release 0.4.0, unless they name a later one.

use std::time::Duration;

use cairn_store::id::{ClusterId, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Kind, Version};
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

/// Makes the cluster the writer of a history. Imports the newest version, unless the cluster's segment continues it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeHistory {
    /// The id under which the work is polled.
    pub request: RequestId,
    /// The name.
    pub name: Name,
    /// The caller's choices.
    pub options: TakeOptions,
    /// The tag of a head that the caller has seen unchanged for its whole lease.
    pub expired: Option<String>,
    /// Time for which the node retries.
    pub wait: Duration,
}

/// The choices of [`TakeHistory`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeOptions {
    /// Act only if the history has a version, and the cluster has never claimed the name.
    pub only_import: bool,
    /// The kind with which a name without a version is registered. `None` makes that an error.
    pub create: Option<Kind>,
    /// Remove a segment that does not continue the history.
    pub replace: bool,
    /// Take the head of another cluster.
    pub force: bool,
    /// Wait for a writer that keeps renewing its lease, and do not rely on the store's clock.
    pub standby: bool,
    /// The segment that may continue while the store is unreachable, unless it has released or lost the history.
    pub offline: Option<SegmentId>,
    /// Let that segment continue even if it has released the history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline_after_release: bool,
    /// Read only the head while it has another machine's lease, which an earlier reply has shown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_seen_lease: bool,
    /// Import the bytes of this version, under the number after the newest.
    pub roll_back_to: Option<Which>,
}

/// A version of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Which {
    /// The newest.
    Newest,
    /// The version with this number.
    Number(Version),
    /// The last version that was saved by this time.
    At(WallTime),
}

/// The reply to [`TakeHistory`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Taking {
    /// The request is done. `None` if [`TakeOptions::only_import`] has left nothing to do.
    Done(Option<Taken>),
    /// Another machine has a lease on the head.
    Leased {
        /// A text that changes with each renewal.
        tag: String,
        /// Time after this reply for which the head must stay unchanged.
        left: Duration,
    },
}

/// A segment that writes its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// The segment.
    pub segment: SegmentId,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its newest version, or 0.
    pub head: Version,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The history's newest version, with the segment that has saved it. `None` if there is none, or it is unknown.
    pub stored: Option<(SegmentId, Version)>,
    /// Whether another cluster had the head.
    pub was_foreign: bool,
    /// The version that was downloaded, if any.
    pub imported: Option<Version>,
}

/// Imports one version into a temporary node that only reads global storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadHistory {
    /// The id under which the work is polled.
    pub request: RequestId,
    /// The name.
    pub name: Name,
    /// The version.
    pub which: Which,
    /// Time for which the node retries.
    pub wait: Duration,
}

/// Requests the contacted node's status of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowHistory {
    /// The name.
    pub name: Name,
}

/// The reply to [`ShowHistory`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStatus {
    /// The segment's newest version, or 0.
    pub head: Version,
    /// Whether the segment's last claim has not been released.
    pub is_claimed: bool,
    /// Whether another machine has taken the history.
    pub is_superseded: bool,
    /// Age of the oldest save that the history lacks.
    pub lag: Duration,
    /// The reason why the node cannot write the history.
    pub failure: Option<String>,
    /// The reason why it cannot compact the history, or delete expired objects.
    pub upkeep_failure: Option<String>,
    /// The newest version that the history has, or 0. Since release 0.5.0.
    #[serde(default)]
    pub stored: Version,
    /// The running or interrupted upload. Since release 0.5.0.
    #[serde(default)]
    pub uploading: Option<Uploading>,
}

/// The progress of an upload to a history, in bytes before compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uploading {
    /// The version.
    pub version: Version,
    /// The bytes that the store has.
    pub done: u64,
    /// All bytes of the upload.
    pub total: u64,
    /// Whether the history already has the version, and gets a whole copy in place of its patches.
    pub is_compaction: bool,
}

/// Requests the traits of the contacted node's store. Since release 0.5.0.
///
/// The reply is `None` until the node has checked the store, which it does before it takes a history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStore {
    /// The name in whose directory the node checks the store now, unless it has done so. `None` sends no request to it.
    pub probe: Option<Name>,
    /// Time for which the node retries.
    pub wait: Duration,
}

/// The traits of a usable store that need the user's attention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreTraits {
    /// Whether the store keeps replaced and deleted objects.
    pub is_versioned: bool,
    /// Whether the node writes without conditions, because of `conditional_put=disabled`.
    pub skips_conditions: bool,
}

/// Uploads and confirms the newest version of an embedded node, and then leaves the history to other machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseHistory {
    /// Only upload and confirm, and let the lease on the head expire.
    pub keeps_head: bool,
    /// Leave a long compaction to the next writer. Since release 0.5.0.
    #[serde(default)]
    pub is_urgent: bool,
    /// The id under which the work is polled.
    pub request: RequestId,
    /// The name.
    pub name: Name,
    /// Time for which the node retries.
    pub wait: Duration,
}

/// Registers a name that should be too new to have a history. Unlike a claim, this succeeds while global storage is
/// unreachable. Does nothing if the node keeps no histories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterNew {
    /// The request id.
    pub request: RequestId,
    /// The name, which the caller has made unique.
    pub name: Name,
    /// The kind of its versions.
    pub kind: Kind,
    /// Time for which the node waits. Global storage gets half of it.
    pub wait: Duration,
}

/// Deletes the versions in the history of a removed name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeHistory {
    /// Only check that the history could be deleted after a removal of its name.
    pub dry_run: bool,
    /// The id under which the work is polled.
    pub request: RequestId,
    /// The name.
    pub name: Name,
    /// Time for which the node retries.
    pub wait: Duration,
}

/// Makes `alias` the only name that [resolves](ResolveAlias) to a history. Since release 0.5.0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAlias {
    /// The history, which no other cluster may hold. It need not have a version.
    pub name: Name,
    /// Its alias, which may be its own name.
    pub alias: Name,
    /// The labels that are stored with the alias.
    pub labels: Labels,
}

/// Requests the history that has an alias. Since release 0.5.0.
///
/// The reply is the alias itself if it was never set, and `None` if its history has got another alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolveAlias {
    /// The alias.
    pub alias: Name,
}

/// The history that has an alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    /// Its name.
    pub name: Name,
    /// The labels of the alias.
    pub labels: Labels,
}

/// Requests the alias that a history has got last, which is its own name if it has got none. Since release 0.5.0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowAlias {
    /// The history.
    pub name: Name,
}

/// The alias that a history has got last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastAlias {
    /// The alias.
    pub alias: Name,
    /// Its labels.
    pub labels: Labels,
}

/// Removes a name from the cluster, and leaves its history to be continued. Since release 0.5.0.
///
/// The reply is `false`, and the name stays, if the history lacks its newest version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveIfUploaded {
    /// The request's id.
    pub request: RequestId,
    /// The name.
    pub name: Name,
    /// Longest time to wait for the cluster.
    pub wait: Duration,
}

/// Makes the contacted node upload its pending versions now, in any layout, as it does at its stop. Since release 0.5.0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishUploads {
    /// Longest time to wait for the uploads.
    pub wait: Duration,
}

/// The versions that a node has yet to upload, of the names that lack a save from before the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missing {
    /// Their number.
    pub count: u64,
    /// At most 100 of them.
    pub first: Vec<(Name, Version)>,
}

/// The histories in a store, as `cairnd` lists them for `cairn`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredNames {
    /// The names that have a version.
    pub saved: Vec<Name>,
    /// The names that were removed.
    pub removed: Vec<Name>,
}

/// The end of a history, as `cairnd` describes it for `cairn`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredNewest {
    /// The newest version. `None` if the name has none, or was removed.
    pub version: Option<StoredVersion>,
    /// Whether a writer has taken the history, and has not released it.
    pub is_held: bool,
}

/// A version in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVersion {
    /// Its number.
    pub version: Version,
    /// Whether it is a file or a directory.
    pub kind: Kind,
    /// Its size in bytes.
    pub size: u64,
    /// The time of its commit.
    pub created: WallTime,
}
