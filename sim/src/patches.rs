//! Small random changes of a state, and the files in which a client hands them over.

use std::io;

use cairn_store::disk::patch_file_header;
use cairn_store::patch::{Edit, PAGE_BYTES, Patch, PatchBuilder};

use crate::rng::SplitMix;

/// Length of the random bytes that make each version unique.
const UNIQUE_BYTES: usize = 16;

/// Changes `bytes`, and returns the change. It has new bytes, and sometimes a hole or another size.
pub fn random_patch(rng: &SplitMix, bytes: &mut Vec<u8>) -> Patch {
    if rng.below(4) == 0 {
        let size = (bytes.len() + rng.index(4 * PAGE_BYTES)).saturating_sub(2 * PAGE_BYTES);
        bytes.resize(size.max(UNIQUE_BYTES), 0);
    }
    let mut patch = PatchBuilder::new(bytes.len() as u64, 2);
    let start = rng.index(bytes.len().saturating_sub(UNIQUE_BYTES) + 1);
    let end = bytes.len().min(start + UNIQUE_BYTES);
    bytes.splice(start..end, rng.bytes(end - start));
    patch.push(Edit::data(start as u64..end as u64));
    if rng.below(4) == 0 {
        let hole = end..bytes.len().min(end + rng.index(3 * PAGE_BYTES));
        patch.push(Edit::hole(hole.start as u64..hole.end as u64));
        bytes.get_mut(hole).unwrap_or_default().fill(0);
    }
    patch.finish()
}

/// Returns the spool file for a patch whose result is `version`.
pub fn file_of(patch: &Patch, version: &[u8]) -> io::Result<Vec<u8>> {
    let mut file = patch_file_header(patch)?;
    for bytes in patch.data() {
        let bytes = usize::try_from(bytes.start).ok().zip(usize::try_from(bytes.end).ok());
        file.extend(bytes.and_then(|(start, end)| version.get(start..end)).ok_or(io::ErrorKind::InvalidInput)?);
    }
    Ok(file)
}
