//! The metadata of segments and their versions.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use cairn_client_protocol::api;

use super::value::{Digest, Epoch, Kind, Version, durable_nodes, node_name, system_time};

/// A segment as [`Client::list`](super::Client::list) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentSummary(pub(super) api::SegmentSummary);

impl SegmentSummary {
    /// Returns the segment's name.
    pub fn name(&self) -> &str {
        self.0.name.as_str()
    }

    /// Returns whether the segment holds a file or a tree.
    pub fn kind(&self) -> Kind {
        Kind::wrap(self.0.kind)
    }

    /// Returns the name of the node that owns the segment, if any does.
    pub fn owner(&self) -> Option<&str> {
        node_name(&self.0.owner)
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.0.epoch)
    }

    /// Returns the newest version. `None` before the first save.
    pub fn head(&self) -> Option<Version> {
        self.0.head.map(Version)
    }

    /// Returns the size of the newest version, in bytes. `None` before the first save.
    pub fn size(&self) -> Option<u64> {
        self.0.size
    }

    /// Returns the time of the last commit or change of owner.
    pub fn modified(&self) -> SystemTime {
        system_time(self.0.modified)
    }

    /// Returns whether the newest version has fewer durable copies on available nodes than its save requested.
    pub fn is_under_replicated(&self) -> bool {
        self.0.under_replicated
    }
}

/// A segment with its versions, as [`Client::show`](super::Client::show) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    summary: SegmentSummary,
    versions: Vec<VersionInfo>,
    labels: BTreeMap<String, String>,
    lease: Option<Duration>,
    revision: u64,
}

impl Segment {
    pub(super) fn wrap(detail: api::SegmentDetail) -> Self {
        Self {
            summary: SegmentSummary(detail.summary),
            versions: detail.versions.into_iter().map(VersionInfo).collect(),
            labels: detail.labels,
            lease: detail.lease,
            revision: detail.revision,
        }
    }

    /// Returns the name, the owner, the epoch and the other values that also appear in a list.
    pub fn summary(&self) -> &SegmentSummary {
        &self.summary
    }

    /// Returns the retained versions, oldest first.
    pub fn versions(&self) -> &[VersionInfo] {
        &self.versions
    }

    /// Returns the labels that saves have set.
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    /// Returns the remaining time of the owner's lease. `None` if there is no lease.
    pub fn lease_remaining(&self) -> Option<Duration> {
        self.lease
    }

    /// Returns the revision of the last change, for [`Client::watch_from`](super::Client::watch_from).
    pub fn revision(&self) -> u64 {
        self.revision
    }
}

/// A retained version of a [`Segment`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionInfo(api::VersionDetail);

impl VersionInfo {
    /// Returns the number of the version.
    pub fn version(&self) -> Version {
        Version(self.0.version)
    }

    /// Returns the size of the content, in bytes.
    pub fn size(&self) -> u64 {
        self.0.size
    }

    /// Returns the digest of the content.
    pub fn digest(&self) -> Digest {
        Digest(self.0.digest)
    }

    /// Returns the time of the commit.
    pub fn created(&self) -> SystemTime {
        system_time(self.0.created)
    }

    /// Returns whether a pin exempts the version from retention.
    pub fn is_pinned(&self) -> bool {
        self.0.pinned
    }

    /// Returns the names of the nodes that hold a durable copy.
    pub fn holders(&self) -> Vec<&str> {
        durable_nodes(&self.0.holders)
    }
}
