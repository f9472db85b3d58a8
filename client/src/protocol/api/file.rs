//! Requests of the [JSON service](super::json) that save a version with more than [`SaveRequest`] can say, and return
//! the attributes of a file.

use std::time::Duration;

use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::meta::Source;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::json::Call;
use super::{Progress, SaveRequest, Saved};

/// A save, which is polled like [`Cairn::save`](super::Cairn::save).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Save {
    /// The fields of release 0.1.0.
    pub save: SaveRequest,
    /// The node's process for which the file was spooled, from its [`Hello`](super::Hello). Any other one refuses.
    pub process: Uuid,
    /// The fields that were added since.
    #[serde(flatten)]
    pub details: SaveDetails,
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

impl Call for Save {
    const NAME: &'static str = "save";
    type Reply = Progress<Saved>;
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

impl Call for ShowAttributes {
    const NAME: &'static str = "show_attributes";
    type Reply = Recorded;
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

impl Call for RestoreAttributes {
    const NAME: &'static str = "restore_attributes";
    type Reply = ();
}
