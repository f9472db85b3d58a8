//! Tests of `Disk` on the real file system, in a temporary directory.

mod journal;
mod scan;
mod spool;

use std::io::{ErrorKind, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustix::io::{Errno, ReadWriteFlags, preadv2};
use tempfile::TempDir;
use uuid::Uuid;

use super::Overwriter;
use super::*;
use crate::digest::{BLOCK_BYTES, TableBuilder};
use crate::id::{ClusterId, CopyId, Incarnation, NodeId, SegmentId};
use crate::record;
use crate::segment::{Epoch, Version};
use crate::time::LogTime;

const MARK: Incarnation = Incarnation(Uuid::from_u128(0xca12));

pub(super) fn disk() -> (TempDir, Disk) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::create(dir.path(), MARK).unwrap();
    (dir, disk)
}

pub(super) fn scanned(disk: &Disk) -> io::Result<Vec<Toc>> {
    let mut found = Vec::new();
    disk.scan(&mut |info| found.push(info.copy))?;
    found.into_iter().map(|copy| disk.read_toc(copy)).collect()
}

pub(super) fn copy(number: u128) -> CopyId {
    CopyId(Uuid::from_u128(0x0192_0000_0000_7000_8000_0000_0000_0000 + number))
}

pub(super) fn toc(id: CopyId, bytes: &[u8]) -> Toc {
    let mut builder = TableBuilder::new(bytes.len() as u64);
    bytes.chunks(BLOCK_BYTES).for_each(|block| builder.push(block));
    let table = builder.finish().unwrap();
    Toc {
        cluster: ClusterId(Uuid::from_u128(1)),
        node: NodeId(2),
        copy: id,
        segment: SegmentId(Uuid::from_u128(3)),
        name: "db/main".parse().unwrap(),
        version: Version(4),
        epoch: Epoch(5),
        digest: table.digest(),
        table,
        until: LogTime(6),
    }
}

pub(super) fn put(disk: &Disk, id: CopyId, bytes: &[u8]) -> Toc {
    let mut writer = disk.create_copy(id, bytes.len() as u64, Allocation::full()).unwrap();
    bytes.chunks(1000).for_each(|part| writer.append(part).unwrap());
    writer.sync().unwrap();
    let toc = toc(id, bytes);
    disk.publish(&toc).unwrap();
    toc
}

pub(super) fn bytes_of(source: &dyn ReadAt) -> Vec<u8> {
    let mut bytes = vec![0; source.size() as usize];
    source.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn toc_path(disk: &Disk, id: CopyId) -> PathBuf {
    disk.seg(id).with_extension("toc")
}

/// Returns every file under `dir` with its contents, sorted by path.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push((path.clone(), fs::read(&path).unwrap()));
        }
    }
    found.sort();
    found
}

pub(super) fn kind_of<T>(result: io::Result<T>) -> ErrorKind {
    result.err().expect("the operation fails").kind()
}

#[test]
fn open_fails_if_quarantine_is_on_another_file_system() {
    let (dir, _) = disk();
    Disk::open(dir.path()).unwrap();
    let quarantine = dir.path().join("quarantine");
    fs::remove_dir(&quarantine).unwrap();
    // `/proc` is always a different file system.
    symlink("/proc", &quarantine).unwrap();
    let error = Disk::open(dir.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::CrossesDevices, "{error}");
}

#[test]
fn copy_is_written_read_republished_and_unlinked() {
    let (dir, disk) = disk();
    let bytes: Vec<u8> = (0..BLOCK_BYTES + 77).map(|i| (i % 251) as u8).collect();
    let whole = put(&disk, copy(0xab), &bytes);
    let empty = put(&disk, copy(0xcd), &[]);
    assert!(dir.path().join("segments/ab").join(format!("{}.seg", copy(0xab))).exists());

    let disk = Disk::open(dir.path()).unwrap();
    assert_eq!(disk.read_toc(copy(0xab)).unwrap(), whole);
    let opened = disk.open_plain(copy(0xab)).unwrap();
    assert_eq!(bytes_of(&*opened), bytes);
    assert_eq!(kind_of(opened.read_exact_at(&mut [0; 2], opened.size() - 1)), ErrorKind::UnexpectedEof);
    assert_eq!(scanned(&disk).unwrap(), [whole.clone(), empty]);

    let later = Toc { until: LogTime(60), ..whole };
    disk.publish(&later).unwrap();
    assert_eq!(disk.read_toc(copy(0xab)).unwrap(), later);

    disk.unlink(copy(0xab)).unwrap();
    disk.unlink(copy(0xab)).unwrap();
    assert_eq!(kind_of(disk.read_toc(copy(0xab))), ErrorKind::NotFound);
    assert_eq!(kind_of(disk.open_plain(copy(0xab))), ErrorKind::NotFound);
    assert_eq!(scanned(&disk).unwrap().len(), 1);
}

