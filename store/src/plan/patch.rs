//! Finds the patch between two versions, and decides when a version is stored as one, and when its patches are compacted.

use std::ops::Range;

use crate::digest::{BLOCK_BYTES, BlockTable};
use crate::patch::{Edit, PAGE_BYTES, Patch, PatchBuilder};

/// The owner sends a patch to each holder itself, whereas whole versions travel along a chain. A large patch therefore
/// has at most this fraction of the version's bytes.
const LARGE_PATCH_DIVISOR: u64 = 8;
/// A comparison accepts this fraction of a version as changed, however few bytes before it are unchanged.
const GRACE_DIVISOR: u64 = 32;
/// Lower bound of that grace, in bytes.
const GRACE_BYTES_MIN: u64 = 4 << 20;
/// A stack gets a new base when it has a record for this many bytes of its version. Opening a copy that is not cached
/// reads all records, whereas a compaction writes all bytes.
const BYTES_PER_RECORD: u64 = 64 << 10;
/// Lower bound of that number of records.
const RECORDS_DUE_MIN: u64 = 16 << 10;
/// Upper bound of that number of records.
const RECORDS_DUE_MAX: u64 = 1 << 20;
/// A stack with this multiple of that number takes no more patches.
const RECORDS_FULL_FACTOR: u64 = 4;
/// Size of the patches that any stack takes, in bytes. A small state may get hundreds between two compactions.
const FULL_BYTES_MIN: u64 = 32 << 20;

/// Returns the patch that overwrites every block whose checksum has changed. `holes` are those of the new version.
pub fn changed_blocks(old: &BlockTable, new: &BlockTable, holes: &[Range<u64>], edits_max: usize) -> Patch {
    let mut patch = PatchBuilder::new(new.size(), edits_max);
    for (index, _) in (0..).zip(new.checksums()).filter(|(index, checksum)| !old.has(*index, checksum)) {
        let (start, end) = (index * BLOCK_BYTES as u64, (index + 1) * BLOCK_BYTES as u64);
        for hole in ending_after(holes, start).iter().take_while(|hole| hole.start < end) {
            patch.push(Edit::data(start..hole.start));
            patch.push(Edit::hole(hole.start.max(start)..hole.end.min(end)));
        }
        patch.push(Edit::data(start..end));
    }
    patch.finish()
}

/// Returns an edit for each page in which `new` differs from `old`. Both start at `offset` of their versions, and `holes`
/// are those of the new version.
pub fn changed_pages(offset: u64, old: &[u8], new: &[u8], holes: &[Range<u64>]) -> impl Iterator<Item = Edit> {
    let pages = (0..).step_by(PAGE_BYTES).zip(new.chunks(PAGE_BYTES));
    pages.filter(|(at, page)| old.get(*at..at + page.len()) != Some(page)).map(move |(at, page)| {
        let bytes = offset + at as u64..offset + (at + page.len()) as u64;
        let hole = ending_after(holes, bytes.start).first();
        Edit { is_hole: hole.is_some_and(|hole| hole.start <= bytes.start && bytes.end <= hole.end), bytes }
    })
}

fn ending_after(holes: &[Range<u64>], offset: u64) -> &[Range<u64>] {
    holes.get(holes.partition_point(|hole| hole.end <= offset)..).unwrap_or_default()
}

/// Returns whether a patch with `data` bytes costs less than writing a version of `size` bytes whole.
pub fn is_worthwhile(data: u64, size: u64) -> bool {
    data <= size / 2
}

/// Returns whether an owner that has the whole version sends it as a patch. Versions of `large` bytes or more travel
/// along a chain.
pub fn is_worth_sending(data: u64, size: u64, large: u64) -> bool {
    is_worthwhile(data, size) && (data < large || data <= size / LARGE_PATCH_DIVISOR)
}

/// Returns whether to stop comparing a file of `size` bytes with its parent, after the first `compared` blocks differed
/// in `data` bytes. The transfer waits for the comparison, so a file that has changed throughout must be recognised
/// early.
pub fn is_hopeless(data: u64, compared: u64, size: u64) -> bool {
    data >= GRACE_BYTES_MIN.max(size / GRACE_DIVISOR)
        && !is_worthwhile(data, compared.saturating_mul(BLOCK_BYTES as u64))
}

