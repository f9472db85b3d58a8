#![allow(clippy::single_range_in_vec_init, clippy::reversed_empty_ranges, reason = "these are lists of holes")]

use std::os::unix::fs::FileExt;

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

#[test]
fn invalid_lists_are_rejected() {
    for ranges in [vec![3..3], vec![5..2], vec![0..11], vec![0..4, 3..6], vec![0..4, 4..6], vec![5..6, 1..2]] {
        assert!(matches!(Holes::checked(10, ranges.clone()), Err(InvalidHoles::Misplaced(..))), "{ranges:?}");
    }
    assert_eq!(Holes::checked(10, vec![0..4, 5..10]).unwrap().data_bytes(0..10), 1);
    let many = |count: usize| (0..count as u64).map(|nth| 2 * nth..2 * nth + 1).collect();
    assert!(Holes::checked(MIB, many(HOLES_MAX)).is_ok());
    assert_eq!(Holes::checked(MIB, many(HOLES_MAX + 1)), Err(InvalidHoles::TooMany(HOLES_MAX + 1)));
}

#[test]
fn holes_are_found_at_the_start_in_the_middle_and_at_the_end() {
    let (file, size) = (tempfile::tempfile().unwrap(), 5 * MIB + 7);
    file.set_len(size).unwrap();
    assert_eq!(Holes::of(&file, size).ranges(), [0..size]);
    for at in [MIB, 3 * MIB] {
        file.write_all_at(&vec![1; MIB as usize], at).unwrap();
    }
    assert_eq!(Holes::of(&file, size).ranges(), [0..MIB, 2 * MIB..3 * MIB, 4 * MIB..size]);
    file.write_all_at(&vec![1; size as usize], 0).unwrap();
    assert!(Holes::of(&file, size).is_empty());
}

#[test]
fn file_with_too_many_holes_keeps_the_largest() {
    let mut found: Vec<_> = (0..HOLES_MAX as u64 + 2).map(|nth| 10 * nth..10 * nth + 5).collect();
    let expected = [&found[1..7], &found[8..]].concat();
    (found[0].end, found[7].end) = (1, 71);
    assert!(largest(found) == expected);
}

#[test]
fn only_whole_aligned_runs_of_zeros_are_guessed_to_be_holes() {
    let mut bytes = vec![0; 4 * GUESSED_BYTES + 9];
    bytes[3 * GUESSED_BYTES - 1] = 1;
    let run = |at: usize| Allocation::Guessed.first_run(at as u64, &bytes[at..]);
    assert_eq!(run(0), Run { length: 2 * GUESSED_BYTES, is_hole: true });
    assert_eq!(run(5), Run { length: GUESSED_BYTES - 5, is_hole: false });
    assert_eq!(run(2 * GUESSED_BYTES), Run { length: GUESSED_BYTES, is_hole: false });
    assert_eq!(run(3 * GUESSED_BYTES), Run { length: GUESSED_BYTES, is_hole: true });
    assert_eq!(run(4 * GUESSED_BYTES), Run { length: 9, is_hole: false });
}

proptest! {
    #[test]
    fn queries_agree_with_a_byte_map(edges in prop::collection::btree_set(0..=40_u64, 0..12), a in 0..=40_u64, b in 0..=40_u64) {
        let edges = Vec::from_iter(edges);
        let holes = Holes::checked(40, edges.as_chunks::<2>().0.iter().map(|pair| pair[0]..pair[1]).collect()).unwrap();
        let is_hole = |at: &u64| holes.ranges().iter().any(|hole| hole.contains(at));
        let part = a.min(b)..a.max(b);
        let (inside, outside): (Vec<u64>, Vec<u64>) = part.clone().partition(is_hole);
        prop_assert_eq!(&Vec::from_iter(holes.within(part.clone()).flatten()), &inside);
        prop_assert_eq!(&Vec::from_iter(holes.data(part.clone()).flatten()), &outside);
        let cut = holes.cut(part.clone());
        prop_assert_eq!(Vec::from_iter(cut.ranges().iter().cloned().flatten().map(|at| at + part.start)), inside);
        let length = (a..a + 9).take_while(|at| is_hole(at) == is_hole(&a)).count();
        prop_assert_eq!(holes.run_at(a, 9), Run { length, is_hole: is_hole(&a) });
    }
}
