//! Tests of the journal. Files are cut and deleted by hand, as a power cut would leave them.

use super::*;

fn small(number: u128, bytes: &[u8]) -> SmallCopy {
    SmallCopy { toc: toc(copy(number), bytes), holes: Holes::default(), bytes: bytes.to_vec() }
}

/// Appends the copies to a new part, and returns its path.
fn journal(disk: &Disk, copies: &[SmallCopy]) -> PathBuf {
    let mut part = disk.begin_part(copies[0].toc.copy).unwrap();
    part.append(&copies.iter().collect::<Vec<_>>()).unwrap();
    part.close()
}

fn restored(disk: &Disk) -> Vec<SmallCopy> {
    let read = |toc: Toc| SmallCopy { bytes: fs::read(disk.seg(toc.copy)).unwrap(), holes: Holes::default(), toc };
    scanned(disk).unwrap().into_iter().map(read).collect()
}

#[test]
fn start_restores_missing_and_torn_files_and_empties_the_journal() {
    let (_dir, disk) = disk();
    let copies = [small(1, b"never written"), small(2, b"torn bytes"), small(3, b"torn table"), small(4, b"")];
    let part = journal(&disk, &copies);
    copies[1..].iter().for_each(|copy| disk.write_unsynced(copy).unwrap());
    for path in [disk.seg(copy(2)), disk.toc(copy(3))] {
        fs::remove_file(&path).unwrap();
        fs::write(&path, [0; 3]).unwrap();
    }
    assert_eq!(disk.journalled().unwrap().len(), 4);
    assert_eq!(restored(&disk), copies);
    assert!(!part.exists() && disk.quarantined().unwrap().is_empty());
}

#[test]
fn part_that_is_torn_anywhere_yields_its_whole_entries() {
    let (_dir, disk) = disk();
    let copies = [small(1, b"first"), small(2, b"second")];
    let part = journal(&disk, &copies);
    let (whole, first) = (fs::read(&part).unwrap(), copies[0].record().unwrap().len() + 5);
    for at in 0..whole.len() {
        let zeroed = [&whole[..at], &vec![0; whole.len() - at]].concat();
        for torn in [&whole[..at], &zeroed] {
            fs::write(&part, torn).unwrap();
            assert_eq!(disk.journalled().unwrap().len(), usize::from(at >= first), "torn at byte {at}");
        }
    }
}

#[test]
fn corrupt_bytes_of_one_entry_do_not_hide_the_next() {
    let (_dir, disk) = disk();
    let copies = [SmallCopy { bytes: b"FIRST".to_vec(), ..small(1, b"first") }, small(2, b"second")];
    journal(&disk, &copies);
    assert_eq!(restored(&disk), copies[1..]);
}

#[test]
fn replay_keeps_a_renewed_receipt_and_the_quarantine() {
    let (_dir, disk) = disk();
    let copies = [small(1, b"renewed"), small(2, b"quarantined")];
    journal(&disk, &copies);
    copies.iter().for_each(|copy| disk.write_unsynced(copy).unwrap());
    let renewed = Toc { until: LogTime(99), ..copies[0].toc.clone() };
    disk.publish(&renewed).unwrap();
    disk.quarantine(copy(2)).unwrap();
    assert_eq!(scanned(&disk).unwrap(), [renewed]);
}

#[test]
fn retired_part_brings_no_deleted_copy_back() {
    let (_dir, disk) = disk();
    let copies = [small(1, b"deleted"), small(2, b"kept")];
    let part = journal(&disk, &copies);
    copies.iter().for_each(|copy| disk.write_unsynced(copy).unwrap());
    disk.unlink(copy(1)).unwrap();
    disk.retire_part(&part, &[copy(1), copy(2)]).unwrap();
    assert_eq!(restored(&disk), copies[1..]);
}

#[test]
fn deferred_copy_gets_its_files_when_it_is_opened_or_its_part_is_retired() {
    let (_dir, disk) = disk();
    let copies = [small(1, b"opened"), small(2, b"deleted"), small(3, b"renewed"), small(4, b"untouched")];
    let mut part = disk.begin_part(copy(9)).unwrap();
    for batch in copies.chunks(2) {
        let places = part.append(&[&batch[0], &batch[1]]).unwrap();
        batch.iter().zip(places).for_each(|(copy, place)| disk.defer(copy, place));
    }
    let have_files = || [1, 2, 3, 4].map(|number| disk.toc(copy(number)).exists());
    assert_eq!(disk.read_toc(copy(4)).unwrap(), copies[3].toc);
    assert_eq!(disk.check_unused(copy(4)).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(have_files(), [false; 4]);

    assert_eq!(disk.open_plain(copy(1)).unwrap().size(), 6);
    disk.unlink(copy(2)).unwrap();
    disk.publish(&copies[2].toc).unwrap();
    assert_eq!(have_files(), [true, false, true, false]);
    disk.retire_part(&part.close(), &[1, 2, 3, 4].map(copy)).unwrap();
    assert_eq!(restored(&disk), [0, 2, 3].map(|index| copies[index].clone()));
}

#[test]
fn part_of_any_length_is_read_one_entry_at_a_time() {
    /// An endless part.
    struct Repeating(io::Cursor<Vec<u8>>);
    impl Read for Repeating {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.set_position(self.0.position() % self.0.get_ref().len() as u64);
            self.0.read(buffer)
        }
    }
    let entry = small(1, &vec![7; BLOCK_BYTES]);
    let mut part = Repeating(io::Cursor::new([entry.record().unwrap(), entry.bytes.clone()].concat()));
    assert!((0..3).all(|_| SmallCopy::read(&mut part).unwrap().as_ref() == Some(&entry)));
    let large = small(2, &vec![7; BLOCK_BYTES + 1]);
    let mut part = Repeating(io::Cursor::new(large.record().unwrap()));
    assert_eq!(SmallCopy::read(&mut part).unwrap(), None);
}

#[test]
fn entry_format_is_stable() {
    let entry = SmallCopy { holes: Holes::checked(3, std::iter::once(1..2).collect()).unwrap(), ..small(1, b"a\0c") };
    let (record, toc) = (entry.record().unwrap(), record::encode(TOC_KIND, &entry.toc).unwrap());
    assert_eq!(&record[..6], b"CJNL\x01\x00");
    assert_eq!(record[record::HEADER_BYTES..], [&toc[record::HEADER_BYTES..], &[1, 1, 2]].concat());
}

#[test]
fn small_copies_of_one_moment_share_a_directory_that_changes_over_time() {
    let (_dir, disk) = disk();
    let shard = |millis: u128, random: u128| disk.shard(small_copy_id(copy((millis << 80) + random)));
    assert_eq!(shard(0, 1), shard(4000, 2));
    let hourly: std::collections::BTreeSet<_> = (0..1000).map(|hour| shard(hour * 3_600_000, 1)).collect();
    assert!(hourly.len() > 200, "{}", hourly.len());
}
