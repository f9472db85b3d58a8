//! The request that saves a version, and those for the attributes of a file.

use std::time::Duration;

use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::meta::Source;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::SaveRequest;

/// A save. The client polls it with the same request id until it is done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Save {
    /// The fields of release 0.1.0.
    pub save: SaveRequest,
    /// The node's process for which the file was spooled, from its [`Hello`](super::Hello). Any other one refuses.
    /// `None` lets any process save it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Uuid>,
    /// The fields that were added since.
    #[serde(flatten)]
    pub details: SaveDetails,
}

impl From<SaveRequest> for Save {
    fn from(save: SaveRequest) -> Self {
        Self { save, process: None, details: SaveDetails::default() }
    }
}

/// The parts of a save that release 0.1.0 did not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SaveDetails {
    /// Keep as many versions as before. [`SaveRequest::keep`] then applies only to a name without a version.
    pub keep_as_before: bool,
    /// The attributes of a single file. They are dropped until the cluster's upgrade from 0.1.0 is finished.
    pub attributes: Option<Attributes>,
    /// Pin the version with its commit.
    pub pin: bool,
    /// Whether the file was uploaded. If it is gone, the client can upload it again.
    pub is_uploaded: bool,
}

/// A request for the attributes of a version that was just loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShowAttributes {
    /// The segment's name.
    pub name: Name,
    /// The version.
    pub version: Version,
    /// The version's digest. It rules out a later registration of the name.
    pub digest: Digest,
    /// Use the node's local view, without a quorum.
    pub stale: bool,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}

/// The reply to [`ShowAttributes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Recorded {
    /// The attributes with which the version was saved.
    Attributes(Attributes),
    /// The version was saved without attributes: from a stream, or by release 0.1.0.
    Nothing,
    /// The version has been removed since it was loaded.
    Removed,
}

/// A step of a restore: the attributes of versions that have been restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreAttributes {
    /// The state that is being restored.
    pub source: Source,
    /// A batch of its versions.
    pub versions: Vec<(SegmentId, Version, Attributes)>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}
