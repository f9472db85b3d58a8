//! The objects of the snapshot controller, which not every cluster has.

use serde::Deserialize;

use super::{Metadata, ObjectRef};

/// A VolumeSnapshot: a user's request, in the namespace of its claim.
#[derive(Clone, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) metadata: Metadata,
    #[serde(default)]
    pub(crate) spec: SnapshotSpec,
    #[serde(default)]
    pub(crate) status: SnapshotStatus,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotSpec {
    pub(crate) source: SnapshotSource,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SnapshotSource {
    pub(crate) persistent_volume_claim_name: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SnapshotStatus {
    pub(crate) bound_volume_snapshot_content_name: String,
    pub(crate) ready_to_use: bool,
}

/// A VolumeSnapshotContent, which the snapshot controller creates for the driver.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Content {
    pub(crate) metadata: Metadata,
    pub(crate) spec: ContentSpec,
    pub(crate) status: ContentStatus,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContentSpec {
    pub(crate) driver: String,
    pub(crate) deletion_policy: String,
    pub(crate) source: ContentSource,
    pub(crate) volume_snapshot_ref: ObjectRef,
}

/// Either the volume to copy, or an existing snapshot.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContentSource {
    pub(crate) volume_handle: Option<String>,
    pub(crate) snapshot_handle: Option<String>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContentStatus {
    pub(crate) ready_to_use: bool,
    pub(crate) snapshot_handle: Option<String>,
    /// Smallest claim for a restore, in bytes.
    pub(crate) restore_size: Option<u64>,
    pub(crate) error: ContentError,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ContentError {
    pub(crate) message: String,
}
