//! The requests that save and load a version, and those for the attributes of a file.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64_simd::STANDARD_NO_PAD as BASE64;
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::meta::Source;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{LoadRequest, SaveRequest};

/// A save. The client polls it with the same request id until it is done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Save {
    /// The fields of release 0.1.0.
    pub save: SaveRequest,
    /// The node's process for which the file was spooled, from its [`Hello`](super::Hello). Any other one refuses.
    /// `None` lets any process save it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Uuid>,
    /// The content or the patch, in place of a spool file. Releases 0.1.0 and 0.2.0 do not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inline: Option<Inline>,
    /// The fields that were added since.
    #[serde(flatten)]
    pub details: SaveDetails,
}

impl From<SaveRequest> for Save {
    fn from(save: SaveRequest) -> Self {
        Self { save, process: None, inline: None, details: SaveDetails::default() }
    }
}

/// Maximum size of the content in a request, in bytes. A node accepts requests of 256 KiB.
pub const INLINE_BYTES_MAX: usize = 128 << 10;

/// Content that travels in its request, in base64.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Inline(Arc<[u8]>);

impl Inline {
    /// Returns `None` for more than [`INLINE_BYTES_MAX`].
    pub fn new(bytes: Arc<[u8]>) -> Option<Self> {
        (bytes.len() <= INLINE_BYTES_MAX).then_some(Self(bytes))
    }
}

impl AsRef<[u8]> for Inline {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Inline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inline({} bytes)", self.0.len())
    }
}

impl From<Inline> for String {
    fn from(inline: Inline) -> Self {
        BASE64.encode_to_string(inline)
    }
}

impl TryFrom<String> for Inline {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let mut text = text.into_bytes();
        let bytes: &[u8] = BASE64.decode_inplace(&mut text).map_err(|_| "the content is not in base64")?;
        let too_long = || format!("the content has {} bytes, more than the limit of {INLINE_BYTES_MAX}", bytes.len());
        Self::new(bytes.into()).ok_or_else(too_long)
    }
}

/// The parts of a save that release 0.1.0 did not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SaveDetails {
    /// Keep as many versions as before. [`SaveRequest::keep`] then applies only to a name without a version.
    pub keep_as_before: bool,
    /// The attributes of a single file. They are dropped until the cluster's upgrade from 0.1.0 is finished.
    pub attributes: Option<Attributes>,
    /// Pin the version with its commit.
    pub pin: bool,
    /// Whether the file was uploaded. If it is gone, the client can upload it again.
    pub is_uploaded: bool,
    /// Whether the client made the file for this save alone, so that no application can write to it later.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_private: bool,
    /// Wait for no more replicas than the cluster has other members. Accept one replica if the other targets fail or
    /// stall, or, for a patch, are catching up.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_degrade: bool,
    /// With `may_degrade`, still wait for one replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_replica: bool,
    /// With `may_degrade`, wait for no replica while all nodes that could hold one are down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_single_copy: bool,
    /// Use the space that an embedded node leaves to the program, because that is not running.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_use_reserve: bool,
    /// Whether the content is an empty patch that applies to the newest version, even if that is no longer `parent`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub copies_newest: bool,
    /// The digest of the base or else of the newest version, if the file is a [patch](cairn_store::disk::read_patch_file)
    /// of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Digest>,
    /// The version that the content resembles. `None` stands for the newest version of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<Base>,
}

/// A version that a save resembles, so that only the changes travel. The caller needs the right to load it. A base that
/// does not exist is ignored, and so is any base until the cluster's upgrade to 0.3.0 is finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The segment's name.
    pub name: Name,
    /// The version. `None` stands for the newest.
    pub version: Option<Version>,
}

/// A load. The client polls it with the same request id until it is done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The fields of release 0.1.0.
    pub load: LoadRequest,
    /// The fields that were added since.
    #[serde(flatten)]
    pub details: LoadDetails,
}

impl From<LoadRequest> for Load {
    fn from(load: LoadRequest) -> Self {
        Self { load, details: LoadDetails::default() }
    }
}

/// The work that a client spares the node in a load. Releases 0.1.0 and 0.2.0 spare it none.
///
/// Members forward these fields in bincode, so a field that is added after a release needs a new request between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadDetails {
    /// Whether the client keeps no file of the node's. The node then writes none for a patched copy. For such a copy and
    /// for an image, [`Loaded::path`](super::Loaded::path) is the `.toc`.
    pub is_copied: bool,
    /// Whether the client takes a directory as it is stored. Otherwise it gets an image as a tar stream.
    pub takes_images: bool,
    /// Whether the node may trust the bytes that it has verified earlier. The client verifies those that it reads, and
    /// repeats the load without this flag if they are damaged.
    pub trusts_disk: bool,
}

/// A request for the attributes of a version that was just loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShowAttributes {
    /// The segment's name.
    pub name: Name,
    /// The version.
    pub version: Version,
    /// The version's digest. It rules out a later registration of the name.
    pub digest: Digest,
    /// The epoch of the load. It does the same for a version that has been removed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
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
pub struct RestoreAttributes {
    /// The state that is being restored.
    pub source: Source,
    /// A batch of its versions.
    pub versions: Vec<(SegmentId, Version, Attributes)>,
    /// Longest time to wait for a quorum.
    pub wait: Duration,
}
