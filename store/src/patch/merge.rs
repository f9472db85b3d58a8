//! Patches with their data in memory, and the one patch that has the effect of several.

use std::ops::Range;

use rangemap::RangeMap;

use super::{Edit, InvalidPatch, Patch};

/// A patch, and the data of each edit that is no hole.
#[derive(Clone, Debug)]
pub struct DataPatch<'a> {
    /// The ranges.
    pub patch: Patch,
    /// One slice for each of [`Patch::data`].
    pub data: Vec<&'a [u8]>,
}

impl<'a> DataPatch<'a> {
    /// Divides the data among the edits. Returns `None` if it is too short.
    pub fn new(patch: Patch, mut data: &'a [u8]) -> Option<Self> {
        let slices = patch.data().map(|bytes| data.split_off(..usize::try_from(bytes.end - bytes.start).ok()?));
        Some(Self { data: slices.collect::<Option<_>>()?, patch })
    }
}

/// Returns the patch that has the effect of all `patches` in their order.
pub fn merge<'a>(patches: &[DataPatch<'a>]) -> Result<DataPatch<'a>, InvalidPatch> {
    let mut sources: Vec<(u64, &[u8])> = Vec::new();
    // The index of each byte's source. `None` for a hole.
    let mut newest = RangeMap::new();
    for DataPatch { patch, data } in patches {
        // Bytes that are cut off are zeros if a later patch extends the version again.
        newest.insert(patch.size..u64::MAX, None);
        newest.extend(patch.edits.iter().filter(|edit| edit.is_hole).map(|edit| (edit.bytes.clone(), None)));
        for (bytes, data) in patch.data().zip(data) {
            newest.insert(bytes.clone(), Some(sources.len()));
            sources.push((bytes.start, data));
        }
    }
    let size = patches.last().map_or(0, |last| last.patch.size);
    newest.remove(size..u64::MAX);
    let slice = |(bytes, source): (&Range<u64>, &Option<usize>)| {
        let (start, data) = *sources.get((*source)?)?;
        data.get(usize::try_from(bytes.start - start).ok()?..usize::try_from(bytes.end - start).ok()?)
    };
    let edits = newest.iter().map(|(bytes, source)| Edit { bytes: bytes.clone(), is_hole: source.is_none() });
    Ok(DataPatch { patch: Patch::checked(size, edits.collect())?, data: newest.iter().filter_map(slice).collect() })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::patch::PatchBuilder;

    pub(crate) fn applied(DataPatch { patch, data }: &DataPatch<'_>, parent: &[u8]) -> Vec<u8> {
        let mut bytes = parent.to_vec();
        bytes.resize(usize::try_from(patch.size).unwrap(), 0);
        patch.apply(0, &mut bytes, &mut data.concat().as_slice()).unwrap();
        bytes
    }

    proptest! {
        #[test]
        fn merged_patch_leads_from_each_of_its_versions_to_the_last(
            first in vec(1..=u8::MAX, 0..64),
            drafts in vec((0..64_u64, vec((0..64_u64, 1..9_u64, any::<bool>()), 0..5), vec(1..=u8::MAX, 64)), 1..6),
        ) {
            let (mut versions, mut patches) = (vec![first], Vec::new());
            for (size, edits, data) in &drafts {
                let mut builder = PatchBuilder::new(*size, 8);
                edits.iter().for_each(|&(at, length, is_hole)| builder.push(Edit { bytes: at..at + length, is_hole }));
                let patch = DataPatch::new(builder.finish(), data).unwrap();
                versions.push(applied(&patch, versions.last().unwrap()));
                patches.push(patch);
            }
            let merged = merge(&patches).unwrap();
            for version in &versions {
                prop_assert_eq!(&applied(&merged, version), versions.last().unwrap());
            }
        }
    }
}
