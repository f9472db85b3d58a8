//! Tests of stacks on the real file system.

mod base_units;
mod merge;
mod notes;
mod reads;

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::digest::{BLOCK_BYTES, BlockTable, Digest, UNIT_BYTES};
use crate::disk::tests::{bytes_of, copy, disk, kind_of, put, scanned, toc};
use crate::disk::{Allocation, Disk, ReadAt, Toc};
use crate::patch::{Edit, PAGE_BYTES, Patch, PatchBuilder};
use crate::time::LogTime;

const BLOCK: u64 = BLOCK_BYTES as u64;
const PAGE: u64 = PAGE_BYTES as u64;

fn stack(number: u128) -> StackId {
    StackId(Uuid::from_u128(number))
}

fn noise(seed: u64, size: u64) -> Vec<u8> {
    let mut bytes = vec![0; size as usize];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Applies a patch with new noise as its data, without the code under test. Returns the data.
fn change(bytes: &mut Vec<u8>, patch: &Patch, seed: u64) -> Vec<u8> {
    bytes.resize(patch.size() as usize, 0);
    let mut data = Vec::new();
    for edit in patch.edits() {
        let new = if edit.is_hole {
            vec![0; edit.length() as usize]
        } else {
            noise(seed ^ edit.bytes.start, edit.length())
        };
        bytes[edit.bytes.start as usize..edit.bytes.end as usize].copy_from_slice(&new);
        data.extend(new.iter().filter(|_| !edit.is_hole));
    }
    data
}

/// Stores copy `child` as a patch of copy `parent`, whose content `bytes` becomes that of the child.
fn derive(disk: &Disk, (parent, child): (u128, u128), bytes: &mut Vec<u8>, patch: &Patch) -> io::Result<()> {
    let data = change(bytes, patch, child as u64);
    let mut writer = disk.patch(copy(parent), patch.clone(), stack(child), 0)?.expect("the parent takes a patch");
    data.chunks(300_007).try_for_each(|piece| writer.append(piece))?;
    disk.publish_patched(writer.finish()?, &toc(copy(child), bytes))
}

fn one_page_at(offset: u64) -> Patch {
    Patch::checked(3 * BLOCK, vec![Edit::data(offset..offset + PAGE)]).unwrap()
}

/// Stores three blocks as copy 1, and changes their first page in copy 2. Both are in stack 2.
fn two_copies(disk: &Disk) -> Vec<u8> {
    let mut bytes = noise(0, 3 * BLOCK);
    put(disk, copy(1), &bytes);
    derive(disk, (1, 2), &mut bytes, &one_page_at(0)).unwrap();
    bytes
}

fn digest_of(disk: &Disk, number: u128) -> Digest {
    Digest::of(&bytes_of(disk.open_to_verify(copy(number)).unwrap().content.as_ref()))
}

fn restart(disk: &Disk) -> Disk {
    let disk = Disk::open(disk.dir()).unwrap();
    disk.scan(&mut drop).unwrap();
    disk
}

fn flip(path: &Path, offset: u64) {
    fs::set_permissions(path, Permissions::from_mode(0o644)).unwrap();
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

/// Writes an unpublished plain copy, as a compaction does.
fn write_out(disk: &Disk, number: u128, bytes: &[u8]) -> BlockTable {
    let mut writer = disk.create_copy(copy(number), bytes.len() as u64, Allocation::full()).unwrap();
    writer.append(bytes).unwrap();
    writer.sync().unwrap();
    BlockTable::of(bytes)
}

/// Offsets at and beside the boundaries of pages, units and blocks.
fn offset() -> impl Strategy<Value = u64> {
    let within = prop::sample::select(vec![0, PAGE, 3 * PAGE, UNIT_BYTES as u64, BLOCK / 2, BLOCK - PAGE]);
    (0..4_u64, prop_oneof![Just(0), within], prop::sample::select(vec![0, 0, 0, 1, 777, -1]))
        .prop_map(|(block, within, beside)| (block * BLOCK + within).saturating_add_signed(beside))
}

/// A new size or none, and the boundaries of edits with their kinds.
type Step = (Option<u64>, Vec<(u64, bool)>);

/// Stores `first` bytes as copy 0, and a further copy for each step. Returns the bytes of all.
fn derive_all(disk: &Disk, first: u64, steps: Vec<Step>) -> Vec<Vec<u8>> {
    let mut versions = vec![noise(0, first)];
    put(disk, copy(0), &versions[0]);
    for (parent, (size, mut bounds)) in (0..).zip(steps) {
        let mut bytes = versions.last().unwrap().clone();
        let mut patch = PatchBuilder::new(size.unwrap_or(bytes.len() as u64), 100);
        bounds.sort_unstable();
        for [(start, is_hole), (end, _)] in bounds.as_chunks::<2>().0 {
            patch.push(Edit { bytes: *start..*end, is_hole: *is_hole });
        }
        derive(disk, (parent, parent + 1), &mut bytes, &patch.finish()).unwrap();
        versions.push(bytes);
    }
    versions
}

fn step() -> impl Strategy<Value = Step> {
    (prop::option::of(offset()), prop::collection::vec((offset(), prop::bool::weighted(0.3)), 0..7))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_version_has_its_bytes_and_its_changes(first in offset(), steps in prop::collection::vec(step(), 1..5)) {
        let (_dir, disk) = disk();
        let versions = derive_all(&disk, first, steps);

        let (disk, newest) = (restart(&disk), versions.last().unwrap());
        let (_, patched) = disk.open_copy(copy(versions.len() as u128 - 1)).unwrap().patched.unwrap();
        for hole in patched.holes().ranges() {
            let hole = &newest[hole.start as usize..hole.end as usize];
            prop_assert!(hole == vec![0; hole.len()], "a hole has data");
        }
        for (number, bytes) in (0..).zip(&versions) {
            prop_assert_eq!(digest_of(&disk, number), Digest::of(bytes));
            let patch = patched.changes_since(Digest::of(bytes), 3).unwrap().unwrap();
            let data: Vec<u8> = patch.data().map(|at| &newest[at.start as usize..at.end as usize]).collect::<Vec<_>>().concat();
            let mut bytes = bytes.clone();
            bytes.resize(newest.len(), 0);
            patch.apply(0, &mut bytes, &mut data.as_slice()).unwrap();
            prop_assert!(bytes == *newest, "the changes since version {number} are incomplete");
        }
        prop_assert_eq!(patched.changes_since(Digest::of(b"other"), 3).unwrap(), None);
    }
}

#[test]
fn patch_of_one_page_takes_two_pages() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    let length = || fs::metadata(disk.patches(stack(2))).unwrap().len();
    let before = length();
    derive(&disk, (2, 3), &mut bytes, &one_page_at(BLOCK + PAGE)).unwrap();
    assert_eq!(length() - before, 2 * PAGE);
    assert!((1..=3).all(|number| !disk.seg(copy(number)).exists()));
}

#[test]
fn stack_is_removed_with_its_last_copy_and_open_copies_stay_readable() {
    let (_dir, disk) = disk();
    let bytes = two_copies(&disk);
    let disk = restart(&disk);
    let opened = disk.open_copy(copy(2)).unwrap();
    disk.unlink(copy(2)).unwrap();
    assert_eq!(digest_of(&disk, 1), Digest::of(&noise(0, 3 * BLOCK)));
    disk.unlink(copy(1)).unwrap();
    assert_eq!(disk.stacks().unwrap(), []);
    assert!(bytes_of(opened.content.as_ref()) == bytes);
}

#[test]
fn file_that_an_application_may_hold_does_not_become_a_base() {
    let (_dir, disk) = disk();
    let bytes = noise(0, 3 * BLOCK);
    (1..=4).for_each(|number| drop(put(&disk, copy(number), &bytes)));
    disk.hand_out(copy(1)).unwrap().unwrap();
    disk.expose(copy(2), "stale", 0).unwrap();
    disk.twin(copy(3), copy(5), 0).unwrap();
    let takes_patch = |disk: &Disk, number| disk.patch(copy(number), one_page_at(0), stack(9), 0).unwrap().is_some();
    assert!(!takes_patch(&disk, 1) && !takes_patch(&disk, 2) && !takes_patch(&disk, 3));
    assert!(!takes_patch(&restart(&disk), 4), "an earlier process may have handed it out");
    assert!(takes_patch(&disk, 4));
}

#[test]
fn patch_follows_a_torn_one() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    File::options().append(true).open(disk.patches(stack(2))).unwrap().write_all(&noise(7, 5000)).unwrap();
    let disk = restart(&disk);
    derive(&disk, (2, 3), &mut bytes, &one_page_at(PAGE)).unwrap();
    assert_eq!(digest_of(&restart(&disk), 3), Digest::of(&bytes));
}

