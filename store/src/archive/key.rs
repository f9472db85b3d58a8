//! Keys in global storage. Each cluster has its own prefix, and the parser accepts only the spelling that is written.
//!
//! ```text
//! cairn.json                                                   the id of this storage
//! <cluster>/objects/<segment>/<version>-<digest>-<object>      the plain bytes of a version
//! <cluster>/tables/<segment>/<version>-<digest>-<object>       their block table
//! <cluster>/manifests/<segment>/<version>-<digest>-<object>    the description of the committed version
//! <cluster>/backups/<revision>                                 the cluster's metadata at that revision
//! <cluster>/probes/<node>                                      a short-lived test of a node's write access
//! ```
//!
//! Versions and revisions are padded to twenty digits, so that keys sort in numeric order.

use std::fmt;
use std::str::FromStr;

use crate::digest::Digest;
use crate::id::{ClusterId, CopyId, SegmentId};
use crate::segment::Version;

/// Key of the marker that identifies the storage.
pub const MARK: &str = "cairn.json";

/// Maximum length of a key, in bytes. S3 allows 1,024, including any prefix.
pub const KEY_BYTES_MAX: usize = 512;

/// One of the three parts that are stored for a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The version's bytes.
    Bytes,
    /// The block table.
    Table,
    /// The manifest, which describes the version.
    Manifest,
}

impl Part {
    /// All parts, in order of deletion. The manifest comes first, so that it never describes missing bytes.
    pub const ALL: [Self; 3] = [Self::Manifest, Self::Bytes, Self::Table];

    fn folder(self) -> &'static str {
        match self {
            Self::Bytes => "objects",
            Self::Table => "tables",
            Self::Manifest => "manifests",
        }
    }

    fn of(folder: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.folder() == folder)
    }
}

/// The fields that the keys of an object's parts have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stem {
    /// The cluster that uploaded the object.
    pub cluster: ClusterId,
    /// The segment.
    pub segment: SegmentId,
    /// The version.
    pub version: Version,
    /// Digest of the version's bytes.
    pub digest: Digest,
    /// Id of the object, unique to one upload attempt.
    pub object: CopyId,
}

impl Stem {
    /// Returns the key of `part`.
    pub fn key(&self, part: Part) -> Key {
        Key::Object(*self, part)
    }
}

/// A key in global storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The marker, [`MARK`].
    Mark,
    /// One part of a version's object.
    Object(Stem, Part),
    /// A backup of the metadata at a revision.
    Backup(ClusterId, u64),
}

/// Returns the directory that holds this part of all of a cluster's versions.
pub fn folder(cluster: ClusterId, part: Part) -> String {
    format!("{cluster}/{}", part.folder())
}

/// Returns the directory in which a cluster's nodes test their write access.
pub fn probes(cluster: ClusterId) -> String {
    format!("{cluster}/probes")
}

/// Returns the directory that holds a cluster's backups.
pub fn backups(cluster: ClusterId) -> String {
    format!("{cluster}/backups")
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mark => f.write_str(MARK),
            Self::Object(stem, part) => {
                let Stem { cluster, segment, version, digest, object } = stem;
                let folder = part.folder();
                write!(f, "{cluster}/{folder}/{segment}/{:020}-{digest}-{}", version.0, object.0.simple())
            }
            Self::Backup(cluster, revision) => write!(f, "{cluster}/backups/{revision:020}"),
        }
    }
}

/// The text is not a valid [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a Cairn key")]
pub struct KeyError;

impl FromStr for Key {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let key = parse(text).ok_or(KeyError)?;
        // Ids and numbers have several spellings, but a key has only one.
        if text.len() <= KEY_BYTES_MAX && key.to_string() == text { Ok(key) } else { Err(KeyError) }
    }
}

fn parse(text: &str) -> Option<Key> {
    if text == MARK {
        return Some(Key::Mark);
    }
    let (cluster, rest) = text.split_once('/')?;
    let cluster = cluster.parse().ok()?;
    let (folder, rest) = rest.split_once('/')?;
    if folder == "backups" {
        return Some(Key::Backup(cluster, rest.parse().ok()?));
    }
    let part = Part::of(folder)?;
    let (segment, name) = rest.split_once('/')?;
    let mut words = name.split('-');
    let (version, digest, object) = (words.next()?, words.next()?, words.next()?);
    let stem = Stem {
        cluster,
        segment: segment.parse().ok()?,
        version: Version(version.parse().ok()?),
        digest: digest.parse().ok()?,
        object: object.parse().ok()?,
    };
    words.next().is_none().then_some(Key::Object(stem, part))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    fn key() -> impl Strategy<Value = Key> {
        let ids = (any::<u128>(), any::<u128>(), any::<u128>());
        (ids, any::<u64>(), any::<[u8; 32]>(), 0..5usize).prop_map(|((a, b, c), number, digest, kind)| {
            let cluster = ClusterId(Uuid::from_u128(a));
            let (segment, object) = (SegmentId(Uuid::from_u128(b)), CopyId(Uuid::from_u128(c)));
            let stem = Stem { cluster, segment, version: Version(number), digest: Digest(digest), object };
            match Part::ALL.get(kind) {
                Some(part) => stem.key(*part),
                None if kind == 3 => Key::Backup(cluster, number),
                None => Key::Mark,
            }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn keys_round_trip_and_other_spellings_are_rejected(key in key()) {
            let text = key.to_string();
            prop_assert!(text.len() <= KEY_BYTES_MAX);
            prop_assert_eq!(text.parse(), Ok(key));
            prop_assert_eq!(text.to_uppercase().parse::<Key>(), Err(KeyError));
            prop_assert_eq!(format!("{text}x").parse::<Key>(), Err(KeyError));
        }

        #[test]
        fn keys_sort_by_version(stem in key(), a: u64, b: u64) {
            if let Key::Object(stem, part) = stem {
                let of = |version| Stem { version: Version(version), ..stem }.key(part).to_string();
                prop_assert_eq!(of(a).cmp(&of(b)), a.cmp(&b));
            }
        }

        #[test]
        fn random_text_is_rejected(text in "[a-f0-9/-]{0,200}") {
            prop_assert_eq!(text.parse::<Key>(), Err(KeyError));
        }
    }

    #[test]
    fn key_has_the_documented_layout() {
        let uuid = |number| Uuid::from_u128(number);
        let (cluster, segment) = (ClusterId(uuid(1)), SegmentId(uuid(2)));
        let (version, digest, object) = (Version(7), Digest::of(b""), CopyId(uuid(3)));
        let key = Stem { cluster, segment, version, digest, object }.key(Part::Bytes).to_string();
        let expected = "00000000-0000-0000-0000-000000000001/objects/00000000-0000-0000-0000-000000000002/\
            00000000000000000007-af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262-\
            00000000000000000000000000000003";
        assert_eq!(key, expected);
        assert!(key.starts_with(&format!("{}/", folder(cluster, Part::Bytes))));
        assert!(Key::Backup(cluster, 9).to_string().starts_with(&format!("{}/", backups(cluster))));
    }
}
