//! Tests of the copies that have only a note.

use super::*;
use crate::name::Name;

/// Stores copy `child` as a patch of the copy before it, under the longest name.
fn note(disk: &Disk, child: u128, bytes: &mut Vec<u8>) {
    let patch = one_page_at(child as u64 * PAGE);
    let data = change(bytes, &patch, child as u64);
    let mut writer = disk.patch(copy(child - 1), patch, stack(9), 0).unwrap().unwrap();
    writer.append(&data).unwrap();
    let toc = Toc { name: "n".repeat(Name::MAX_BYTES).parse().unwrap(), ..toc(copy(child), bytes) };
    disk.publish_noted(writer.finish().unwrap(), &toc, Uuid::from_u128(child)).unwrap();
}

fn exists(disk: &Disk, number: u128) -> bool {
    disk.read_info(copy(number)).is_ok()
}

#[test]
fn copy_gets_a_toc_only_if_it_outlives_two_shortenings() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    (3..=4).for_each(|child| note(&disk, child, &mut bytes));
    disk.unlink(copy(3)).unwrap();
    disk.shorten_tails().unwrap();
    let restarted = restart(&disk);
    assert!(!exists(&restarted, 3) && !disk.toc(copy(4)).exists());
    assert_eq!(digest_of(&restarted, 4), Digest::of(&bytes));
    disk.shorten_tails().unwrap();
    assert!(disk.toc(copy(4)).exists() && !disk.tail(stack(2)).exists());
}

#[test]
fn note_counts_only_with_its_pages_and_its_secret() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    (3..=4).for_each(|child| note(&disk, child, &mut bytes));
    let record = disk.read_info(copy(4)).unwrap().position.unwrap().record;
    flip(&disk.patches(stack(2)), u64::from(record) * PAGE - 1);
    flip(&disk.tail(stack(2)), 20);
    assert_eq!([3, 4].map(|number| exists(&restart(&disk), number)), [true, false]);
    fs::write(disk.tail(stack(2)), Tail { from: 0, secret: Uuid::nil() }.encode().unwrap()).unwrap();
    assert!(!exists(&restart(&disk), 3));
}

#[test]
fn quarantined_copy_does_not_return_from_its_note() {
    let (_dir, disk) = disk();
    note(&disk, 3, &mut two_copies(&disk));
    disk.quarantine(copy(3)).unwrap();
    disk.forget(copy(3)).unwrap();
    assert!(!exists(&restart(&disk), 3));
}

#[test]
fn compaction_waits_only_while_a_stack_has_a_tail() {
    let (_dir, disk) = disk();
    let mut bytes = two_copies(&disk);
    derive(&disk, (2, 3), &mut bytes, &Patch::checked(3 * BLOCK, vec![Edit::data(0..2 * BLOCK)]).unwrap()).unwrap();
    note(&disk, 4, &mut bytes);
    assert_eq!(disk.next_to_compact(3 * BLOCK), None);
    (0..2).for_each(|_| disk.shorten_tails().unwrap());
    assert_eq!(disk.next_to_compact(3 * BLOCK), Some(stack(2)));
}