#[test]
fn stack_has_one_writer_at_a_time() {
    let (_dir, disk) = disk();
    two_copies(&disk);
    let writer = || disk.patch(copy(2), one_page_at(0), stack(9), 0).unwrap();
    let first = writer().unwrap();
    assert!(writer().is_none());
    assert_eq!(kind_of(first.finish()), ErrorKind::InvalidInput, "the data is missing");
    assert_eq!(kind_of(writer().unwrap().append(&[0; PAGE_BYTES + 1])), ErrorKind::InvalidInput);
}

#[test]
fn flipped_bit_beside_an_edit_does_not_enter_a_version() {
    // The first block has cached units, the second has none, and the size of the third changes.
    for (block, size) in [(0, 3 * BLOCK), (1, 3 * BLOCK), (2, 3 * BLOCK - 1)] {
        let (_dir, disk) = disk();
        let mut bytes = two_copies(&disk);
        flip(&disk.base(stack(2)), block * BLOCK + 2 * PAGE);
        let patch = Patch::checked(size, vec![Edit::data(block * BLOCK + PAGE..block * BLOCK + PAGE + 1)]).unwrap();
        assert_eq!(kind_of(derive(&disk, (2, 3), &mut bytes, &patch)), ErrorKind::InvalidData, "block {block}");
        let Damage { copies, blocks, is_anywhere, .. } = disk.next_damage().unwrap();
        assert_eq!((copies, blocks, is_anywhere), (vec![copy(1), copy(2)], [block].into(), false));
        assert!(!disk.can_patch(copy(2)));
    }
}

