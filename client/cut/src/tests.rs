//! Tests of the mirror. The test itself plays the program, and is "paused" while it takes a cut.

mod checkpoints;
mod joint_commits;
mod maps;
mod quiet;
mod restarts;
mod space;
mod takeover;
mod tracked;

use std::assert_matches;
use std::cell::Cell;
use std::fs::{self, File};
use std::io::{Read, Seek};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::tree::image::{self, Index, Update};
use cairn_client_files::tree::{Owner, pack};
use cairn_store::disk::{ReadAt, read_patch_file};
use cairn_store::patch::Patch;
use cairn_store::segment::Kind;
use proptest::prelude::*;
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags, fallocate, mknodat, setxattr};
use rustix::process::getpid;
use tempfile::TempDir;

use super::*;

const NEVER: &Limit<'static> = &|| false;

struct World {
    dir: TempDir,
    mirror: Mirror,
    versions: Versions,
    /// The last version that was saved.
    saved: Vec<u8>,
}

impl World {
    fn new(kind: Kind) -> Self {
        Self::within(tempfile::tempdir().unwrap(), kind)
    }

    fn within(dir: TempDir, kind: Kind) -> Self {
        let source = Source { path: dir.path().join("state"), kind, selection: Default::default() };
        if kind == Kind::Tree {
            fs::create_dir(&source.path).unwrap();
        }
        let mirror = Mirror::new(source, tempfile::tempfile().unwrap());
        Self { dir, mirror, versions: Versions::new(None), saved: Vec::new() }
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
        packed(&self.at(""))
    }

    /// Takes a cut and saves it as a patch. Checks that the result is the whole version.
    fn save(&mut self) -> Patch {
        self.cut().unwrap();
        self.versions.advance(&mut self.mirror).unwrap();
        let file =
            written(|file| self.versions.write_patch(&mut self.mirror, &self.versions.patch(), file, NEVER).unwrap());
        let patch = apply(&file, &mut self.saved);
        assert!(self.saved == written(|file| self.versions.write_whole(&mut self.mirror, file, NEVER).unwrap()));
        self.versions.set_saved();
        self.versions.release(&mut self.mirror);
        patch
    }
}

/// Applies the spool file of a patch to a version.
fn apply(file: &[u8], version: &mut Vec<u8>) -> Patch {
    let (patch, data_at) = read_patch_file(&Memory(file.to_vec())).unwrap();
    version.resize(patch.size() as usize, 0);
    patch.apply(0, version, &mut &file[data_at as usize..]).unwrap();
    patch
}

struct Memory(Vec<u8>);

impl ReadAt for Memory {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        (&self.0[offset as usize..]).read_exact(buffer)
    }

    fn unchanged(&self) -> std::io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&File> {
        None
    }
}

fn packed(root: &Path) -> Vec<u8> {
    written(|target| pack(root, target, Path::new("target"), &mut |_| Ok(())).unwrap())
}

/// Brings the directory `root`, which has the image with the index `old`, to the image that `patch` leads to.
fn follow(root: &Path, old: Option<Index>, patch: &Patch, image: &[u8]) -> Index {
    let (opened, size) = (File::open(root).unwrap().into(), image.len() as u64);
    let Some(old) = old else { return image::unpack(&mut &*image, size, &opened, root, Owner::default()).unwrap() };
    let new = Index::read(&mut &*image, size).unwrap();
    let mut update = Update::begin(&opened, root, Owner::default(), &old, &new).unwrap();
    for bytes in update.wanted(&patch.edits().iter().map(|edit| edit.bytes.clone()).collect()) {
        update.write(&image[bytes.start as usize..bytes.end as usize], bytes.start).unwrap();
    }
    let mut seen = vec![1; image.len()];
    update.read(&mut seen, 0).unwrap();
    assert!(seen == image, "all bytes outside the index and the files are zeros");
    update.finish().unwrap();
    assert!(new.describes(root));
    new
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

const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);
const NAMES: [&str; 5] = ["a", "b", "c", "d/e", "d/f"];

type Change = (u8, usize, usize, u64, usize);

/// Changes the state in one of many ways. A change that is impossible just now does nothing.
fn change(world: &World, (way, one, other, offset, length): Change) {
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
        10 => rustix::fs::removexattr(one, "user.a").map_err(Into::into),
        11 if !is_link => open(&one).and_then(|file| Ok(fallocate(file, PUNCH, offset, 1 + length as u64)?)),
        12 => fs::create_dir(one),
        _ => setxattr(one, "user.a", &[offset as u8], XattrFlags::empty()).map_err(Into::into),
    };
}

