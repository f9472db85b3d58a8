//! Tests of the copies that 0.3.0 has left with only a note. `compat::released_data` opens one that it really wrote.

use super::*;
use crate::disk::stack::tail::{NOTE_AT, NOTE_KIND, Note, TAIL_BYTES, TAIL_KIND};
use crate::record::encode;

const TAIL: Tail = Tail { from: 0, secret: Uuid::max() };

fn write_tail(disk: &Disk, tail: Tail) {
    let mut half = encode(TAIL_KIND, &tail).unwrap();
    half.resize(TAIL_BYTES / 2, 0);
    fs::write(disk.tail(stack(2)), half.repeat(2)).unwrap();
}

/// Stores four copies, of which the last two have only a note. Returns the bytes of the last one.
fn two_notes(disk: &Disk) -> Vec<u8> {
    let mut bytes = two_copies(disk);
    (3..=4).for_each(|child| derive(disk, (child - 1, child), &mut bytes, &one_page_at(PAGE)).unwrap());
    let mut patches = fs::read(disk.patches(stack(2))).unwrap();
    for copy in [3, 4].map(copy) {
        let info = disk.read_info(copy).unwrap();
        let first = info.position.unwrap().record - 1;
        let pages = &mut patches[first as usize * PAGE_BYTES..][..2 * PAGE_BYTES];
        let note = Note { info, first, checksum: crc32c::crc32c(pages) };
        let sealed = encode(NOTE_KIND, &(&note, TAIL.seal(&note).unwrap())).unwrap();
        pages[PAGE_BYTES + NOTE_AT..][..sealed.len()].copy_from_slice(&sealed);
        fs::remove_file(disk.toc(copy)).unwrap();
    }
    fs::write(disk.patches(stack(2)), patches).unwrap();
    write_tail(disk, TAIL);
    bytes
}

/// Reads the directory like `cairnd fsck`.
fn surveyed(disk: &Disk) -> Disk {
    let disk = Disk::open(disk.dir()).unwrap();
    disk.survey(&mut |_| Ok(())).unwrap();
    disk
}

#[test]
fn noted_copy_opens_before_and_after_its_conversion() {
    let (_dir, disk) = disk();
    let digest = Digest::of(&two_notes(&disk));
    let toc_and_tail = || [disk.toc(copy(4)).exists(), disk.tail(stack(2)).exists()];
    assert_eq!(digest_of(&surveyed(&disk), 4), digest);
    assert_eq!(scanned(&Disk::open(disk.dir()).unwrap()).unwrap().len(), 4);
    assert_eq!(toc_and_tail(), [false, true]);
    restart(&disk).convert_tails().unwrap();
    assert_eq!(toc_and_tail(), [true, false]);
    assert_eq!(digest_of(&restart(&disk), 4), digest);
}

#[test]
fn note_counts_only_with_its_pages_and_its_secret() {
    let (_dir, disk) = disk();
    two_notes(&disk);
    let patches = disk.patches(stack(2));
    flip(&patches, fs::metadata(&patches).unwrap().len() - PAGE - 1);
    flip(&disk.tail(stack(2)), 20);
    assert_eq!([3, 4].map(|number| surveyed(&disk).is_noted(copy(number))), [true, false]);
    write_tail(&disk, Tail { secret: Uuid::nil(), ..TAIL });
    assert!(!surveyed(&disk).is_noted(copy(3)));
}

#[test]
fn quarantined_copy_does_not_return_from_its_note() {
    let (_dir, disk) = disk();
    two_notes(&disk);
    let disk = restart(&disk);
    disk.quarantine(copy(3)).unwrap();
    disk.forget(copy(3)).unwrap();
    assert_eq!(restart(&disk).read_info(copy(3)).unwrap_err().kind(), ErrorKind::NotFound);
}
