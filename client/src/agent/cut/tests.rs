//! Tests of the mirror. The test itself plays the program, and is "paused" while it takes a cut.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{Read, Seek};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_store::segment::Kind;
use proptest::prelude::*;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, mknodat, setxattr};
use rustix::process::getpid;
use tempfile::TempDir;

use super::*;
use crate::files::tree::pack;

const NEVER: &Limit<'static> = &|| false;

struct World {
    dir: TempDir,
    mirror: Mirror,
}

impl World {
    fn new(kind: Kind) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let source = Source { path: dir.path().join("state"), kind, selection: Default::default() };
        if kind == Kind::Tree {
            fs::create_dir(&source.path).unwrap();
        }
        Self { dir, mirror: Mirror::new(source, tempfile::tempfile().unwrap()).unwrap() }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.dir.path().join("state").join(path).components().collect()
    }

    fn cut(&mut self) -> Result<(), Dropped> {
        self.mirror.cut(&Handles::of(&[getpid()]), true, NEVER)
    }

    /// Reads ahead as if the files had last changed long ago. Returns the number of bytes copied.
    fn read_settled(&mut self) -> u64 {
        let mut handles = Handles::of(&[getpid()]);
        handles.at += Duration::from_secs(3600);
        self.mirror.read_ahead(&handles, NEVER).unwrap()
    }

    fn tree(&mut self) -> Vec<u8> {
        written(|target| self.mirror.write_tree(target, NEVER).unwrap())
    }

    fn packed(&self) -> Vec<u8> {
        written(|target| pack(&self.at(""), target, Path::new("target"), &mut |_| Ok(())).unwrap())
    }
}

fn written(write: impl FnOnce(&File)) -> Vec<u8> {
    let (mut target, mut bytes) = (tempfile::tempfile().unwrap(), Vec::new());
    write(&target);
    target.rewind().unwrap();
    target.read_to_end(&mut bytes).unwrap();
    bytes
}

fn open(path: &Path) -> std::io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

const NAMES: [&str; 5] = ["a", "b", "c", "d/e", "d/f"];

/// Changes the state in one of many ways. A change that is impossible just now does nothing.
fn change(world: &World, (way, one, other, offset, length): (u8, usize, usize, u64, usize)) {
    let (one, other) = (world.at(NAMES[one]), world.at(NAMES[other]));
    let is_link = one.is_symlink();
    let _ = match way {
        0..=3 if !is_link => open(&one).and_then(|file| file.write_all_at(&vec![offset as u8; length], offset)),
        4 if !is_link => open(&one).and_then(|file| file.set_len(offset)),
        5 => fs::rename(one, other),
        6 => fs::remove_file(one),
        7 => fs::hard_link(one, other),
        8 => symlink("a", one),
        9 => fs::create_dir(world.at("d")).or_else(|_| fs::remove_dir_all(world.at("d"))),
        _ => setxattr(one, "user.a", &[offset as u8], XattrFlags::empty()).map_err(Into::into),
    };
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn cut_has_the_bytes_of_a_packed_directory(
        rounds in prop::collection::vec(prop::collection::vec((0_u8..11, 0_usize..5, 0_usize..5, 0_u64..400_000, 0_usize..150_000), 0..8), 1..6),
    ) {
        let mut world = World::new(Kind::Tree);
        let mut before = None;
        for changes in rounds {
            for (at, one) in changes.iter().enumerate() {
                if at == changes.len() / 2 {
                    world.mirror.read_ahead(&Handles::of(&[]), NEVER).unwrap();
                }
                change(&world, *one);
            }
            world.cut().unwrap();
            let (bytes, fingerprint) = (world.tree(), world.mirror.fingerprint());
            prop_assert!(bytes == world.packed());
            if let Some((earlier, its_fingerprint)) = before.replace((bytes.clone(), fingerprint)) {
                prop_assert_eq!(bytes == earlier, fingerprint == its_fingerprint);
            }
        }
    }
}

#[test]
fn only_changed_pages_are_copied_and_a_rename_copies_none() {
    let mut world = World::new(Kind::Tree);
    fs::write(world.at("big"), vec![1; 1 << 20]).unwrap();
    assert_eq!(world.mirror.read_ahead(&Handles::of(&[]), NEVER).unwrap(), 1 << 20);
    fs::rename(world.at("big"), world.at("moved")).unwrap();
    assert_eq!(world.mirror.read_ahead(&Handles::of(&[]), NEVER).unwrap(), 0);
    open(&world.at("moved")).unwrap().write_all_at(&[2; 2], 8191).unwrap();
    assert_eq!(world.mirror.read_ahead(&Handles::of(&[]), NEVER).unwrap(), 8192);
}

/// Makes the mirror miss the last change of a file, as a coarse clock would.
fn hide_change(world: &mut World, name: &str) {
    let stamp = stamp::FileStamp::of(&rustix::fs::stat(world.at(name)).unwrap());
    world.mirror.contents.get_mut(&stamp.inode).unwrap().stamp = Some(stamp);
}

