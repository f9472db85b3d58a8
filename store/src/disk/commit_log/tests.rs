//! Commit logs in a real directory. Record `n` sets byte `n` to `n`, and a part has four records.

use std::io::ErrorKind;
use std::ops::RangeInclusive;

use uuid::Uuid;

use crate::commit_log::{LogBase, LogClosure};
use crate::digest::Digest;
use crate::disk::{Disk, LogDamage, LogHeader, LogWriter, decode_patch_file, encode_patch_file};
use crate::id::{ClusterId, CommitLogId, SegmentId};
use crate::patch::{DataPatch, Edit, PAGE_BYTES, Patch};
use crate::segment::Version;

const PART_BYTES: usize = 4 * PAGE_BYTES;

struct Keeper {
    _dir: tempfile::TempDir,
    disk: Disk,
    writer: LogWriter,
}

fn base(position: u64) -> LogBase {
    LogBase { version: Version(1), digest: Digest::of(b""), position }
}

fn patch_file(at: u64, data: &[u8]) -> Vec<u8> {
    let patch = Patch::checked(1 << 30, vec![Edit::data(at..at + data.len() as u64)]).unwrap();
    encode_patch_file(&DataPatch::new(patch, data).unwrap()).unwrap()
}

impl Keeper {
    /// Appends `count` records, with a base that is `lag` records behind.
    fn with(count: u8, lag: u64) -> Self {
        let (dir, id) = (tempfile::tempdir().unwrap(), Uuid::from_u128(1));
        let disk = Disk::unchecked(dir.path());
        std::fs::create_dir(disk.segments()).unwrap();
        let first = LogHeader {
            log: CommitLogId(id),
            cluster: ClusterId(id),
            segment: SegmentId(id),
            position: 0,
            base: base(0),
        };
        let mut writer = LogWriter::create(&disk, first, PART_BYTES, 0).unwrap();
        for n in 1..=count {
            writer.append(&disk, &patch_file(n.into(), &[n]), base(u64::from(n).saturating_sub(lag)), 0).unwrap();
        }
        Self { _dir: dir, disk, writer }
    }

    fn found(&self) -> Option<u64> {
        self.disk.find_logs(PART_BYTES).unwrap()[0].last.map(|last| last.position)
    }

    fn found_damage(&self) -> Option<LogDamage> {
        self.disk.find_logs(PART_BYTES).unwrap()[0].damage
    }

    fn resize(&self, number: usize, bytes: usize) {
        let path = self.disk.log_part(self.writer.files().log, number);
        let file = std::fs::File::options().write(true).create(true).truncate(false).open(path).unwrap();
        file.set_len(bytes as u64).unwrap();
    }

    fn read(&self, positions: RangeInclusive<u64>) -> Result<Vec<u8>, ErrorKind> {
        let file = self.disk.read_log(self.writer.files(), positions).map_err(|error| error.kind())?;
        Ok(decode_patch_file(&file).unwrap().data.concat())
    }

    fn damage(&self, position: usize) {
        let path = self.disk.log_part(self.writer.files().log, position / 4);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[position % 4 * PAGE_BYTES + 20] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }
}

#[test]
fn parts_are_recycled_and_keep_every_record_after_the_base() {
    let keeper = Keeper::with(101, 6);
    assert_eq!((keeper.writer.files().parts, keeper.found()), (3, Some(101)));
    assert_eq!(keeper.read(96..=101), Ok(Vec::from_iter(96..=101)));
    assert_eq!(keeper.read(1..=101), Err(ErrorKind::InvalidData));
}

#[test]
fn torn_last_record_ends_the_log_but_a_rotten_earlier_one_fails_its_fold() {
    let keeper = Keeper::with(7, 99);
    keeper.damage(7);
    assert_eq!(keeper.found_damage(), None);
    keeper.damage(4);
    assert_eq!((keeper.found(), keeper.found_damage()), (Some(6), Some(LogDamage::Gap(4))));
    assert_eq!(keeper.read(1..=6), Err(ErrorKind::InvalidData));
    assert_eq!(keeper.read(5..=6), Ok(vec![5, 6]));
}

#[test]
fn empty_log_has_a_length_and_one_without_a_part_has_none() {
    assert_eq!(Keeper::with(0, 0).found(), Some(0));
    let keeper = Keeper::with(9, 99);
    std::fs::remove_file(keeper.disk.log_part(keeper.writer.files().log, 1)).unwrap();
    assert_eq!(keeper.found(), None);
    keeper.disk.remove_log(keeper.writer.files()).unwrap();
    assert!(keeper.disk.find_logs(PART_BYTES).unwrap().is_empty());
}

#[test]
fn record_that_is_invalid_or_leaves_no_room_for_its_fold_is_not_appended() {
    let mut keeper = Keeper::with(3, 99);
    let mut append =
        |file: &[u8], spare| keeper.writer.append(&keeper.disk, file, base(0), spare).unwrap_err().kind();
    assert_eq!(append(&[patch_file(4, &[4]), vec![0]].concat(), 0), ErrorKind::InvalidData);
    assert_eq!(append(&patch_file(4, &[4]), u64::MAX), ErrorKind::StorageFull);
    assert_eq!(keeper.found(), Some(3));
}

#[test]
fn shortened_part_is_damage_but_an_unfinished_new_one_is_not() {
    for count in 0..40 {
        let keeper = Keeper::with(count, 6);
        for bytes in [0, 1, PAGE_BYTES, PART_BYTES] {
            keeper.resize(keeper.writer.files().parts, bytes);
            assert_eq!((keeper.found(), keeper.found_damage()), (Some(count.into()), None), "{count} {bytes}");
        }
    }
    for (number, bytes) in [(2, 100), (2, PAGE_BYTES), (2, 2 * PAGE_BYTES + 1), (1, 0)] {
        let keeper = Keeper::with(10, 99);
        keeper.resize(number, bytes);
        assert_eq!(keeper.found_damage(), Some(LogDamage::Truncated { number, bytes }));
    }
}

#[test]
fn closure_is_found_until_it_is_removed() {
    let keeper = Keeper::with(1, 0);
    let LogHeader { log, segment, .. } = keeper.writer.last();
    let closure = LogClosure { log, segment, position: 7, keepers: Vec::new() };
    keeper.disk.write_log_closure(&closure).unwrap();
    assert_eq!((keeper.disk.find_log_closures().unwrap(), keeper.found()), (vec![closure], Some(1)));
    keeper.disk.remove_log_closure(log).unwrap();
    assert_eq!(keeper.disk.find_log_closures().unwrap(), []);
}