/// Returns whether a stack gets a new base. Its patches take `patches` bytes, and its newest version has `size` bytes and
/// is `records` patches away from the base. A holder then writes three bytes for each one that changes.
pub fn needs_compaction(patches: u64, records: u32, base: u64, size: u64) -> bool {
    patches.saturating_add(base.saturating_sub(size)) > size / 2 || u64::from(records) >= records_due(size)
}

fn records_due(size: u64) -> u64 {
    (size / BYTES_PER_RECORD).clamp(RECORDS_DUE_MIN, RECORDS_DUE_MAX)
}

/// Returns whether a stack takes no more patches, because its compaction has failed or is far behind.
pub fn is_full(patches: u64, records: u32, size: u64) -> bool {
    patches > size.saturating_mul(2).max(FULL_BYTES_MIN)
        || u64::from(records) >= RECORDS_FULL_FACTOR * records_due(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_a_small_part_of_a_large_version_is_sent_as_a_patch() {
        let cases =
            [(1, 4, true), (3, 4, false), (7, 16, true), (8, 16, false), (128, 1024, true), (129, 1024, false)];
        for (data, size, expected) in cases {
            assert_eq!(is_worth_sending(data * MIB, size * MIB, 8 * MIB), expected, "{data} of {size} MiB");
        }
    }

    #[test]
    fn comparison_tolerates_a_changed_start() {
        assert!(!is_hopeless(31 * MIB, 31, 1024 * MIB));
        assert!(is_hopeless(32 * MIB, 32, 1024 * MIB));
        assert!(!is_hopeless(32 * MIB, 64, 1024 * MIB));
        assert!(is_hopeless(4 * MIB, 4, 64 * MIB));
    }

    #[test]
    fn changed_blocks_leave_out_their_holes() {
        let old = vec![1; 3 * BLOCK_BYTES];
        let mut new = old.clone();
        new[BLOCK_BYTES + 10..].fill(0);
        new.extend([0, 0, 2]);
        let holes = [MIB + 10..MIB + 20, MIB + 30..3 * MIB + 2];
        let patch = changed_blocks(&BlockTable::of(&old), &BlockTable::of(&new), &holes, 9);
        let [first, second] = holes.map(Edit::hole);
        let data = [MIB..MIB + 10, MIB + 20..MIB + 30, 3 * MIB + 2..3 * MIB + 3].map(Edit::data);
        assert_eq!(patch.edits(), [data[0].clone(), first, data[1].clone(), second, data[2].clone()]);
    }

    #[test]
    fn changed_pages_include_those_that_the_parent_lacks() {
        let old = vec![1; 3 * PAGE_BYTES + 5];
        let mut new = vec![1; 3 * PAGE_BYTES + 6];
        new[PAGE_BYTES - 1..2 * PAGE_BYTES].fill(0);
        let page = |nth: u64| MIB + nth * PAGE_BYTES as u64;
        let edits: Vec<Edit> = changed_pages(MIB, &old, &new, &[0..9, page(1) - 1..page(2)]).collect();
        assert_eq!(
            edits,
            [Edit::data(page(0)..page(1)), Edit::hole(page(1)..page(2)), Edit::data(page(3)..page(3) + 6)]
        );
    }

    #[test]
    fn stack_is_compacted_when_it_takes_half_again_the_size_of_its_version() {
        assert!(!needs_compaction(50, 1, 100, 100));
        assert!(needs_compaction(51, 1, 100, 100));
        assert!(needs_compaction(1, 1, 100, 60), "the version has shrunk");
        assert!(!needs_compaction(90, 1, 100, 190), "the version has grown");
    }

    #[test]
    fn long_chain_of_small_patches_is_compacted_before_it_is_full() {
        let patches = 128 * MIB;
        for (size, due) in [(512 * MIB, 16 << 10), (5120 * MIB, 80 << 10), (MIB * MIB, 1 << 20)] {
            assert!(!needs_compaction(patches, due - 1, size, size));
            assert!(needs_compaction(patches, due, size, size) && !is_full(patches, due, size));
            assert!(is_full(patches, 4 * due, size));
        }
    }
}