#[test]
fn recent_file_is_read_again_although_its_stamp_is_the_same() {
    let mut world = World::new(Kind::Tree);
    let mut handles = Handles::of(&[]);
    fs::write(world.at("a"), "one").unwrap();
    handles.at += Duration::from_millis(10);
    world.mirror.read_ahead(&handles, NEVER).unwrap();
    fs::write(world.at("a"), "two").unwrap();
    hide_change(&mut world, "a");
    world.cut().unwrap();
    assert!(world.tree() == world.packed());
}

#[test]
fn audit_finds_a_change_that_the_stamp_hides() {
    let mut world = World::new(Kind::Tree);
    let _writer = open(&world.at("a")).unwrap();
    fs::write(world.at("a"), "one").unwrap();
    assert_eq!(world.read_settled(), 3);
    fs::write(world.at("a"), "two").unwrap();
    hide_change(&mut world, "a");
    assert_eq!(world.read_settled(), 0, "a settled file is not read");
    world.mirror.audit_after = Duration::ZERO;
    assert_eq!(world.read_settled(), 3);
    world.mirror.audit_after = Duration::MAX;
    fs::write(world.at("a"), "six").unwrap();
    hide_change(&mut world, "a");
    assert_eq!(world.read_settled(), 3, "the file is always read from then on");
}

#[test]
fn any_change_during_a_cut_drops_it_and_is_named() {
    type Change = fn(&Path) -> std::io::Result<()>;
    let changes: [(&str, Change); 4] = [
        ("a", |root| fs::write(root.join("a"), "new")),
        ("b", |root| fs::write(root.join("b"), "new")),
        ("b", |root| fs::remove_file(root.join("b"))),
        ("a2", |root| fs::rename(root.join("a"), root.join("a2"))),
    ];
    for (name, change) in changes {
        let mut world = World::new(Kind::Tree);
        ["a", "b"].iter().for_each(|name| fs::write(world.at(name), "old").unwrap());
        // The third call comes when `a` has been read and `b` has not.
        let (root, calls) = (world.at(""), Cell::new(0));
        let meddle = || {
            if calls.replace(calls.get() + 1) == 2 {
                change(&root).unwrap();
            }
            false
        };
        let dropped = world.mirror.cut(&Handles::of(&[]), true, &meddle);
        assert!(matches!(&dropped, Err(Dropped::Changed(path)) if *path == world.at(name)), "{name}: {dropped:?}");
        world.cut().unwrap();
        assert!(world.tree() == world.packed(), "{name}");
    }
}

#[test]
fn cut_that_was_stopped_leaves_no_stale_page() {
    for stop_at in 0..8 {
        let mut world = World::new(Kind::Tree);
        fs::write(world.at("a"), vec![1; 400_000]).unwrap();
        let (mut handles, calls) = (Handles::of(&[]), Cell::new(0));
        handles.at += Duration::from_secs(3600);
        let stopped = world.mirror.read_ahead(&handles, &|| calls.replace(calls.get() + 1) == stop_at);
        assert!(matches!(stopped, Err(Dropped::Stopped)));
        world.cut().unwrap();
        assert!(world.tree() == world.packed());
    }
}

#[test]
fn full_store_drops_the_cut() {
    let mut world = World::new(Kind::Tree);
    fs::write(world.at("a"), "one").unwrap();
    let full = File::options().write(true).open("/dev/full").unwrap();
    world.mirror = Mirror::new(world.mirror.source().clone(), full).unwrap();
    assert!(matches!(world.cut(), Err(Dropped::Store(error)) if error.kind() == std::io::ErrorKind::StorageFull));
}

#[test]
fn pipe_is_left_out_with_a_warning() {
    let mut world = World::new(Kind::Tree);
    mknodat(CWD, world.at("control"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    world.cut().unwrap();
    assert!(!world.tree().windows(7).any(|bytes| bytes == b"control"));
    assert!(world.mirror.take_warnings()[0].ends_with("are not saved: \"control\""));
}

#[test]
fn single_database_is_one_complete_file_in_every_journal_mode() {
    for mode in ["wal", "delete", "truncate", "persist", "memory", "off"] {
        let mut world = World::new(Kind::File);
        let live = rusqlite::Connection::open(world.at("")).unwrap();
        live.pragma_update(None, "journal_mode", mode).unwrap();
        live.execute_batch("create table t(b); insert into t values (1), (2); pragma cache_size = 1").unwrap();
        fs::hard_link(world.at(""), world.dir.path().join("link")).unwrap();
        if !["memory", "off"].contains(&mode) {
            // This transaction does not fit into the cache, and is never committed.
            live.execute_batch("begin; insert into t select randomblob(300000) from t").unwrap();
        }
        world.cut().unwrap();
        let copy = tempfile::NamedTempFile::new().unwrap();
        world.mirror.write_file(copy.as_file(), &tempfile::tempfile, NEVER).unwrap();
        let copy = rusqlite::Connection::open(copy.path()).unwrap();
        let check = "select count(*), (select * from pragma_integrity_check) from t";
        let found: (u32, String) = copy.query_row(check, [], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
        assert_eq!(found, (2, "ok".into()), "{mode}");
    }
}
