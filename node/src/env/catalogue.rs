//! Index of the copies on this node: a cache of the `.toc` files, kept in sled.
//!
//! Every start fills the catalogue from the `.toc` files ([`Catalogue::replace`]). Only the replicated state decides
//! whether a copy exists for the cluster.

mod sled_catalogue;

use std::io;

use cairn_store::digest::Digest;
use cairn_store::disk::{CopyInfo, Toc};
use cairn_store::id::{CopyId, SegmentId};
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::LogTime;
use serde::{Deserialize, Serialize};

pub use sled_catalogue::SledCatalogue;

/// One copy on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Id of the copy.
    pub copy: CopyId,
    /// Segment that the copy belongs to.
    pub segment: SegmentId,
    /// Version that the copy holds, or would have held if its save had committed.
    pub version: Version,
    /// Epoch in which the copy was saved.
    pub epoch: Epoch,
    /// Size in bytes.
    pub size: u64,
    /// Digest of the contents.
    pub digest: Digest,
    /// Log time until which the copy may become referenced.
    pub until: LogTime,
}

impl Held {
    /// Returns the key by which the catalogue is sorted.
    pub fn key(&self) -> (SegmentId, Version, CopyId) {
        (self.segment, self.version, self.copy)
    }
}

impl From<&CopyInfo> for Held {
    fn from(&CopyInfo { copy, segment, version, epoch, size, digest, until, .. }: &CopyInfo) -> Self {
        Self { copy, segment, version, epoch, size, digest, until }
    }
}

impl From<&Toc> for Held {
    fn from(toc: &Toc) -> Self {
        Self::from(&toc.info())
    }
}

/// The copies on this node, sorted by segment, version and copy id. Every method may block.
pub trait Catalogue: Send + Sync {
    /// Adds or replaces an entry.
    fn insert(&self, held: Held) -> io::Result<()>;
    /// Removes an entry.
    fn remove(&self, held: &Held) -> io::Result<()>;
    /// Returns the copies of one version.
    fn find(&self, segment: SegmentId, version: Version) -> io::Result<Vec<Held>>;
    /// Returns a copy of the newest version of a segment that is not newer than `version`.
    fn newest(&self, segment: SegmentId, version: Version) -> io::Result<Option<Held>>;
    /// Returns at most `limit` copies that sort after `after`.
    fn page(&self, after: Option<&Held>, limit: usize) -> io::Result<Vec<Held>>;
    /// Returns the last copy that was scrubbed in this round, or `None` at the start of a round.
    fn scrubbed(&self) -> io::Result<Option<Held>>;
    /// Records the progress of the scrub round.
    fn set_scrubbed(&self, last: Option<&Held>) -> io::Result<()>;
    /// Replaces all entries with `all`.
    fn replace(&self, all: &[Held]) -> io::Result<()>;
    /// Makes the scrub position durable. The entries never are.
    fn flush(&self) -> io::Result<()>;
}
