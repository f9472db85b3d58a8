//! The `.toc` file of a copy. That of a plain copy has its description and block table. That of a patched copy has its
//! description and the place of its record, from which the table follows.

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};

use super::Position;
use crate::digest::{BlockTable, Digest};
use crate::id::{ClusterId, CopyId, NodeId, SegmentId};
use crate::name::Name;
use crate::record::{self, RecordError};
use crate::segment::{Epoch, Version};
use crate::time::LogTime;

/// The kind of the record in the `.toc` of a plain copy, which is a [`Toc`].
pub const TOC_KIND: record::Kind = record::Kind { tag: *b"CTOC", version: 1 };
/// The kind of the record in the `.toc` of a patched copy, which is a [`CopyInfo`].
pub const PATCHED_TOC_KIND: record::Kind = record::Kind { version: 2, ..TOC_KIND };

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

/// The description of a copy. The fields that it shares with [`Toc`] are explained there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs)]
pub struct CopyInfo {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub copy: CopyId,
    pub segment: SegmentId,
    pub name: Name,
    pub version: Version,
    pub epoch: Epoch,
    pub digest: Digest,
    /// The size, in bytes.
    pub size: u64,
    pub until: LogTime,
    /// The copy's place in a stack. `None` for a plain copy.
    pub position: Option<Position>,
}

impl Toc {
    /// Returns the description of a plain copy.
    pub fn info(&self) -> CopyInfo {
        let Self { cluster, node, copy, segment, version, epoch, digest, until, .. } = *self;
        let (name, size) = (self.name.clone(), self.table.size());
        CopyInfo { cluster, node, copy, segment, name, version, epoch, digest, size, until, position: None }
    }

    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        record::encode(TOC_KIND, self).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
    }
}

impl CopyInfo {
    /// Decodes the `.toc` of `copy`, and returns the block table too if the copy is plain. Fails with `InvalidData` if
    /// it is damaged, and with `Unsupported` if it is intact but has an unknown format version.
    pub fn decode(bytes: &[u8], copy: CopyId) -> io::Result<(Self, Option<BlockTable>)> {
        let damaged = |text: &str| io::Error::new(ErrorKind::InvalidData, text);
        let decoded = match record::decode::<Toc>(TOC_KIND, bytes) {
            Err(RecordError::Version { found, .. }) if found > TOC_KIND.version => {
                record::decode::<Self>(PATCHED_TOC_KIND, bytes).map(|(info, rest)| (info, None, rest))
            }
            plain => plain.map(|(toc, rest)| (toc.info(), Some(toc.table), rest)),
        };
        let (info, table, rest) = decoded.map_err(|error| {
            let kind = if is_whole(&error, bytes) { ErrorKind::Unsupported } else { ErrorKind::InvalidData };
            io::Error::new(kind, error)
        })?;
        if !rest.is_empty() {
            return Err(damaged("bytes follow the record"));
        }
        if info.copy != copy {
            return Err(damaged("it describes another copy"));
        }
        match &table {
            // Deserialising accepts any table, so verify it against the digest before it is used.
            Some(table) => BlockTable::checked(info.size, table.as_bytes(), info.digest)
                .map(drop)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?,
            None if info.position.is_none() => return Err(damaged("it names no stack")),
            None => {}
        }
        Ok((info, table))
    }

    /// Adds the block table.
    pub fn with_table(self, table: BlockTable) -> Toc {
        let Self { cluster, node, copy, segment, name, version, epoch, digest, until, .. } = self;
        Toc { cluster, node, copy, segment, name, version, epoch, digest, table, until }
    }

    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        record::encode(PATCHED_TOC_KIND, self).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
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
