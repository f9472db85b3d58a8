//! Tests of the spool: its marker, the files that are handed over through it, and the removal of leftovers.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;

use rustix::fs::{CWD, Mode, mkfifoat};
use uuid::Uuid;

use super::{MARK, bytes_of, copy, disk, kind_of, put, scanned};
use crate::digest::BLOCK_BYTES;
use crate::disk::{Disk, SPOOL_MARK};
use crate::time::WallTime;

#[test]
fn spool_accepts_only_regular_files_with_plain_names() {
    let (dir, disk) = disk();
    let spool = disk.spool();
    fs::write(dir.path().join("secret"), "x").unwrap();
    symlink(dir.path().join("secret"), spool.join("link")).unwrap();
    fs::create_dir(spool.join("folder")).unwrap();
    mkfifoat(CWD, spool.join("fifo"), Mode::from_raw_mode(0o600)).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(spool.join("socket")).unwrap();
    let long = "n".repeat(256);
    for file in
        ["link", "folder", "fifo", "socket", "", ".", "..", "../secret", "a/b", "a b", "a\0", "ü", SPOOL_MARK, &long]
    {
        assert_eq!(kind_of(disk.open_spool(file)), ErrorKind::InvalidInput, "{file:?}");
    }
    for file in ["", "..", "../secret", SPOOL_MARK] {
        assert_eq!(kind_of(disk.expose(copy(1), file, 0)), ErrorKind::InvalidInput, "{file:?}");
    }
    assert_eq!(kind_of(disk.open_spool("none")), ErrorKind::NotFound);
}

#[test]
fn open_file_detects_a_modification() {
    let (_dir, disk) = disk();
    let path = disk.spool().join("f");
    fs::write(&path, "before").unwrap();
    let opened = disk.open_spool("f").unwrap();
    fs::hard_link(&path, disk.spool().join("g")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(opened.unchanged().unwrap(), "a new link or mode is not a modification");

    let moved = opened.file().unwrap().metadata().unwrap().modified().unwrap() + std::time::Duration::from_nanos(1);
    File::options().write(true).open(&path).unwrap().set_modified(moved).unwrap();
    assert!(!opened.unchanged().unwrap());

    let opened = disk.open_spool("f").unwrap();
    fs::remove_file(disk.spool().join("f")).unwrap();
    assert_eq!(bytes_of(&*opened), b"before", "the descriptor outlives the name");
}

#[test]
fn adopting_links_the_opened_inode() {
    let (_dir, disk) = disk();
    let path = disk.spool().join("f");
    fs::write(&path, "opened").unwrap();
    let source = disk.open_spool("f").unwrap();
    // The name now refers to another file, but the open file must be adopted.
    fs::rename(&path, disk.spool().join("g")).unwrap();
    fs::write(&path, "other").unwrap();
    disk.adopt("f", &*source, copy(1), 0).unwrap();
    let inode = fs::metadata(disk.spool().join("g")).unwrap().ino();
    assert_eq!(fs::metadata(disk.seg(copy(1))).unwrap().ino(), inode);
    assert!(source.unchanged().unwrap());
    assert_eq!(fs::metadata(disk.seg(copy(1))).unwrap().mode() & 0o222, 0, "read-only under either name");
    assert_eq!(kind_of(disk.adopt("f", &*source, copy(1), 0)), ErrorKind::AlreadyExists);
    assert_eq!(fs::read(disk.seg(copy(1))).unwrap(), b"opened");
}

#[test]
fn adopting_copies_a_file_that_cannot_be_linked() {
    let (_dir, disk) = disk();
    let bytes: Vec<u8> = (0..2 * BLOCK_BYTES + 5).map(|i| (i % 241) as u8).collect();
    fs::write(disk.spool().join("f"), &bytes).unwrap();
    let source = disk.open_spool("f").unwrap();
    // An unlinked inode cannot be linked again.
    fs::remove_file(disk.spool().join("f")).unwrap();
    disk.adopt("f", &*source, copy(1), 0).unwrap();
    assert_eq!(fs::read(disk.seg(copy(1))).unwrap(), bytes);
}

#[test]
fn adopting_by_copy_keeps_the_holes() {
    let (_dir, disk) = disk();
    let path = disk.spool().join("f");
    fs::write(&path, "head").unwrap();
    File::options().write(true).open(&path).unwrap().set_len(3 * BLOCK_BYTES as u64).unwrap();
    let source = disk.open_spool("f").unwrap();
    fs::remove_file(path).unwrap();
    disk.adopt("f", &*source, copy(1), 0).unwrap();
    let adopted = disk.open_plain(copy(1)).unwrap();
    assert!(!source.holes().is_empty() && adopted.holes() == source.holes());
    assert!(bytes_of(&*adopted) == bytes_of(&*source));
}

#[test]
fn a_copy_is_exposed_read_only_and_exclusively() {
    let (_dir, disk) = disk();
    put(&disk, copy(1), b"state");
    let path = disk.expose(copy(1), "out", 0).unwrap();
    assert_eq!(path, disk.spool().join("out"));
    assert_eq!(fs::read(&path).unwrap(), b"state");
    assert_eq!(fs::metadata(&path).unwrap().ino(), fs::metadata(disk.seg(copy(1))).unwrap().ino());
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o222, 0);
    assert_eq!(kind_of(disk.expose(copy(1), "out", 0)), ErrorKind::AlreadyExists);
    assert_eq!(kind_of(disk.expose(copy(2), "none", 0)), ErrorKind::NotFound);
    fs::remove_file(disk.spool().join("out")).unwrap();
    assert_eq!(bytes_of(&*disk.open_plain(copy(1)).unwrap()), b"state");
}