#[test]
fn damaged_record_spoils_only_its_descendants() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    derive(&disk, (2, 3), &mut bytes, &one_page_at(PAGE)).unwrap();
    let record = disk.read_info(copy(2)).unwrap().position.unwrap().record;
    flip(&disk.patches(stack(2)), u64::from(record) * PAGE + 20);
    assert_eq!(kind_of(disk.open_to_verify(copy(2))), ErrorKind::InvalidData);
    assert_eq!(kind_of(disk.open_to_verify(copy(3))), ErrorKind::InvalidData);
    assert_eq!(digest_of(&disk, 1), Digest::of(&noise(0, 3 * BLOCK)));
}

#[test]
fn version_with_another_digest_is_not_published() {
    let (_dir, disk) = disk();
    two_copies(&disk);
    let version = disk.patch(copy(2), Patch::checked(9, Vec::new()).unwrap(), stack(9), 0).unwrap().unwrap().finish();
    assert_eq!(kind_of(disk.publish_patched(version.unwrap(), &toc(copy(3), b"other"))), ErrorKind::InvalidData);
    assert_eq!(kind_of(disk.read_info(copy(3))), ErrorKind::NotFound);
}

#[test]
fn renewed_copy_stays_patched() {
    let (_dir, disk) = disk();
    let bytes = two_copies(&disk);
    let later = Toc { until: LogTime(60), ..toc(copy(2), &bytes) };
    disk.publish(&later).unwrap();
    assert_eq!(restart(&disk).read_toc(copy(2)).unwrap(), later);
    assert_eq!(disk.hand_out(copy(2)).unwrap(), None);
}

#[test]
fn copy_that_is_made_plain_leaves_its_stack() {
    let (_dir, disk) = disk();
    let bytes = two_copies(&disk);
    disk.make_plain(copy(2), copy(9), write_out(&disk, 9, &bytes)).unwrap();
    disk.unlink(copy(1)).unwrap();
    assert_eq!(disk.stacks().unwrap(), []);
    assert!(fs::read(disk.hand_out(copy(2)).unwrap().unwrap()).unwrap() == bytes);
    assert_eq!(scanned(&disk).unwrap(), [toc(copy(2), &bytes)]);
}

#[test]
fn compaction_moves_the_newest_copy_to_a_new_base() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    assert_eq!(disk.next_to_compact(), None);
    derive(&disk, (2, 3), &mut bytes, &Patch::checked(3 * BLOCK, vec![Edit::data(0..2 * BLOCK)]).unwrap()).unwrap();
    assert_eq!((disk.next_to_compact(), disk.copies_in(stack(2))[0]), (Some(stack(2)), copy(3)));

    let table = write_out(&disk, 9, &bytes);
    let writer = disk.patch_written(copy(9), table, Patch::checked(3 * BLOCK, Vec::new()).unwrap(), stack(9));
    disk.move_patched(copy(3), &mut writer.unwrap().finish().unwrap()).unwrap();
    let second = disk.read_info(copy(2)).unwrap().digest;
    disk.unlink_all(&[copy(1), copy(2)]).unwrap();
    let changes = |disk: &Disk| disk.open_copy(copy(3)).unwrap().patched.unwrap().1.changes_since(second, 9).unwrap();
    assert_eq!(changes(&disk).unwrap().edits(), [Edit::data(0..2 * BLOCK)], "the last patches are still known");
    assert_eq!((disk.stacks().unwrap(), disk.next_to_compact()), (vec![stack(9)], None));
    assert_eq!(digest_of(&restart(&disk), 3), Digest::of(&bytes));
}

