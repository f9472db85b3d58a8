//! Finds the ranges of a base, of a patch, and of a span of several patches.

use std::io;
use std::sync::Arc;

use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::{BLOCK_BYTES, Digest, block_len};
use cairn_store::disk::ReadAt;
use cairn_store::patch::{Edit, Patch, PatchBuilder};
use rangemap::RangeMap;

use crate::format::preface::Preface;

/// The unit in which two versions are compared, in bytes. A database changes only a few of these in a page.
const UNIT_BYTES: usize = 32;
/// Maximum number of ranges in a new object, beyond which the nearest are joined. A restore keeps them in memory.
const RANGES_MAX: usize = 1 << 18;

/// A committed version on this machine.
#[derive(Clone)]
pub struct Snapshot {
    /// Its description.
    pub manifest: Manifest,
    /// Its bytes. A read of damaged bytes must fail, because a patch covers too few of them to check the digest.
    pub content: Arc<dyn ReadAt>,
}

/// The version that was uploaded last.
pub struct Parent {
    /// Its local copy.
    pub snapshot: Snapshot,
    /// A patch from it to the new version, such as that of their changed pages. `None` compares all bytes.
    pub changed: Option<Patch>,
}

impl Snapshot {
    /// Returns the size without holes.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.content.holes().data_bytes(0..self.manifest.size)
    }

    /// Describes the version as a base.
    pub(crate) fn as_base(&self) -> Preface {
        let mut patch = PatchBuilder::new(self.manifest.size, RANGES_MAX);
        self.content.holes().data(0..self.manifest.size).for_each(|bytes| patch.push(Edit::data(bytes)));
        Preface { manifest: self.manifest.clone(), parent: Digest::of(&[]), patch: patch.finish() }
    }

    /// Describes the version as a patch. `None` if it replaces over half of the parent, so that a base would soon follow anyway.
    pub(crate) fn as_patch(&self, parent: &Parent) -> io::Result<Option<Preface>> {
        let all = [Edit::data(0..self.manifest.size)];
        let candidates = parent.changed.as_ref().map_or(all.as_slice(), Patch::edits);
        let patch = compare(&*parent.snapshot.content, &*self.content, candidates)?;
        let kept = self.data_bytes().min(parent.snapshot.data_bytes());
        let is_small = patch.data_bytes().saturating_sub(self.data_bytes() - kept) <= kept / 2;
        Ok(is_small.then(|| Preface {
            manifest: self.manifest.clone(),
            parent: parent.snapshot.manifest.digest,
            patch,
        }))
    }
}

/// Returns the units of the candidates that differ. Holes have no data, and stay as they are.
fn compare(old: &dyn ReadAt, new: &dyn ReadAt, candidates: &[Edit]) -> io::Result<Patch> {
    let mut patch = PatchBuilder::new(new.size(), RANGES_MAX);
    for edit in candidates {
        if edit.is_hole {
            patch.push(edit.clone());
            continue;
        }
        for start in edit.bytes.clone().step_by(BLOCK_BYTES) {
            let length = block_len(edit.bytes.end - start, 0);
            let before = read_padded(old, start, length)?;
            let after = read_padded(new, start, length)?;
            let units = before.chunks(UNIT_BYTES).zip(after.chunks(UNIT_BYTES)).zip((start..).step_by(UNIT_BYTES));
            for ((_, unit), at) in units.filter(|((old, new), _)| old != new) {
                patch.push(Edit::data(at..at + unit.len() as u64));
            }
        }
    }
    Ok(patch.finish())
}

/// Reads at most one block, with zeros beyond the version's end.
fn read_padded(version: &dyn ReadAt, start: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; block_len(version.size().saturating_sub(start), 0).min(length)];
    if !bytes.is_empty() {
        version.read_exact_at(&mut bytes, start)?;
    }
    bytes.resize(length, 0);
    Ok(bytes)
}

/// The ranges that consecutive patches have changed, and for each whether it has ended as a hole.
#[derive(Default)]
pub(crate) struct Span {
    ranges: RangeMap<u64, bool>,
    size: u64,
}

impl Span {
    /// Adds the next patch.
    pub(crate) fn with(mut self, patch: &Patch) -> Self {
        self.size = patch.size();
        // Bytes that are cut off are zeros if a later patch extends the version again.
        self.ranges.insert(self.size..u64::MAX, true);
        self.ranges.extend(patch.edits().iter().map(|edit| (edit.bytes.clone(), edit.is_hole)));
        if self.ranges.len() > 2 * RANGES_MAX { Self::default().with(&self.finish()) } else { self }
    }

    pub(crate) fn finish(self) -> Patch {
        let mut patch = PatchBuilder::new(self.size, RANGES_MAX);
        self.ranges.into_iter().for_each(|(bytes, is_hole)| patch.push(Edit { bytes, is_hole }));
        patch.finish()
    }
}