/// A file system on which some directory entries are unreadable.
#[derive(Debug)]
struct Damaged {
    files: real::RealFileSystem,
    /// Suffix of the unreadable names.
    lost: &'static str,
}

impl Damaged {
    fn check<'a>(&self, path: &'a Path) -> io::Result<&'a Path> {
        let is_lost = path.to_str().unwrap().ends_with(self.lost) && path.exists();
        if is_lost { Err(Errno::UCLEAN.into()) } else { Ok(path) }
    }
}

impl FileSystem for Damaged {
    fn write_small(&self, path: &Path, bytes: &[u8], holes: &Holes) -> io::Result<()> {
        self.files.write_small(self.check(path)?, bytes, holes)
    }

    fn appender(&self, path: &Path) -> io::Result<Box<dyn Appender>> {
        self.files.appender(self.check(path)?)
    }

    fn extend(&self, path: &Path) -> io::Result<Box<dyn Appender>> {
        self.files.extend(self.check(path)?)
    }

    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn Overwriter>> {
        self.files.overwrite(self.check(path)?)
    }

    fn edit(&self, path: &Path) -> io::Result<Box<dyn Editor>> {
        self.files.edit(self.check(path)?)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.files.exists(self.check(path)?)
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        self.files.size(self.check(path)?)
    }

    fn links(&self, path: &Path) -> io::Result<u64> {
        self.files.links(self.check(path)?)
    }

