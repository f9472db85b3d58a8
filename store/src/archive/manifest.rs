//! The manifest of a version in global storage. It holds enough to restore the version after all nodes are lost.
//!
//! A manifest is two lines of JSON: the description, and the BLAKE3 hash of that line. It is written once and never
//! changed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Policy;
use super::key::Stem;
use crate::attributes::Attributes;
use crate::digest::Digest;
use crate::id::{ClusterId, CopyId, NodeId, RequestId, SegmentId};
use crate::name::Name;
use crate::segment::{Epoch, Kind, Segment, Version, VersionRecord};
use crate::time::WallTime;

/// Maximum size of a manifest, in bytes. Only labels full of control characters can exceed it.
pub const MANIFEST_BYTES_MAX: usize = 64 << 10;

/// The newest format that this build reads. It adds `attributes`, and is written only for a version that has them.
pub const FORMAT: u16 = 2;
/// The format that every release reads.
const FIRST_FORMAT: u16 = 1;

/// A version as it was committed, without anything that can change later (pins, holders, the current owner).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The cluster that uploaded the version.
    pub cluster: ClusterId,
    /// The segment.
    pub segment: SegmentId,
    /// The segment's name.
    pub name: Name,
    /// Whether the bytes are a file or a directory tree.
    pub kind: Kind,
    /// The version.
    pub version: Version,
    /// The epoch in which the version was committed.
    pub epoch: Epoch,
    /// The segment's epoch when the manifest was written. A restored cluster starts above it, in the next generation
    /// (R12).
    pub segment_epoch: Epoch,
    /// The node of that cluster that committed the version.
    pub owner: NodeId,
    /// The request that committed the version.
    pub request: RequestId,
    /// Time of the commit, in milliseconds since 1970.
    pub created_ms: u64,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 of the bytes.
    #[serde(with = "hex")]
    pub digest: Digest,
    /// The object that holds the bytes.
    pub object: CopyId,
    /// Requested number of copies on other nodes.
    pub replicas: u8,
    /// Number of versions that the segment keeps.
    pub keep: u32,
    /// The segment's archive policy. `None` means the default from the nodes' configuration.
    pub archive: Option<Policy>,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// The attributes of the file from which the version was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<Attributes>,
}

/// Reason why a manifest cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The manifest is truncated, too long or malformed, or does not match its checksum.
    #[error("the manifest is damaged: {0}")]
    Damaged(String),
    /// A newer release wrote the manifest.
    #[error("the manifest has format {0}, but this build reads up to {FORMAT}: a newer release wrote it")]
    Newer(u16),
}

#[derive(Serialize)]
struct Said<'a> {
    format: u16,
    #[serde(flatten)]
    manifest: &'a Manifest,
}

#[derive(Deserialize)]
struct Format {
    format: u16,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Check {
    #[serde(with = "hex")]
    blake3: Digest,
}

impl Manifest {
    /// Builds the manifest of a version whose bytes are stored under `stem`, without attributes.
    pub fn of(
        segment: &Segment,
        version: Version,
        record: &VersionRecord,
        stem: &Stem,
        archive: Option<Policy>,
    ) -> Self {
        Self {
            cluster: stem.cluster,
            segment: segment.id,
            name: segment.name.clone(),
            kind: segment.kind,
            version,
            epoch: record.epoch,
            segment_epoch: segment.epoch,
            owner: record.owner,
            request: record.request,
            created_ms: record.created.0,
            size: record.size,
            digest: record.digest,
            object: stem.object,
            replicas: record.wanted,
            keep: segment.keep,
            archive,
            labels: segment.labels.clone(),
            attributes: None,
        }
    }

    /// Returns the stem of the object's keys.
    pub fn stem(&self) -> Stem {
        let Self { cluster, segment, version, digest, object, .. } = *self;
        Stem { cluster, segment, version, digest, object }
    }

    /// Returns the version's record, without copies.
    pub fn record(&self) -> VersionRecord {
        VersionRecord {
            size: self.size,
            digest: self.digest,
            created: WallTime(self.created_ms),
            epoch: self.epoch,
            owner: self.owner,
            request: self.request,
            wanted: self.replicas,
            copies: Vec::new(),
            ended: Vec::new(),
            pinned: false,
        }
    }

    /// Drops labels, the last first, until the manifest can be encoded. Returns their keys.
    pub fn drop_excess_labels(&mut self) -> Vec<String> {
        let mut dropped = Vec::new();
        while self.encode().is_err()
            && let Some((key, _)) = self.labels.pop_last()
        {
            dropped.push(key);
        }
        dropped
    }

    /// Encodes the manifest.
    ///
    /// # Errors
    /// The result would exceed [`MANIFEST_BYTES_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, ManifestError> {
        let format = if self.attributes.is_some() { FORMAT } else { FIRST_FORMAT };
        let body = serde_json::to_string(&Said { format, manifest: self }).map_err(damaged)?;
        let check = serde_json::to_string(&Check { blake3: Digest::of(body.as_bytes()) }).map_err(damaged)?;
        let text = format!("{body}\n{check}\n");
        if text.len() > MANIFEST_BYTES_MAX { Err(damaged("it is too long")) } else { Ok(text.into_bytes()) }
    }