#[test]
fn create_is_repeatable_and_does_not_follow_links() {
    let dir = tempfile::tempdir().unwrap();
    let deep = dir.path().join("a/b");
    assert_eq!(kind_of(Disk::open(&deep)), ErrorKind::NotFound);
    let disk = Disk::create(&deep, MARK).unwrap();
    let kept = put(&disk, copy(1), b"kept");
    // An application may have replaced the marker with a symbolic link.
    let mark = disk.spool().join(SPOOL_MARK);
    fs::write(dir.path().join("victim"), "untouched").unwrap();
    for trap in [&mark, &mark.with_extension("tmp")] {
        let _ = fs::remove_file(trap);
        symlink(dir.path().join("victim"), trap).unwrap();
    }
    let disk = Disk::create(&deep, MARK).unwrap();
    assert_eq!(fs::read_to_string(&mark).unwrap().parse(), Ok(MARK));
    assert_eq!(fs::read_to_string(dir.path().join("victim")).unwrap(), "untouched");
    assert_eq!(scanned(&disk).unwrap(), [kept]);

    fs::remove_dir(deep.join("segments/7f")).unwrap();
    let error = Disk::open(&deep).unwrap_err();
    assert!(error.to_string().contains("7f"), "{error}");
}

/// Start time of the clients in the following tests, in milliseconds since 1970.
const BEGUN: u64 = 1_700_000_000_000;
const SECOND: u64 = 1000;
const HOUR: u64 = 3600 * SECOND;

/// Returns an id as a client would generate it at time `at`.
fn id_at(at: u64) -> Uuid {
    uuid::Builder::from_unix_timestamp_millis(at, &[7; 10]).into_uuid()
}

/// Creates a spool file with the modification time `written`.
fn spool_file(disk: &Disk, name: &str, written: u64) -> PathBuf {
    let path = disk.spool().join(name);
    fs::write(&path, name).unwrap();
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(written);
    File::options().append(true).open(&path).unwrap().set_modified(time).unwrap();
    path
}

