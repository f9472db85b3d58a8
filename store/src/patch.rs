//! A patch: the byte ranges in which a version differs from an earlier one, its *parent*.
//!
//! To apply a patch, cut the parent to the new size or extend it with zeros, and then overwrite each range. The new
//! bytes of the ranges travel separately, in order and without gaps, as the patch's *data*.

mod merge;
mod trim;

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::segment::SIZE_MAX;

pub use merge::{DataPatch, merge};

/// The unit in which changes are found and stored, in bytes.
pub const PAGE_BYTES: usize = 4096;
/// Maximum number of edits in a patch.
pub const EDITS_MAX: usize = 1 << 20;

/// One range that a patch overwrites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The bytes.
    pub bytes: Range<u64>,
    /// Whether they become a hole, which reads as zeros and has no data.
    pub is_hole: bool,
}

impl Edit {
    /// Returns the edit that overwrites `bytes` with data.
    pub fn data(bytes: Range<u64>) -> Self {
        Self { bytes, is_hole: false }
    }

    /// Returns the edit that turns `bytes` into a hole.
    pub fn hole(bytes: Range<u64>) -> Self {
        Self { bytes, is_hole: true }
    }

    /// Returns the number of bytes that the edit covers.
    pub fn length(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    fn hole_bytes(&self) -> u64 {
        if self.is_hole { self.length() } else { 0 }
    }
}

/// The size of a version, and its edits: ascending ranges that are neither empty nor overlapping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(u64, Vec<Edit>)")]
pub struct Patch {
    size: u64,
    edits: Vec<Edit>,
}

/// The reason why a patch is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPatch {
    /// The version would be larger than [`SIZE_MAX`].
    #[error("a size of {0} bytes exceeds the limit of {SIZE_MAX}")]
    TooLarge(u64),
    /// There are more than [`EDITS_MAX`] edits.
    #[error("{0} ranges exceed the limit of {EDITS_MAX}")]
    TooMany(usize),
    /// An edit is empty, or ends before it starts.
    #[error("the range {0:?} is empty")]
    Empty(Range<u64>),
    /// An edit starts before the previous one ends.
    #[error("the range {0:?} starts before the previous one ends, at byte {1}")]
    Unordered(Range<u64>, u64),
    /// An edit ends beyond the version.
    #[error("the range {0:?} ends beyond the size of {1} bytes")]
    Beyond(Range<u64>, u64),
}

impl TryFrom<(u64, Vec<Edit>)> for Patch {
    type Error = InvalidPatch;

    fn try_from((size, edits): (u64, Vec<Edit>)) -> Result<Self, InvalidPatch> {
        Self::checked(size, edits)
    }
}

impl Patch {
    /// Validates untrusted edits for a version of `size` bytes.
    pub fn checked(size: u64, edits: Vec<Edit>) -> Result<Self, InvalidPatch> {
        if size > SIZE_MAX {
            return Err(InvalidPatch::TooLarge(size));
        }
        if edits.len() > EDITS_MAX {
            return Err(InvalidPatch::TooMany(edits.len()));
        }
        let mut end = 0;
        for Edit { bytes, .. } in &edits {
            if bytes.is_empty() {
                return Err(InvalidPatch::Empty(bytes.clone()));
            }
            if bytes.start < end {
                return Err(InvalidPatch::Unordered(bytes.clone(), end));
            }
            if bytes.end > size {
                return Err(InvalidPatch::Beyond(bytes.clone(), size));
            }
            end = bytes.end;
        }
        Ok(Self { size, edits })
    }

    /// Returns the size of the patched version, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the edits.
    pub fn edits(&self) -> &[Edit] {
        &self.edits
    }

    /// Returns the parts of the edits that are inside `part`.
    pub fn within(&self, part: Range<u64>) -> impl Iterator<Item = Edit> {
        let later = self.edits.get(self.edits.partition_point(|edit| edit.bytes.end <= part.start)..);
        let cut = move |edit: &Edit| Edit {
            bytes: edit.bytes.start.max(part.start)..edit.bytes.end.min(part.end),
            is_hole: edit.is_hole,
        };
        later.unwrap_or_default().iter().map(cut).take_while(|edit| !edit.bytes.is_empty())
    }

    /// Returns the ranges that have data.
    pub fn data(&self) -> impl Iterator<Item = Range<u64>> {
        self.edits.iter().filter(|edit| !edit.is_hole).map(|edit| edit.bytes.clone())
    }

    /// Returns the length of the data, in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.data().map(|bytes| bytes.end - bytes.start).sum()
    }

    /// Estimates the bytes that become zeros, in holes or beyond the end of a parent of `parent_size` bytes.
    pub fn new_zeros(&self, parent_size: u64) -> u64 {
        let holes: u64 = self.edits.iter().map(Edit::hole_bytes).sum();
        holes + self.size.saturating_sub(parent_size).saturating_sub(self.data_bytes())
    }

    /// Applies the edits to `bytes`, which hold the parent's content from `offset` on. Takes their data from the start
    /// of `data`, and returns `None` if that is too short.
    pub fn apply(&self, offset: u64, bytes: &mut [u8], data: &mut &[u8]) -> Option<()> {
        for edit in self.within(offset..offset + bytes.len() as u64) {
            let index = |at: u64| usize::try_from(at - offset).ok();
            let place = bytes.get_mut(index(edit.bytes.start)?..index(edit.bytes.end)?)?;
            match edit.is_hole {
                true => place.fill(0),
                false => place.copy_from_slice(data.split_off(..place.len())?),
            }
        }
        Some(())
    }
}