    fn list(&self, folder: &Path) -> io::Result<Names> {
        self.files.list(folder)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn ReadAt>> {
        self.files.open(self.check(path)?)
    }

    fn read(&self, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
        self.files.read(self.check(path)?, bytes_max)
    }

    fn stream(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.files.stream(self.check(path)?)
    }

    fn create(&self, path: &Path, size: u64, allocation: Allocation) -> io::Result<Box<dyn NewFile>> {
        self.files.create(path, size, allocation)
    }

    fn draft(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        self.files.draft(path)
    }

    fn share(&self, source: &dyn ReadAt, path: &Path, spare: u64) -> io::Result<Option<Box<dyn NewFile>>> {
        self.files.share(source, path, spare)
    }

    fn sync(&self, opened: &dyn ReadAt) -> io::Result<()> {
        self.files.sync(opened)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(self.check(from)?, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(self.check(path)?)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.files.sync_folder(folder)
    }

    fn space(&self, folder: &Path) -> io::Result<Space> {
        self.files.space(folder)
    }
}

#[test]
fn unreadable_file_counts_as_corrupt_and_blocks_nothing() {
    for lost in [".seg", ".toc"] {
        let (dir, healthy) = disk();
        put(&healthy, copy(1), b"one");
        let disk = Disk::over(Arc::new(Damaged { files: real::RealFileSystem, lost }), dir.path());
        let read = disk.read_toc(copy(1)).map(drop).and_then(|()| disk.open_plain(copy(1)).map(drop));
        assert_eq!(kind_of(read), ErrorKind::InvalidData, "{lost}");
        disk.quarantine(copy(1)).unwrap();
        assert!(disk.quarantined().unwrap().contains(&copy(1)));
        // A file that cannot be moved stays in place and does not fail the start-up scan.
        assert!(healthy.seg(copy(1)).with_extension(&lost[1..]).exists());
        assert_eq!(scanned(&disk).unwrap(), []);
        disk.forget(copy(1)).unwrap();
        assert_eq!(scanned(&disk).unwrap(), []);

        put(&healthy, copy(2), b"two");
        disk.unlink(copy(2)).unwrap();
        assert_eq!(scanned(&disk).unwrap(), []);
    }
}

#[test]
fn forget_cached_evicts_a_copy_from_the_page_cache() {
    const PROBES_MAX: usize = 100;
    let folder = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let disk = Disk::create(folder.path(), MARK).unwrap();
    put(&disk, copy(1), &[7; 4096]);
    let opened = disk.open_plain(copy(1)).unwrap();
    bytes_of(&*opened);
    let is_cached = || {
        let mut byte = [0];
        let buffer = &mut [io::IoSliceMut::new(&mut byte)];
        preadv2(opened.file().unwrap(), buffer, 0, ReadWriteFlags::NOWAIT)
    };
    match is_cached() {
        Ok(1) => {}
        result => return cairn_skip::skipped(format!("this file system does not report cached pages: {result:?}")),
    }
    // A probe starts to read the page again, and finds it if the disk is quicker than this thread.
    let evicts = |_| {
        opened.forget_cached();
        is_cached() == Err(Errno::AGAIN)
    };
    assert!((0..PROBES_MAX).any(evicts), "the copy stays in the page cache");
}

#[test]
fn copy_id_cannot_be_reused() {
    let (_dir, disk) = disk();
    let half = disk.create_copy(copy(1), 5, Allocation::full()).unwrap();
    assert_eq!(kind_of(disk.create_copy(copy(1), 5, Allocation::full())), ErrorKind::AlreadyExists);
    drop(half);
    disk.discard(copy(1)).unwrap();
    disk.discard(copy(1)).unwrap();
    put(&disk, copy(1), b"hello");
    assert_eq!(kind_of(disk.create_copy(copy(1), 5, Allocation::full())), ErrorKind::AlreadyExists);
    assert_eq!(kind_of(disk.discard(copy(1))), ErrorKind::InvalidInput);

    disk.quarantine(copy(1)).unwrap();
    assert_eq!(kind_of(disk.create_copy(copy(1), 5, Allocation::full())), ErrorKind::AlreadyExists);
    fs::write(disk.spool().join("f"), "x").unwrap();
    let source = disk.open_spool("f").unwrap();
    assert_eq!(kind_of(disk.adopt("f", &*source, copy(1), 0)), ErrorKind::AlreadyExists);
}

#[test]
fn writer_accepts_exactly_the_announced_size() {
    let (_dir, disk) = disk();
    let mut writer = disk.create_copy(copy(1), 3, Allocation::full()).unwrap();
    assert_eq!(kind_of(writer.append(b"four")), ErrorKind::InvalidInput);
    writer.append(b"ab").unwrap();
    assert_eq!(kind_of(writer.sync()), ErrorKind::UnexpectedEof);
    assert_eq!(kind_of(disk.publish(&toc(copy(2), b""))), ErrorKind::NotFound);
}

#[test]
fn copy_larger_than_the_disk_fails_and_leaves_no_file() {
    let (_dir, disk) = disk();
    let size = disk.space().unwrap().total * 2;
    assert_eq!(kind_of(disk.create_copy(copy(1), size, Allocation::full())), ErrorKind::StorageFull);
    assert!(!disk.seg(copy(1)).exists());
}

#[test]
fn large_copy_is_read_back_intact() {
    let (_dir, disk) = disk();
    let block: Vec<u8> = (0..BLOCK_BYTES).map(|i| (i % 253) as u8).collect();
    let mut writer = disk.create_copy(copy(1), 70 * BLOCK_BYTES as u64, Allocation::full()).unwrap();
    (0..70).for_each(|_| writer.append(&block).unwrap());
    writer.sync().unwrap();
    let opened = disk.open_plain(copy(1)).unwrap();
    let mut read = vec![0; BLOCK_BYTES];
    for index in 0..70 {
        opened.read_exact_at(&mut read, index * BLOCK_BYTES as u64).unwrap();
        assert_eq!(read, block, "block {index}");
    }
}

#[test]
fn snapshot_is_replaced_atomically() {
    let (dir, disk) = disk();
    let read = || {
        let mut bytes = Vec::new();
        disk.read_snapshot().unwrap().map(|mut file| file.read_to_end(&mut bytes).unwrap());
        bytes
    };
    assert!(disk.read_snapshot().unwrap().is_none());
    disk.write_snapshot(&mut [b"one ".to_vec(), b"two".to_vec()].into_iter()).unwrap();
    assert_eq!(read(), b"one two");
    let mut held = disk.read_snapshot().unwrap().unwrap();
    fs::write(dir.path().join("snapshots/state.tmp"), "of a daemon that was killed").unwrap();
    disk.write_snapshot(&mut [b"three".to_vec()].into_iter()).unwrap();
    assert_eq!(read(), b"three");
    let mut old = Vec::new();
    held.read_to_end(&mut old).unwrap();
    assert_eq!(old, b"one two", "a reader keeps the snapshot that it opened");
    assert!(!dir.path().join("snapshots/state.tmp").exists());
    fs::write(dir.path().join("snapshots/state.tmp"), "half").unwrap();
    assert_eq!(disk.snapshot_bytes().unwrap(), 5, "the draft is not counted");
    assert!(disk.drop_snapshot_draft().unwrap());
    assert_eq!(read(), b"three");
}

#[test]
fn removal_marker_applies_only_to_its_incarnation() {
    let (dir, disk) = disk();
    assert!(!disk.was_removed(MARK).unwrap());
    disk.mark_removed(MARK).unwrap();
    assert_eq!(fs::read_to_string(dir.path().join("removed")).unwrap(), format!("{}\n", MARK.0));
    assert!(disk.was_removed(MARK).unwrap());
    assert!(!disk.was_removed(Incarnation(Uuid::from_u128(1))).unwrap(), "another incarnation in the same directory");
    for damaged in [&b""[..], b"not an id", b"\xff\xfe"] {
        fs::write(dir.path().join("removed"), damaged).unwrap();
        assert!(!disk.was_removed(MARK).unwrap(), "{damaged:?}");
    }
    disk.mark_removed(MARK).unwrap();
    assert!(disk.was_removed(MARK).unwrap());
}

#[test]
fn an_identity_is_written_once() {
    let (_dir, disk) = disk();
    assert_eq!(disk.read_identity().unwrap(), None);
    disk.write_identity("node = 1\n").unwrap();
    disk.write_identity("node = 1\n").unwrap();
    assert_eq!(kind_of(disk.write_identity("node = 2\n")), ErrorKind::AlreadyExists);
    assert_eq!(disk.read_identity().unwrap().as_deref(), Some("node = 1\n"));
    disk.rewrite_identity("version = 2\nnode = 1\n").unwrap();
    assert_eq!(disk.read_identity().unwrap().as_deref(), Some("version = 2\nnode = 1\n"));
}

#[test]
fn lock_admits_one_daemon_or_many_readers() {
    let (dir, disk) = disk();
    let held = disk.lock().unwrap();
    let error = Disk::open(dir.path()).unwrap().lock().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    assert!(error.to_string().contains("another daemon"), "{error}");
    assert_eq!(disk.lock_to_read().unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(held);
    let readers = [disk.lock_to_read().unwrap(), disk.lock_to_read().unwrap()];
    assert_eq!(disk.lock().unwrap_err().kind(), ErrorKind::ResourceBusy);
    drop(readers);
    disk.lock().unwrap();
}

#[test]
fn record_format_is_stable() {
    let kind = record::Kind { tag: *b"TEST", version: 3 };
    let golden = b"TEST\x03\x00\x07\x00\x00\x00\xd5\xd8\xbb\x5f\x07\x05cairn";
    assert_eq!(record::encode(kind, &(7u64, "cairn")).unwrap(), golden);
    assert_eq!(record::decode(kind, golden), Ok(((7u64, "cairn".to_owned()), &[][..])));
}

/// The first release wrote the fixture. A format change needs a new version and a new fixture.
#[test]
fn toc_format_is_stable() {
    let golden = include_bytes!("../../fixtures/toc-v1.bin");
    let bytes: Vec<u8> = (0..BLOCK_BYTES + 1).map(|i| (i % 251) as u8).collect();
    let toc = toc(copy(0x42), &bytes);
    assert_eq!(record::encode(TOC_KIND, &toc).unwrap(), golden);
    assert_eq!(record::decode(TOC_KIND, golden), Ok((toc, &[][..])));
}
