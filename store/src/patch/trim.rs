//! Shortens the data of a patch without changing its effect.
//!
//! A database fills each new file of its log with zeros. For every commit it then writes the last page again, which has the
//! earlier commits at its start and zeros at its end.

use std::ops::Range;

use super::{DataPatch, Edit, InvalidPatch, PAGE_BYTES, Patch};

/// The shortest run of zeros that becomes a hole inside an edit.
static ZEROS: [u8; 16 * PAGE_BYTES] = [0; 16 * PAGE_BYTES];
/// The unit in which the ends of an edit are compared, in bytes.
const STEP_BYTES: usize = 256;

/// Bytes of a version, with their offset.
type Piece<'a> = (u64, &'a [u8]);

impl<'a> DataPatch<'a> {
    /// Returns the same change for a version to which `previous` was applied last. Edits lose the ends that `previous` has
    /// already written. Long runs of zeros become holes, and so do the zeros at the end of the data. Other short runs stay,
    /// because a keeper judges by a record's length how many pages its fold will write.
    pub fn trimmed(&self, previous: Option<&DataPatch<'_>>) -> Result<Self, InvalidPatch> {
        let known: Vec<Piece<'_>> = previous.into_iter().flat_map(DataPatch::pieces).collect();
        let mut edits: Vec<Edit> = self.patch.edits.iter().filter(|edit| edit.is_hole).cloned().collect();
        let mut data = Vec::new();
        let split = |(nth, piece)| split_at_zeros(without_known_ends(piece, &known), nth == self.data.len());
        for (piece, is_hole) in (1..).zip(self.pieces()).flat_map(split) {
            edits.push(Edit { bytes: place(piece), is_hole });
            data.extend((!is_hole).then_some(piece.1));
        }
        edits.sort_by_key(|edit| edit.bytes.start);
        Ok(Self { patch: Patch::checked(self.patch.size, edits)?, data })
    }

    fn pieces(&self) -> impl Iterator<Item = Piece<'a>> {
        self.patch.data().map(|bytes| bytes.start).zip(self.data.iter().copied())
    }
}

fn place((at, bytes): Piece<'_>) -> Range<u64> {
    at..at + bytes.len() as u64
}

fn without_known_ends<'a>((mut at, mut bytes): Piece<'a>, known: &[Piece<'_>]) -> Piece<'a> {
    let is_known = |at: u64, step: &[u8]| {
        let around = known.get(known.partition_point(|piece| place(*piece).end <= at));
        let old = around.and_then(|(start, old)| old.get(usize::try_from(at.checked_sub(*start)?).ok()?..));
        old.is_some_and(|old| old.starts_with(step))
    };
    while let Some((first, rest)) = bytes.split_first_chunk::<STEP_BYTES>()
        && is_known(at, first)
    {
        at += STEP_BYTES as u64;
        bytes = rest;
    }
    while let Some((rest, last)) = bytes.split_last_chunk::<STEP_BYTES>()
        && is_known(place((at, rest)).end, last)
    {
        bytes = rest;
    }
    (at, bytes)
}

/// Returns the parts of a piece, and for each whether it becomes a hole.
fn split_at_zeros((mut at, bytes): Piece<'_>, is_last: bool) -> Vec<(Piece<'_>, bool)> {
    let final_steps = bytes.rchunks_exact(STEP_BYTES).take_while(|step| is_last && ZEROS.starts_with(step)).count();
    let (mut rest, zeros) = bytes.split_at(bytes.len() - final_steps * STEP_BYTES);
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let is_hole = rest.starts_with(&ZEROS);
        let alike = rest.chunks(ZEROS.len()).take_while(|run| (**run == ZEROS) == is_hole);
        let (part, later) = rest.split_at(alike.map(<[u8]>::len).sum());
        parts.push(((at, part), is_hole));
        at += part.len() as u64;
        rest = later;
    }
    parts.extend((!zeros.is_empty()).then_some(((at, zeros), true)));
    parts
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::patch::PatchBuilder;
    use crate::patch::merge::tests::applied;

    fn whole(data: &[u8]) -> DataPatch<'_> {
        let size = data.len() as u64;
        DataPatch::new(Patch::checked(size, vec![Edit::data(0..size)]).unwrap(), data).unwrap()
    }

    #[test]
    fn long_and_final_runs_of_zeros_become_holes() {
        let data = [&ZEROS[..], &ZEROS[..], &[0, 7], &[0; STEP_BYTES]].concat();
        let sparse = whole(&data).trimmed(None).unwrap();
        assert_eq!(sparse.data, [[0, 7]]);
        assert_eq!(applied(&sparse, &vec![1; data.len()]), data);
    }

    #[test]
    fn page_that_is_written_again_keeps_only_its_changed_steps() {
        let (old, mut new) = ([1; PAGE_BYTES], [1; PAGE_BYTES]);
        new[600] = 2;
        assert_eq!(whole(&new).trimmed(Some(&whole(&old))).unwrap().patch.edits(), [Edit::data(512..768)]);
    }

    proptest! {
        #[test]
        fn trimmed_patch_has_the_same_effect(
            drafts in vec((0..4000_u64, vec((0..2000_u64, 1..2000_u64, prop::bool::weighted(0.2)), 0..4), vec(0..2_u8, 10)), 2..6),
        ) {
            let (mut version, mut previous) = (vec![9; 4000], None::<(Patch, Vec<u8>)>);
            for (size, edits, runs) in drafts {
                let mut builder = PatchBuilder::new(size, 8);
                edits.iter().for_each(|&(at, length, is_hole)| builder.push(Edit { bytes: at..at + length, is_hole }));
                let data: Vec<u8> = runs.into_iter().flat_map(|byte| [byte; 400]).collect();
                let patch = DataPatch::new(builder.finish(), &data).unwrap();
                let earlier = previous.as_ref().and_then(|(patch, data)| DataPatch::new(patch.clone(), data));
                let expected = applied(&patch, &version);
                version = applied(&patch.trimmed(earlier.as_ref()).unwrap(), &version);
                prop_assert_eq!(&version, &expected);
                previous = Some((patch.patch, data));
            }
        }
    }
}