fn rounds() -> impl Strategy<Value = Vec<Vec<Change>>> {
    let change = (0_u8..14, 0_usize..5, 0_usize..5, 0_u64..400_000, 0_usize..150_000);
    prop::collection::vec(prop::collection::vec(change, 0..8), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn cut_has_the_bytes_of_a_packed_directory(rounds in rounds()) {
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

    #[test]
    fn patches_of_an_image_turn_a_copy_into_the_directory(rounds in rounds()) {
        let (mut world, copy, mut index) = (World::new(Kind::Tree), tempfile::tempdir().unwrap(), None);
        for changes in rounds {
            for (at, one) in changes.iter().enumerate() {
                if at == 4 {
                    // The save of this cut fails.
                    world.cut().unwrap();
                    world.versions.advance(&mut world.mirror).unwrap();
                }
                if at == 2 {
                    // This scan is abandoned.
                    let calls = Cell::new(0);
                    let _ = world.mirror.read_ahead(&Handles::of(&[]), &|| calls.replace(calls.get() + 1) > one.1);
                }
                change(&world, *one);
            }
            let patch = world.save();
            index = Some(follow(copy.path(), index, &patch, &world.saved));
            prop_assert!(packed(copy.path()) == world.packed());
            let mut tar = Vec::new();
            image::write_tar(&Memory(world.saved.clone()), &mut tar).unwrap();
            prop_assert!(tar == world.packed());
        }
    }
}

#[test]
fn patch_of_an_image_has_only_the_changed_pages() {
    let mut world = World::new(Kind::Tree);
    (0..500).for_each(|name| fs::write(world.at(&name.to_string()), vec![1; 10_000]).unwrap());
    world.save();
    open(&world.at("0")).unwrap().write_all_at(&[2; 5000], 10_000).unwrap();
    fs::rename(world.at("250"), world.at("moved")).unwrap();
    fs::remove_file(world.at("99")).unwrap();
    // Two pages of the file that has grown, and one of the index for each record.
    assert!(world.save().data_bytes() <= 7 * 4096);
    assert_eq!(world.save().edits(), []);
}

#[test]
fn version_takes_only_the_entries_that_have_changed() {
    let mut world = World::new(Kind::Tree);
    ["a", "b", "c"].iter().for_each(|name| fs::write(world.at(name), "old").unwrap());
    world.read_settled();
    world.save();
    fs::write(world.at("b"), "longer").unwrap();
    world.cut().unwrap();
    let Revision { is_whole, paths, .. } = world.mirror.take_revision();
    assert_eq!((is_whole, Vec::from_iter(paths)), (false, vec![b"b".to_vec()]));
}

#[test]
fn versions_follow_a_new_mirror_and_each_link_to_a_file() {
    let mut world = World::new(Kind::Tree);
    let target = world.dir.path().join("target");
    let mut source = world.mirror.source().clone();
    source.selection.dereference = true;
    for (byte, name) in [(1, "b"), (2, "c"), (3, "a"), (4, "a"), (5, "b"), (6, "b")] {
        if byte % 5 == 1 {
            world.mirror = Mirror::new(source.clone(), tempfile::tempfile().unwrap());
        }
        fs::write(&target, [byte; 5000]).unwrap();
        symlink(&target, world.at(name)).or_else(|_| fs::remove_file(world.at(name))).unwrap();
        world.save();
        let mut tar = Vec::new();
        image::write_tar(&Memory(world.saved.clone()), &mut tar).unwrap();
        assert!(tar == world.tree(), "{byte}");
    }
}

#[test]
fn page_of_a_database_is_saved_once_on_its_way_through_the_log() {
    let mut world = World::new(Kind::File);
    let live = rusqlite::Connection::open(world.at("")).unwrap();
    live.pragma_update(None, "journal_mode", "wal").unwrap();
    live.execute_batch("create table t(b); insert into t values (randomblob(500000)); create table u(b)").unwrap();
    world.save();
    live.execute_batch("insert into u values (1)").unwrap();
    assert_eq!(world.save().data_bytes(), 4096);
    live.query_row("pragma wal_checkpoint(truncate)", [], |_| Ok(())).unwrap();
    assert_eq!(world.save().edits(), []);
    assert!(world.saved == fs::read(world.at("")).unwrap());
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
    type Meddle = fn(&Path) -> std::io::Result<()>;
    let changes: [(&str, Meddle); 4] = [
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
fn cut_of_many_files_is_dropped_by_a_change_that_it_may_have_seen() {
    type Meddle = fn(&Path) -> std::io::Result<()>;
    let changes: [Meddle; 2] =
        [|root| fs::write(root.join("999"), "new"), |root| fs::rename(root.join("999"), root.join("000"))];
    let mut world = World::new(Kind::Tree);
    (100..1000).for_each(|name| fs::write(world.at(&name.to_string()), "old").unwrap());
    for change in changes {
        world.read_settled();
        let (root, calls) = (world.at(""), Cell::new(0));
        let meddle = || calls.replace(calls.get() + 1) == 9 && change(&root).is_err();
        assert_matches!(world.mirror.cut(&Handles::of(&[]), true, &meddle), Err(Dropped::Changed(_)));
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
        assert_matches!(stopped, Err(Dropped::Stopped));
        world.cut().unwrap();
        assert!(world.tree() == world.packed());
    }
}

#[test]
fn large_file_that_threads_share_is_whole_also_after_a_stopped_pause() {
    let mut world = World::new(Kind::Tree);
    let bytes = |step: u32| (0..3 << 20).flat_map(|at: u32| (at / step).to_le_bytes()).collect::<Vec<u8>>();
    fs::write(world.at("big"), bytes(1)).unwrap();
    world.cut().unwrap();
    assert!(world.tree() == world.packed());

    fs::write(world.at("big"), bytes(2)).unwrap();
    let calls = Cell::new(0);
    let stopped = world.mirror.cut(&Handles::of(&[]), true, &|| calls.replace(calls.get() + 1) > 0);
    assert_matches!(stopped, Err(Dropped::Stopped));
    world.cut().unwrap();
    assert!(world.tree() == world.packed());
}

#[test]
fn full_store_drops_the_cut() {
    let mut world = World::new(Kind::Tree);
    fs::write(world.at("a"), "one").unwrap();
    let full = File::options().write(true).open("/dev/full").unwrap();
    world.mirror = Mirror::new(world.mirror.source().clone(), full);
    assert_matches!(world.cut(), Err(Dropped::Store(error)) if error.kind() == std::io::ErrorKind::StorageFull);
}

#[test]
fn pipe_and_device_are_left_out_with_a_warning() {
    // The device 0 is the whiteout of an overlay, which needs no privilege.
    for kind in [FileType::Fifo, FileType::CharacterDevice] {
        let mut world = World::new(Kind::Tree);
        match mknodat(CWD, world.at("control"), kind, Mode::RUSR, 0) {
            // An overlay itself refuses it.
            Err(rustix::io::Errno::PERM) if kind != FileType::Fifo => continue,
            created => created.unwrap(),
        }
        world.cut().unwrap();
        assert!(!world.tree().windows(7).any(|bytes| bytes == b"control"));
        assert!(world.mirror.take_warnings()[0].ends_with("are not saved: \"control\""));
    }
}

#[test]
fn single_database_is_one_complete_file_in_every_journal_mode() {
    for mode in ["wal", "delete", "truncate", "persist", "memory", "off"] {
        let mut world = World::new(Kind::File);
        let live = rusqlite::Connection::open(world.at("")).unwrap();
        live.pragma_update(None, "journal_mode", mode).unwrap();
        live.execute_batch("create table t(b); insert into t values (1), (2); pragma cache_size = 1").unwrap();
        world.save();
        fs::hard_link(world.at(""), world.dir.path().join("link")).unwrap();
        if !["memory", "off"].contains(&mode) {
            // This transaction does not fit into the cache, and is never committed.
            live.execute_batch("begin; insert into t select randomblob(300000) from t").unwrap();
        }
        world.save();
        let copy = tempfile::NamedTempFile::new().unwrap();
        fs::write(&copy, &world.saved).unwrap();
        let copy = rusqlite::Connection::open(copy.path()).unwrap();
        let check = "select count(*), (select * from pragma_integrity_check) from t";
        let found: (u32, String) = copy.query_row(check, [], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
        assert_eq!(found, (2, "ok".into()), "{mode}");
    }
}

#[test]
fn writer_that_has_closed_its_file_is_found_by_its_change() {
    let mut world = World::new(Kind::Tree);
    world.cut().unwrap();
    let find = || find_writer(world.mirror.source(), Some(world.mirror.survey()), Duration::ZERO, None);
    assert_eq!(find(), None);
    fs::write(world.at("late"), "1").unwrap();
    assert!(find().is_some_and(|writer| !writer.is_idle && writer.description.contains("state/late")));
}
