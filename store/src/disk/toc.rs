//! The `.toc` file of a copy: its description and block table.

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};

use crate::digest::{BlockTable, Digest};
use crate::id::{ClusterId, CopyId, NodeId, SegmentId};
use crate::name::Name;
use crate::record::{self, RecordError};
use crate::segment::{Epoch, Version};
use crate::time::LogTime;

/// The kind of the record in a `.toc` file.
pub const TOC_KIND: record::Kind = record::Kind { tag: *b"CTOC", version: 1 };

/// The description and block table of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Toc {
    /// The cluster that the copy belongs to. A copy of another cluster is never collected.
    pub cluster: ClusterId,
    /// The node that wrote the copy.
    pub node: NodeId,
    /// The copy's id.
    pub copy: CopyId,
    /// The segment.
    pub segment: SegmentId,
    /// The segment's name, so that a copy can be identified from its files alone.
    pub name: Name,
    /// The version that the bytes were saved for. It may never have been committed.
    pub version: Version,
    /// The epoch in which the bytes were saved.
    pub epoch: Epoch,
    /// The digest of the bytes.
    pub digest: Digest,
    /// The checksum of each block, and the size.
    pub table: BlockTable,
    /// Log time until which an unreferenced copy can still become referenced.
    pub until: LogTime,
}

impl Toc {
    /// Decodes the `.toc` of `copy`. Fails with `InvalidData` if it is damaged, and with `Unsupported` if it is
    /// intact but has another format version.
    pub fn decode(bytes: &[u8], copy: CopyId) -> io::Result<Self> {
        let damaged = |text: &str| io::Error::new(ErrorKind::InvalidData, text);
        let (toc, rest) = record::decode::<Self>(TOC_KIND, bytes).map_err(|error| {
            let kind = if is_whole(&error, bytes) { ErrorKind::Unsupported } else { ErrorKind::InvalidData };
            io::Error::new(kind, error)
        })?;
        if !rest.is_empty() {
            return Err(damaged("bytes follow the record"));
        }
        if toc.copy != copy {
            return Err(damaged("it describes another copy"));
        }
        // Deserialising accepts any table, so verify it against the digest before it is used.
        BlockTable::checked(toc.table.size(), toc.table.as_bytes(), toc.digest)
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        Ok(toc)
    }
}

/// Returns whether a record that failed to decode is nevertheless intact.
///
/// A flipped bit in the version must not be mistaken for a newer format, so the checksum decides: all versions
/// compute it in the same way. Decoding the body as `()` returns `RecordError::Body` only if the checksum matched.
fn is_whole(error: &RecordError, bytes: &[u8]) -> bool {
    match error {
        RecordError::Body(_) => true,
        RecordError::Version { found, .. } => {
            let kind = record::Kind { version: *found, ..TOC_KIND };
            matches!(record::decode::<()>(kind, bytes), Ok(_) | Err(RecordError::Body(_)))
        }
        _ => false,
    }
}