#[test]
fn tiny_state_is_due_only_after_the_grace_and_takes_hundreds_of_patches() {
    let (_dir, disk) = disk();
    disk.set_compaction_grace(64 * PAGE);
    let mut bytes = noise(0, PAGE);
    put(&disk, copy(1), &bytes);
    let patch = Patch::checked(PAGE, vec![Edit::data(0..1)]).unwrap();
    for child in 2..=200 {
        derive(&disk, (child - 1, child), &mut bytes, &patch).unwrap();
        // Each copy takes a page and a record.
        assert_eq!(disk.count_to_compact(), usize::from(child > 32), "copy {child}");
    }
}

#[test]
fn abandoned_patch_makes_a_stack_due() {
    let (_dir, disk) = disk();
    two_copies(&disk);
    let patch = Patch::checked(3 * BLOCK, vec![Edit::data(0..3 * BLOCK)]).unwrap();
    disk.patch(copy(2), patch, stack(9), 0).unwrap().unwrap().append(&noise(1, 2 * BLOCK)).unwrap();
    assert_eq!(disk.next_to_compact(), Some(stack(2)));
}

#[test]
fn recent_copies_open_without_their_records() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    derive(&disk, (2, 3), &mut bytes, &one_page_at(PAGE)).unwrap();
    let restarted = restart(&disk);
    restarted.open_copy(copy(2)).unwrap();
    flip(&disk.patches(stack(2)), 20);
    assert!((1..=3).all(|number| disk.open_copy(copy(number)).is_ok()) && restarted.open_copy(copy(2)).is_ok());
    assert_eq!(kind_of(disk.open_to_verify(copy(2))), ErrorKind::InvalidData);
}

#[test]
fn damage_outlives_restarts_until_the_other_copies_are_checked() {
    let (_dir, mut disk) = disk();
    two_copies(&disk);
    disk.report_damage(stack(2), Some(1));
    disk.quarantine(copy(2)).unwrap();
    for _ in 0..2 {
        disk.forget(copy(2)).unwrap();
        disk = restart(&disk);
        assert!(disk.next_damage().is_some_and(|damage| damage.is_anywhere && damage.copies.contains(&copy(1))));
    }
    disk.end_check(stack(2));
    disk.forget(copy(2)).unwrap();
    assert_eq!(restart(&disk).next_damage(), None);
}

#[test]
fn quarantined_copy_keeps_its_stack_until_it_is_forgotten() {
    for is_toc_damaged in [false, true] {
        let (_dir, disk) = disk();
        two_copies(&disk);
        disk.unlink(copy(1)).unwrap();
        if is_toc_damaged {
            flip(&disk.toc(copy(2)), 30);
        } else {
            disk.quarantine(copy(2)).unwrap();
        }
        let disk = restart(&restart(&disk));
        assert_eq!((disk.quarantined().unwrap(), disk.stacks().unwrap()), ([copy(2)].into(), vec![stack(2)]));
        disk.forget(copy(2)).unwrap();
        assert_eq!(disk.stacks().unwrap(), []);
    }
}

#[test]
fn scan_removes_the_remains_of_interrupted_changes() {
    let (_dir, disk) = disk();
    two_copies(&disk);
    fs::hard_link(disk.base(stack(2)), disk.seg(copy(1))).unwrap();
    fs::write(disk.base(stack(7)), "a base without patches").unwrap();
    let disk = restart(&disk);
    assert_eq!((disk.seg(copy(1)).exists(), disk.stacks().unwrap()), (false, vec![stack(2)]));

    fs::remove_file(disk.base(stack(2))).unwrap();
    assert!(!disk.has_bytes(copy(2)).unwrap());
    let disk = restart(&disk);
    assert_eq!((scanned(&disk).unwrap(), disk.stacks().unwrap()), (vec![], vec![]));
}

#[test]
fn verification_skips_only_the_blocks_of_an_ancestor() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    derive(&disk, (2, 3), &mut bytes, &one_page_at(2 * BLOCK)).unwrap();
    let position = |number| disk.read_info(copy(number)).unwrap().position;
    let blocks = |number, verified| disk.open_to_verify(copy(number)).unwrap().blocks_to_verify(verified).unwrap();
    assert_eq!(blocks(3, position(2)), [2]);
    assert_eq!(blocks(3, position(1)), [0, 2]);
    assert_eq!(blocks(2, position(3)), [0, 1, 2]);
    assert_eq!(blocks(3, position(2).map(|at| Position { stack: stack(9), ..at })), [0, 1, 2]);
}