#[test]
fn files_of_dead_clients_are_removed_and_files_in_use_stay() {
    let (_dir, disk) = disk();
    let file =
        |at: u64, end: &str, written: u64| spool_file(&disk, &format!("cairn-{}.{end}", id_at(at).simple()), written);
    let tidy = |after: u64| disk.tidy_spool(WallTime(BEGUN + after)).unwrap();
    let dead = [file(BEGUN, "part", BEGUN + 1), file(BEGUN + 1, "status", BEGUN)];
    // A file saved with `--move` has an older modification time and a second link elsewhere.
    let moved = file(BEGUN + 2, "part", BEGUN - HOUR);
    let elsewhere = disk.dir().join("elsewhere");
    fs::hard_link(&moved, &elsewhere).unwrap();
    // A client holds a lock on one file, and the node reads another one for a save.
    let used = file(BEGUN + 3, "part", BEGUN);
    let client = File::open(&used).unwrap();
    client.lock_shared().unwrap();
    let read = file(BEGUN + 4, "part", BEGUN);
    let save = disk.open_spool(read.file_name().unwrap().to_str().unwrap()).unwrap();
    // One client has not locked its file yet. Another could not lock its file and is still writing.
    let young = file(BEGUN + 2 * SECOND, "part", BEGUN);
    let written = file(BEGUN + 5, "part", BEGUN + 2 * SECOND);

    assert_eq!(tidy(2 * SECOND), 0, "all clients still have time to lock their files");
    assert_eq!(disk.tidy_spool(WallTime(0)).unwrap(), 0, "a clock that went back");
    assert_eq!(tidy(3 * SECOND), 3);
    assert!(dead.iter().chain([&moved]).all(|path| !path.exists()) && elsewhere.exists());
    assert!([&used, &read, &young, &written].iter().all(|path| path.exists()));
    drop(client);
    assert_eq!((tidy(3 * SECOND), used.exists()), (1, false), "its client has ended");
    drop(save);
    assert_eq!((tidy(3 * SECOND), read.exists()), (1, false), "the save has ended");
    assert_eq!(tidy(5 * SECOND), 2);
}

#[test]
fn files_that_may_be_in_use_without_a_lock_stay_for_an_hour() {
    let (_dir, disk) = disk();
    let stale = |at: u64| format!("stale-{}", id_at(at));
    // For a stale load, the node creates a link to bytes that are older than the link.
    let link = spool_file(&disk, &stale(BEGUN), BEGUN - 2 * HOUR);
    // Cairn's clients never generate an id without a timestamp.
    let random = spool_file(&disk, "cairn-00000000000000000000000000000abc.part", BEGUN);
    let late = spool_file(&disk, &stale(BEGUN + HOUR), BEGUN);
    assert_eq!(disk.tidy_spool(WallTime(BEGUN + HOUR)).unwrap(), 0);
    assert_eq!(disk.tidy_spool(WallTime(BEGUN + HOUR + SECOND)).unwrap(), 2);
    assert!(!link.exists() && !random.exists() && late.exists());
}

#[test]
fn files_of_applications_stay_in_the_spool() {
    let (_dir, disk) = disk();
    let part = |at: u64| format!("cairn-{}.part", id_at(at).simple());
    let names =
        ["state.db", "cairn-.part", "cairn-abc.part", "stale-", "stale-1", ".cairn-x.part"].map(str::to_owned);
    let similar = [
        part(BEGUN).replace("cairn-", "cairn-{").replace(".part", "}.part"),
        part(BEGUN).replace(".part", ".PART"),
        format!("cairn-{}.part", id_at(BEGUN)),
        format!("cairn-{:X}.part", id_at(BEGUN).simple()),
        format!("stale-{}x", id_at(BEGUN)),
        format!("stale-{}", id_at(BEGUN).simple()),
    ];
    names.iter().chain(&similar).for_each(|name| drop(spool_file(&disk, name, BEGUN)));
    fs::create_dir(disk.spool().join(part(BEGUN + 1))).unwrap();
    symlink("state.db", disk.spool().join(part(BEGUN + 2))).unwrap();
    mkfifoat(CWD, disk.spool().join(part(BEGUN + 3)), Mode::from_raw_mode(0o600)).unwrap();
    assert_eq!(disk.tidy_spool(WallTime(BEGUN + 100 * HOUR)).unwrap(), 0);
    assert!(disk.spool().join(SPOOL_MARK).exists());
}

#[test]
fn moved_file_does_not_become_readable_under_its_original_name() {
    for is_client_dead in [false, true] {
        let (dir, disk) = disk();
        let original = dir.path().join("private");
        fs::write(&original, "state").unwrap();
        fs::set_permissions(&original, fs::Permissions::from_mode(0o660)).unwrap();
        fs::hard_link(&original, disk.spool().join("moved")).unwrap();
        let source = disk.open_spool("moved").unwrap();
        if is_client_dead {
            fs::remove_file(disk.spool().join("moved")).unwrap();
        }
        disk.adopt("moved", &*source, copy(1), 0).unwrap();
        assert_eq!(fs::metadata(&original).unwrap().mode() & 0o777, 0o440);
    }
}