/// Builds a patch for a sender that has the whole new version, and can therefore send more bytes than have changed.
#[derive(Debug)]
pub struct PatchBuilder {
    size: u64,
    edits: Vec<Edit>,
    edits_max: usize,
}

impl PatchBuilder {
    /// Starts a patch for a version of `size` bytes. It will have at most `edits_max` edits.
    pub fn new(size: u64, edits_max: usize) -> Self {
        Self { size: size.min(SIZE_MAX), edits: Vec::new(), edits_max: edits_max.clamp(1, EDITS_MAX) }
    }

    /// Adds an edit. The part that precedes the end of the previous one, or follows the version's end, is ignored.
    pub fn push(&mut self, Edit { bytes, is_hole }: Edit) {
        let bytes = bytes.start.max(self.edits.last().map_or(0, |last| last.bytes.end))..bytes.end.min(self.size);
        match self.edits.last_mut() {
            _ if bytes.is_empty() => {}
            Some(last) if last.bytes.end == bytes.start && last.is_hole == is_hole => last.bytes.end = bytes.end,
            _ => self.edits.push(Edit { bytes, is_hole }),
        }
        if self.edits.len() >= 2 * self.edits_max {
            self.join_nearest();
        }
    }

    /// Returns the patch.
    pub fn finish(mut self) -> Patch {
        self.join_nearest();
        Patch { size: self.size, edits: self.edits }
    }

    /// Meets the limit by joining those neighbours that add the least data.
    fn join_nearest(&mut self) {
        let surplus = self.edits.len().saturating_sub(self.edits_max);
        if surplus == 0 {
            return;
        }
        let added = |(first, second): (&Edit, &Edit)| {
            second.bytes.start - first.bytes.end + first.hole_bytes() + second.hole_bytes()
        };
        let mut seconds: Vec<(u64, usize)> =
            self.edits.iter().zip(self.edits.iter().skip(1)).map(added).zip(1..).collect();
        seconds.sort_unstable();
        let mut joined: Vec<usize> = seconds.into_iter().take(surplus).map(|(_, index)| index).collect();
        joined.sort_unstable();
        for (index, edit) in std::mem::take(&mut self.edits).into_iter().enumerate() {
            match self.edits.last_mut().filter(|_| joined.binary_search(&index).is_ok()) {
                Some(last) => *last = Edit::data(last.bytes.start..edit.bytes.end),
                None => self.edits.push(edit),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record;

    #[test]
    fn invalid_ranges_are_refused_by_name() {
        let refusal = |size, ranges: &[(u64, u64)]| {
            let edits = ranges.iter().map(|(start, end)| Edit::data(*start..*end)).collect();
            Patch::checked(size, edits).unwrap_err().to_string()
        };
        assert_eq!(refusal(9, &[(0, 4), (3, 5)]), "the range 3..5 starts before the previous one ends, at byte 4");
        assert_eq!(refusal(9, &[(6, 7), (1, 2)]), "the range 1..2 starts before the previous one ends, at byte 7");
        assert_eq!(refusal(9, &[(5, 2)]), "the range 5..2 is empty");
        assert_eq!(refusal(9, &[(8, 10)]), "the range 8..10 ends beyond the size of 9 bytes");
        assert_eq!(refusal(u64::MAX, &[]), format!("a size of {} bytes exceeds the limit of {SIZE_MAX}", u64::MAX));
    }

    #[test]
    fn decoding_validates_a_patch() {
        let kind = record::Kind { tag: *b"TEST", version: 1 };
        let decode =
            |patch: &Patch| record::decode::<Patch>(kind, &record::encode(kind, patch).unwrap()).map(|read| read.0);
        let patch = Patch::checked(9, vec![Edit::data(0..4), Edit::hole(4..9)]).unwrap();
        assert_eq!(decode(&patch).unwrap(), patch);
        assert!(decode(&Patch { size: 8, ..patch }).is_err());
    }

    proptest! {
        #[test]
        fn built_patch_turns_the_parent_into_the_version(
            steps in prop::collection::vec((0..9_usize, 1..9_usize, any::<bool>()), 0..40),
            edits_max in 1..20_usize,
        ) {
            let (parent, mut version) = (vec![1; 700], vec![1; 700]);
            let (mut builder, mut at) = (PatchBuilder::new(700, edits_max), 0);
            for (gap, length, is_hole) in steps {
                at += gap + length;
                version[at - length..at].fill(if is_hole { 0 } else { 2 });
                builder.push(Edit { bytes: (at - length) as u64..at as u64, is_hole });
            }
            let patch = builder.finish();
            prop_assert!(patch.edits().len() <= edits_max);
            prop_assert_eq!(&Patch::checked(700, patch.edits().to_vec()).unwrap(), &patch);

            let data: Vec<u8> = patch.data().flat_map(|bytes| version[bytes.start as usize..bytes.end as usize].to_vec()).collect();
            let (mut patched, mut rest) = (parent, data.as_slice());
            for (offset, part) in (0..).step_by(64).zip(patched.chunks_mut(64)) {
                patch.apply(offset, part, &mut rest).unwrap();
            }
            prop_assert_eq!(patched, version);
            prop_assert!(rest.is_empty());
        }
    }
}
