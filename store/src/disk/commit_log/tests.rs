//! Commit logs in a real directory. Record `n` sets byte `n` to `n`, and a part has four records.

use std::io::ErrorKind;
use std::ops::RangeInclusive;

use uuid::Uuid;

use crate::commit_log::LogBase;
use crate::digest::Digest;
use crate::disk::{Disk, LogHeader, LogWriter, decode_patch_file, encode_patch_file};
use crate::id::{ClusterId, CommitLogId, SegmentId};
use crate::patch::{DataPatch, Edit, PAGE_BYTES, Patch};
use crate::segment::Version;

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
        let mut writer = LogWriter::create(&disk, first, 4 * PAGE_BYTES, 0).unwrap();
        for n in 1..=count {
            writer.append(&disk, &patch_file(n.into(), &[n]), base(u64::from(n).saturating_sub(lag)), 0).unwrap();
        }
        Self { _dir: dir, disk, writer }
    }

    fn found(&self) -> Option<u64> {
        self.disk.find_logs().unwrap()[0].last.map(|last| last.position)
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
    keeper.damage(4);
    assert_eq!(keeper.found(), Some(6));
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
    assert!(keeper.disk.find_logs().unwrap().is_empty());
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
