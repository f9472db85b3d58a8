//! Metadata of global storage: which versions are archived, and which objects exist.
//!
//! - [`history`]: the layout that stores patches instead of whole objects;
//! - [`key`]: the layout of keys in global storage;
//! - [`manifest`]: the description of a version that is stored beside its object.
//!
//! An object, the bytes of a version in global storage, is treated like any other copy: it has a [`CopyId`] that is
//! new for each attempt, and a receipt that expires. Orphaned objects are therefore deleted by the same rule (R1).

pub mod history;
pub mod key;
pub mod manifest;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::archive::key::Stem;
use crate::digest::Digest;
use crate::id::{ClusterId, CopyId, NodeId, SegmentId, TierId};
use crate::segment::{CopyState, Version};
use crate::time::LogTime;

/// The largest K of `every:K`.
pub const EVERY_MAX: u32 = 1_000_000;

/// Selects the versions of a segment that are uploaded to global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Policy {
    /// No version, unless its save waits for global storage.
    Never,
    /// The newest version. A version that is superseded before its upload starts is skipped.
    Background,
    /// Every version that is retained long enough to be uploaded.
    Always,
    /// Every version whose number is a multiple of K.
    Every(u32),
}

impl Policy {
    /// Returns whether the policy selects `version` for upload, given the segment's newest version `head`.
    pub fn wants(self, version: Version, head: Version) -> bool {
        match self {
            Self::Never => false,
            Self::Background => version == head,
            Self::Always => true,
            Self::Every(nth) => nth != 0 && version.0.is_multiple_of(nth.into()),
        }
    }

    /// Returns whether the policy is valid: K of `every:K` must be from 1 to [`EVERY_MAX`].
    pub fn is_sound(self) -> bool {
        !matches!(self, Self::Every(nth) if !(1..=EVERY_MAX).contains(&nth))
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => f.write_str("never"),
            Self::Background => f.write_str("background"),
            Self::Always => f.write_str("always"),
            Self::Every(nth) => write!(f, "every:{nth}"),
        }
    }
}

/// The text is not a valid [`Policy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected always, background, never, or every:K with K from 1 to {EVERY_MAX}")]
pub struct PolicyError;

impl FromStr for Policy {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        match text {
            "never" => Ok(Self::Never),
            "background" => Ok(Self::Background),
            "always" => Ok(Self::Always),
            _ => {
                let nth = text.strip_prefix("every:").and_then(|nth| nth.parse().ok()).ok_or(PolicyError)?;
                Some(Self::Every(nth)).filter(|policy| policy.is_sound()).ok_or(PolicyError)
            }
        }
    }
}

/// A member's report on its access to global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// The member can read and write this storage.
    Up(TierId),
    /// The storage is unreachable. Holds the storage that the member last reached, if any.
    Down(Option<TierId>),
    /// The member can read this storage, but currently cannot write to it.
    Readable(TierId),
}

impl Reach {
    /// Returns the storage if it is writable.
    pub fn tier(self) -> Option<TierId> {
        match self {
            Self::Up(tier) => Some(tier),
            Self::Down(_) | Self::Readable(_) => None,
        }
    }

    /// Returns the storage if it is readable.
    pub fn readable(self) -> Option<TierId> {
        match self {
            Self::Up(tier) | Self::Readable(tier) => Some(tier),
            Self::Down(_) => None,
        }
    }

    /// Returns the storage that the member reaches or last reached.
    pub fn known(self) -> Option<TierId> {
        match self {
            Self::Up(tier) | Self::Readable(tier) => Some(tier),
            Self::Down(tier) => tier,
        }
    }
}

/// The bytes of a version in global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// Unique id, as for any copy. Part of the key.
    pub id: CopyId,
    /// The storage that holds the object.
    pub tier: TierId,
    /// The cluster that uploaded the object. Part of the key.
    pub cluster: ClusterId,
    /// Whether the version's manifest has been written too.
    pub published: bool,
    /// The recorded state of the object.
    pub state: CopyState,
}

impl Object {
    /// Returns whether the object is durable and its manifest is published.
    pub fn is_whole(&self) -> bool {
        self.published && self.state == CopyState::Durable
    }

    /// Returns the stem of the object's keys, given the version that it belongs to.
    pub fn stem(&self, segment: SegmentId, version: Version, digest: Digest) -> Stem {
        Stem { cluster: self.cluster, segment, version, digest, object: self.id }
    }
}

/// A node's statement that global storage holds a version's bytes. The object can become referenced until `until`,
/// and never later (R1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReceipt {
    /// The object.
    pub object: CopyId,
    /// The storage that holds the object.
    pub tier: TierId,
    /// Log time at which the receipt expires, counted from the start of the upload.
    pub until: LogTime,
}

/// A segment's archive policy and its objects in global storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// The versions to upload. `None` means the default from the nodes' configuration.
    pub policy: Option<Policy>,
    /// The referenced objects.
    pub objects: BTreeMap<Version, Object>,
    /// Objects of retained versions whose reference has ended. They are never referenced again.
    pub ended: BTreeMap<Version, Vec<CopyId>>,
}

impl Archive {
    /// Returns whether the reference to this object has ended.
    pub fn has_ended(&self, version: Version, object: CopyId) -> bool {
        self.ended.get(&version).is_some_and(|ended| ended.contains(&object))
    }

    /// Drops the entries of all versions for which `is_kept` returns `false`.
    pub fn retain(&mut self, is_kept: impl Fn(&Version) -> bool) {
        self.objects.retain(|version, _| is_kept(version));
        self.ended.retain(|version, _| is_kept(version));
    }

    /// Returns the archive without its ended references, as another cluster restores it.
    pub fn without_ended(&self) -> Self {
        Self { ended: BTreeMap::new(), ..self.clone() }
    }
}

/// Time for which a recorded upload lasts unless it is renewed, in log time.
pub const UPLOAD_TTL: Duration = Duration::from_secs(300);
/// Time for which a member leaves a segment to others after repeated failures. Its record expires meanwhile.
pub const UPLOAD_PAUSE: Duration = UPLOAD_TTL.saturating_mul(2);

/// The state of a segment's background uploads, if they are long enough to be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upload {
    /// A member is uploading a version.
    Running {
        /// The version.
        version: Version,
        /// The member.
        node: NodeId,
        /// Log time at which the upload began.
        since: LogTime,
        /// Log time at which this record expires.
        until: LogTime,
    },
    /// An upload has ended. Under [`Policy::Background`], the next one has to wait.
    Resting {
        /// Log time at which the next upload may begin.
        until: LogTime,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_parses_and_selects_versions() {
        let wants = |policy: &str| {
            let policy: Policy = policy.parse().unwrap();
            assert_eq!(policy.to_string().parse(), Ok(policy));
            (1..=6).map(Version).filter(|version| policy.wants(*version, Version(6))).map(|v| v.0).collect::<Vec<_>>()
        };
        assert_eq!(wants("never"), Vec::<u64>::new());
        assert_eq!(wants("background"), [6]);
        assert_eq!(wants("always"), [1, 2, 3, 4, 5, 6]);
        assert_eq!(wants("every:1"), [1, 2, 3, 4, 5, 6]);
        assert_eq!(wants("every:3"), [3, 6]);
        for wrong in ["", "Always", "every", "every:", "every:0", "every:-1", "every:1000001", "every:3x"] {
            assert_eq!(wrong.parse::<Policy>(), Err(PolicyError), "{wrong}");
        }
        assert!(!Policy::Every(0).is_sound() && !Policy::Every(0).wants(Version(0), Version(0)));
    }
}