    /// Decodes a manifest and verifies its checksum.
    ///
    /// # Errors
    /// See [`ManifestError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(damaged("it is too long"));
        }
        let text = std::str::from_utf8(bytes).map_err(damaged)?;
        let (body, check) = text.split_once('\n').ok_or_else(|| damaged("it has no second line"))?;
        let check = check.strip_suffix('\n').ok_or_else(|| damaged("it is truncated"))?;
        let Check { blake3 } = serde_json::from_str(check).map_err(damaged)?;
        if blake3 != Digest::of(body.as_bytes()) {
            return Err(damaged("its checksum does not match"));
        }
        let mut body: serde_json::Value = serde_json::from_str(body).map_err(damaged)?;
        let Format { format } = Format::deserialize(&body).map_err(damaged)?;
        if format > FORMAT {
            return Err(ManifestError::Newer(format));
        }
        if let Some(fields) = body.as_object_mut() {
            fields.remove("format");
        }
        serde_json::from_value(body).map_err(damaged)
    }
}

fn damaged(why: impl ToString) -> ManifestError {
    ManifestError::Damaged(why.to_string())
}

/// Serialises digests as hex strings.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::digest::Digest;

    pub(super) fn serialize<S: Serializer>(digest: &Digest, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(digest)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Digest, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::PathBuf;

    use uuid::Uuid;

    use super::*;

    fn manifest() -> Manifest {
        let uuid = Uuid::from_u128;
        Manifest {
            cluster: ClusterId(uuid(1)),
            segment: SegmentId(uuid(2)),
            name: "db/main".parse().unwrap(),
            kind: Kind::Tree,
            version: Version(7),
            epoch: Epoch(3),
            segment_epoch: Epoch(9),
            owner: NodeId(4),
            request: RequestId(uuid(5)),
            created_ms: 1_700_000_000_000,
            size: 70_000,
            digest: Digest::of(b"bytes"),
            object: CopyId(uuid(6)),
            replicas: 2,
            keep: 300,
            archive: Some(Policy::Every(5)),
            labels: [("app".to_owned(), "postgres".to_owned())].into(),
            attributes: None,
        }
    }

    /// `UPDATE_FIXTURE=1` rewrites the fixture. Use it only for a format that has not been released.
    #[test]
    fn format_1_matches_its_fixture() {
        let written = manifest().encode().unwrap();
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/manifest-v1.json");
        if std::env::var_os("UPDATE_FIXTURE").is_some() {
            std::fs::write(&path, &written).unwrap();
        }
        let kept = std::fs::read(&path).unwrap();
        assert_eq!(Manifest::decode(&kept).unwrap(), manifest());
        assert!(kept == written, "the encoding of the manifest has changed");
    }

    #[test]
    fn manifest_with_attributes_has_format_2() {
        let manifest = Manifest { attributes: "mode".to_owned().try_into().ok(), ..manifest() };
        let text = String::from_utf8(manifest.encode().unwrap()).unwrap();
        assert!(text.starts_with(r#"{"format":2,"#) && text.contains(r#","attributes":"mode"}"#), "{text}");
        assert_eq!(Manifest::decode(text.as_bytes()).unwrap(), manifest);
    }

    #[test]
    fn damaged_or_newer_manifest_is_rejected() {
        let good = manifest().encode().unwrap();
        for place in 0..good.len() {
            assert!(Manifest::decode(&good[..place]).is_err(), "cut at {place}");
            let mut flipped = good.clone();
            flipped[place] ^= 1;
            assert!(Manifest::decode(&flipped).is_err(), "byte {place}");
        }
        assert!(Manifest::decode(&[&good[..], b" "].concat()).is_err());
        assert!(Manifest::decode(&vec![b'{'; MANIFEST_BYTES_MAX + 1]).is_err());
        let body = r#"{"format":3,"what":"ever"}"#;
        let newer = format!("{body}\n{{\"blake3\":\"{}\"}}\n", Digest::of(body.as_bytes()));
        assert_matches!(Manifest::decode(newer.as_bytes()), Err(ManifestError::Newer(3)));
    }

    #[test]
    fn only_labels_that_do_not_fit_are_dropped() {
        assert!(manifest().drop_excess_labels().is_empty());
        let escaped = |nth: usize| format!("{nth:02}{}", "\u{1}".repeat(253));
        let labels = (0..crate::segment::LABELS_MAX).map(|nth| (escaped(nth), escaped(nth))).collect();
        let mut manifest = Manifest { labels, ..manifest() };
        let last = manifest.drop_excess_labels().pop().unwrap();
        assert_eq!(Manifest::decode(&manifest.encode().unwrap()).unwrap(), manifest);
        manifest.labels.insert(last.clone(), last);
        assert!(manifest.encode().is_err());
    }

    #[test]
    fn the_largest_manifest_fits() {
        let long = |nth: usize| format!("{nth:0255}");
        let labels = (0..crate::segment::LABELS_MAX).map(|nth| (long(nth), "\"".repeat(255))).collect();
        let name = "a".repeat(Name::MAX_BYTES).parse().unwrap();
        let attributes = "\"".repeat(crate::attributes::ATTRIBUTES_BYTES_MAX).try_into().ok();
        let manifest = Manifest { labels, name, attributes, size: u64::MAX, ..manifest() };
        assert_eq!(Manifest::decode(&manifest.encode().unwrap()).unwrap(), manifest);
    }
}
