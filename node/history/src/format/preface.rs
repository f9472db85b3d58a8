//! The description at the start of a base or a patch. The data of the ranges follows it.

use std::io;

use bytes::{Buf, BufMut};
use cairn_store::archive::manifest::{MANIFEST_BYTES_MAX, Manifest, ManifestError};
use cairn_store::digest::Digest;
use cairn_store::patch::{EDITS_MAX, Edit, Patch};

use super::flaw::Flaw;

const EDIT_BYTES: usize = 16;
/// Size of the two counts that begin a preface, in bytes.
pub(crate) const COUNTS_BYTES: usize = 8;
const INVALID: Flaw = Flaw::Damaged("its description is invalid");

/// A version, and the ranges in which it differs from its parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preface {
    /// The resulting version.
    pub manifest: Manifest,
    /// The parent's digest. The parent of a base has no bytes.
    pub parent: Digest,
    /// The ranges.
    pub patch: Patch,
}

impl Preface {
    /// Encodes the preface.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let manifest = self.manifest.encode().map_err(io::Error::other)?;
        let mut bytes = Vec::new();
        for count in [manifest.len(), self.patch.edits().len()] {
            bytes.put_u32_le(count.try_into().map_err(io::Error::other)?);
        }
        bytes.extend(manifest);
        bytes.extend(self.parent.0);
        let mut end = 0;
        // Gaps and lengths repeat, so they compress better than offsets.
        for edit in self.patch.edits() {
            bytes.put_u64_le(edit.bytes.start - end);
            bytes.put_u64_le(edit.length() << 1 | u64::from(edit.is_hole));
            end = edit.bytes.end;
        }
        Ok(bytes)
    }

    /// Returns the size of the preface that begins with these bytes.
    pub(crate) fn size(mut start: &[u8]) -> Result<usize, Flaw> {
        let (manifest_bytes, edits) = take_counts(&mut start).ok_or(INVALID)?;
        Ok(COUNTS_BYTES + manifest_bytes + size_of::<Digest>() + edits * EDIT_BYTES)
    }

    /// Decodes the preface at the start of `bytes`.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Flaw> {
        let (manifest_bytes, edits) = take_counts(&mut bytes).ok_or(INVALID)?;
        let manifest = match Manifest::decode(bytes.split_off(..manifest_bytes).ok_or(INVALID)?) {
            Err(ManifestError::Newer(format)) => return Err(Flaw::Newer(format)),
            decoded => decoded.map_err(|_| INVALID)?,
        };
        let (parent, rest) = bytes.split_first_chunk().ok_or(INVALID)?;
        let patch = Patch::checked(manifest.size, decode_edits(rest, edits).ok_or(INVALID)?).map_err(|_| INVALID)?;
        Ok(Self { manifest, parent: Digest(*parent), patch })
    }
}

fn take_counts(bytes: &mut &[u8]) -> Option<(usize, usize)> {
    let mut take = |most| Some(bytes.try_get_u32_le().ok()? as usize).filter(|count| *count <= most);
    Some((take(MANIFEST_BYTES_MAX)?, take(EDITS_MAX)?))
}

fn decode_edits(mut bytes: &[u8], count: usize) -> Option<Vec<Edit>> {
    let mut end = 0u64;
    let next = |_| {
        let start = end.checked_add(bytes.try_get_u64_le().ok()?)?;
        let word = bytes.try_get_u64_le().ok()?;
        end = start.checked_add(word >> 1)?;
        Some(Edit { bytes: start..end, is_hole: word & 1 == 1 })
    };
    (0..count).map(next).collect()
}
