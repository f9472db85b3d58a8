//! The *tail* of a stack: the end of its patches, in which a *note* beside each record stands in for the copy's `.toc`.
//!
//! ```text
//! <stack>.patches   … │ pages, record, note │ pages, record, note │
//! <stack>.tail          the page at which the tail starts, and a secret
//! ```
//!
//! Only 0.3.0 writes this format. A power cut may leave a note without its pages, so a note has their checksum. An
//! application chooses the bytes of the pages, so a note is also sealed with the secret.

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::record::{offset_of, pages_in};
use super::{Position, damaged};
use crate::digest::Digest;
use crate::disk::{CopyInfo, ReadAt, is_unreadable};
use crate::id::StackId;
use crate::patch::PAGE_BYTES;
use crate::record;

pub(super) const TAIL_KIND: record::Kind = record::Kind { tag: *b"CTAI", version: 1 };
pub(super) const NOTE_KIND: record::Kind = record::Kind { tag: *b"CNOT", version: 1 };

/// Room for a note in the padding of a short record, in bytes.
const NOTE_BYTES: usize = 512;
/// Offset of that room in the record's page, in bytes.
pub(super) const NOTE_AT: usize = PAGE_BYTES - NOTE_BYTES;
/// Size of a `.tail` file, in bytes. Each half has the same record, because many copies may depend on it.
pub(super) const TAIL_BYTES: usize = 128;

/// The content of a `.tail` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The first page that may have a note.
    pub(super) from: u32,
    pub(super) secret: Uuid,
}

/// The description of a copy, at the end of the page with its record.
#[derive(Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) info: CopyInfo,
    /// The first page of the patch.
    pub(super) first: u32,
    /// The CRC32C of the pages from `first` to the record, with zeros in place of the note.
    pub(super) checksum: u32,
}

impl Tail {
    /// Decodes a `.tail` file. Fails with `InvalidData` if it is damaged.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let intact = bytes.chunks(TAIL_BYTES / 2).find_map(|half| record::decode(TAIL_KIND, half).ok());
        Ok(intact.ok_or_else(|| damaged("it has no intact record"))?.0)
    }

    pub(super) fn seal(&self, note: &Note) -> io::Result<Digest> {
        Ok(Digest::of(&record::encode(NOTE_KIND, &(self.secret, note)).map_err(io::Error::other)?))
    }

    /// Returns the copies whose notes and pages are intact, the oldest first. Some may have been deleted since.
    pub fn copies(&self, stack: StackId, patches: &dyn ReadAt) -> io::Result<Vec<CopyInfo>> {
        let mut copies = Vec::new();
        for record in self.from..pages_in(patches.size())? {
            match self.copy_at(Position { stack, record }, patches) {
                // A bad sector must not keep the node from starting. It reports the copies that it then lacks.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof || is_unreadable(&error) => {}
                found => copies.extend(found?),
            }
        }
        Ok(copies)
    }

    fn copy_at(&self, position: Position, patches: &dyn ReadAt) -> io::Result<Option<CopyInfo>> {
        let mut bytes = [0; NOTE_BYTES];
        patches.read_exact_at(&mut bytes, offset_of(position.record) + NOTE_AT as u64)?;
        let Ok(((note, seal), _)) = record::decode::<(Note, Digest)>(NOTE_KIND, &bytes) else { return Ok(None) };
        if seal != self.seal(&note)? || note.info.position != Some(position) {
            return Ok(None);
        }
        let mut bytes = [0; PAGE_BYTES];
        let mut checksum = 0;
        for page in note.first..=position.record {
            patches.read_exact_at(&mut bytes, offset_of(page))?;
            if page == position.record {
                bytes[NOTE_AT..].fill(0);
            }
            checksum = crc32c::crc32c_append(checksum, &bytes);
        }
        Ok((checksum == note.checksum).then_some(note.info))
    }
}
