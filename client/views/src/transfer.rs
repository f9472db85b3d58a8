//! Output of `cairn save` and `cairn load`.

use std::path::Path;
use std::time::Duration;

use cairn_client_protocol::api;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Ack, Epoch, Kind, Version};
use serde::Serialize;

use super::text::{View, facts};
use super::{Replica, bytes, millis, or_dash, replicas, replicas_text, yes_or};

#[derive(Debug, Serialize)]
pub struct Saved<'a> {
    name: &'a Name,
    segment: SegmentId,
    kind: Kind,
    version: Version,
    epoch: Epoch,
    size: u64,
    digest: String,
    owner: Option<&'a NodeName>,
    replicas: Vec<Replica<'a>>,
    ack: Ack,
    bytes_sent: u64,
    archived: bool,
    under_replicated: bool,
    elapsed_ms: u64,
}

impl<'a> Saved<'a> {
    /// Creates the view. `under_replicated` means that the version has fewer copies than requested, because a node is
    /// down.
    pub fn new(saved: &'a api::Saved, under_replicated: bool, elapsed: Duration) -> Self {
        Self {
            name: &saved.name,
            segment: saved.segment,
            kind: saved.kind,
            version: saved.version,
            epoch: saved.epoch,
            size: saved.size,
            digest: saved.digest.to_string(),
            owner: saved.owner.as_ref(),
            replicas: replicas(&saved.replicas),
            ack: saved.ack,
            bytes_sent: saved.bytes_sent,
            archived: saved.archived,
            under_replicated,
            elapsed_ms: millis(elapsed),
        }
    }
}

/// The rows that describe a cluster. With a bucket alone, they describe the embedded node.
const CLUSTER_ROWS: [&str; 6] = ["epoch", "owner", "replicas", "global", "sent", "sources"];

fn standalone_facts(rows: Vec<(&'static str, String)>) -> String {
    facts(rows.into_iter().filter(|(key, _)| !CLUSTER_ROWS.contains(key)))
}

impl View for Saved<'_> {
    fn table(&self) -> String {
        facts(self.rows())
    }

    fn standalone_table(&self) -> String {
        standalone_facts(self.rows())
    }
}

impl Saved<'_> {
    fn rows(&self) -> Vec<(&'static str, String)> {
        vec![
            ("name", self.name.to_string()),
            ("version", self.version.to_string()),
            ("epoch", self.epoch.to_string()),
            ("size", bytes(self.size)),
            ("digest", self.digest.clone()),
            ("owner", or_dash(self.owner)),
            ("replicas", replicas_text(&self.replicas)),
            ("global", yes_or(self.archived)),
            ("sent", bytes(self.bytes_sent)),
            ("took", format!("{} ms", self.elapsed_ms)),
        ]
    }
}

fn source(source: &api::Source) -> Source<'_> {
    Source { node: source.node.as_ref().map_or(GLOBAL, NodeName::as_str), bytes: source.bytes }
}

/// Source name of global storage. No node can have this name.
const GLOBAL: &str = "global";

#[derive(Debug, Serialize)]
struct Source<'a> {
    /// A node name, or `global` for global storage.
    node: &'a str,
    bytes: u64,
}

#[derive(Debug, Serialize)]
pub struct Loaded<'a> {
    name: &'a Name,
    kind: Kind,
    version: Version,
    epoch: Epoch,
    size: u64,
    digest: String,
    version_size: Option<u64>,
    version_digest: Option<String>,
    owner: Option<&'a NodeName>,
    claimed: bool,
    stale: bool,
    sources: Vec<Source<'a>>,
    path: Option<String>,
    out: Option<String>,
    elapsed_ms: u64,
}

impl<'a> Loaded<'a> {
    /// Creates the view. `path` is the location of the loaded data, or `None` if it was not kept. `out` is
    /// the destination given with `--out`. `stored` has the version's size and digest, if they are known.
    pub fn new(
        loaded: &'a api::Loaded,
        stored: Option<(u64, Digest)>,
        path: Option<&Path>,
        out: Option<&Path>,
        elapsed: Duration,
    ) -> Self {
        Self {
            name: &loaded.name,
            kind: loaded.kind,
            version: loaded.version,
            epoch: loaded.epoch,
            size: loaded.size,
            digest: loaded.digest.to_string(),
            version_size: stored.map(|(size, _)| size),
            version_digest: stored.map(|(_, digest)| digest.to_string()),
            owner: loaded.owner.as_ref(),
            claimed: loaded.claimed,
            stale: loaded.stale,
            sources: loaded.sources.iter().map(|s| source(s)).collect(),
            path: path.map(|path| path.to_string_lossy().into_owned()),
            out: out.map(|out| out.to_string_lossy().into_owned()),
            elapsed_ms: millis(elapsed),
        }
    }
}

impl View for Loaded<'_> {
    fn table(&self) -> String {
        facts(self.rows())
    }

    fn standalone_table(&self) -> String {
        standalone_facts(self.rows())
    }
}

impl Loaded<'_> {
    fn rows(&self) -> Vec<(&'static str, String)> {
        let sources: Vec<String> = self.sources.iter().map(|s| format!("{} ({})", s.node, bytes(s.bytes))).collect();
        let mut rows = vec![
            ("name", self.name.to_string()),
            ("version", self.version.to_string()),
            ("epoch", self.epoch.to_string()),
            ("size", bytes(self.size)),
            ("digest", self.digest.clone()),
            ("owner", or_dash(self.owner)),
            ("sources", if sources.is_empty() { "already here".into() } else { sources.join(", ") }),
            match self.out.as_deref() {
                Some("-") => ("out", "standard output".into()),
                Some(out) => ("out", out.into()),
                None => ("path", or_dash(self.path.as_ref())),
            },
            ("took", format!("{} ms", self.elapsed_ms)),
        ];
        if let Some(digest) = self.version_digest.as_ref().filter(|digest| **digest != self.digest) {
            rows.push(("stored", format!("as an image, with the digest {digest}")));
        }
        if self.claimed {
            rows.push(("claimed", "yes".into()));
        }
        if self.stale {
            rows.push(("stale", "yes: loaded without a quorum, may be out of date".into()));
        }
        rows
    }
}
