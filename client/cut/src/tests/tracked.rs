//! Tests of the tracker. The test plays the file system: it records each change, and then makes it.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use super::*;
use crate::Change as Recorded;

struct Tracked {
    world: World,
    tracker: Tracker,
    listing: Listing,
}

fn inode(path: &Path) -> Option<Inode> {
    path.symlink_metadata().ok().map(|there| (there.dev(), there.ino()))
}

impl Tracked {
    fn new(world: World) -> Self {
        let listing = Listing::new(world.mirror.source().clone(), File::open(world.at("")).unwrap());
        Self { world, tracker: Tracker::default(), listing }
    }

    fn audit(&mut self) {
        self.tracker.audit(&mut self.listing, usize::MAX, |_| false).unwrap();
    }

    fn bypassed(&mut self) -> Option<String> {
        Some(self.listing.take_bypass()?.path.display().to_string())
    }

    fn record_name(&self, path: &Path) {
        if let Some(folder) = inode(path.parent().unwrap()) {
            self.tracker.begin().record(Recorded::Name(folder, path.file_name().unwrap()));
        }
    }

    fn change(&self, made @ (way, one, other, offset, length): Change) {
        let (one, other) = (self.world.at(NAMES[one]), self.world.at(NAMES[other]));
        let record = |change| self.tracker.begin().record(change);
        let before = inode(&one);
        // Instead of writing to a link, `change` sets an attribute of its target.
        let way = if matches!(way, 0..=4 | 11) && one.is_symlink() { 13 } else { way };
        before.into_iter().filter(|_| matches!(way, 4 | 11)).for_each(|file| record(Recorded::Attributes(file)));
        match (way, before) {
            (0..=3, Some(file)) => record(Recorded::Bytes(file, offset..offset + length as u64)),
            (11, Some(file)) => record(Recorded::Bytes(file, offset..offset + length as u64 + 1)),
            (4, Some(file)) => record(Recorded::Bytes(file, offset..u64::MAX)),
            (5, _) => [&one, &other].into_iter().for_each(|path| self.record_name(path)),
            (7, Some(file)) => {
                record(Recorded::Attributes(file));
                self.record_name(&other);
            }
            (9, _) => {
                // A directory moves with its contents.
                let folder = self.world.at("d");
                [&one, &folder].into_iter().for_each(|path| self.record_name(path));
                return drop(fs::create_dir(&folder).or_else(|_| fs::rename(folder, one)));
            }
            (10 | 13, _) => {
                one.canonicalize().iter().for_each(|path| record(Recorded::Attributes(inode(path).unwrap())))
            }
            _ => self.record_name(&one),
        }
        match File::open(&one).ok().filter(|_| matches!(way, 0..=4 | 11)) {
            Some(file) => self
                .tracker
                .begin()
                .trace(&file, || {
                    change(&self.world, made);
                    Ok(())
                })
                .unwrap(),
            None => change(&self.world, made),
        }
        if let (0..=4 | 11, None, Some(file)) = (way, before, inode(&one)) {
            record(Recorded::Created(file));
        }
    }

    /// Saves a patch, and makes these changes while it is copied. Checks that the result is the state of the cut.
    fn save(&mut self, meanwhile: &[Change]) -> Patch {
        let frozen = self.tracker.freeze(&mut self.listing).unwrap();
        self.world.versions.follow(&mut self.listing).unwrap();
        let (patch, expected) = (self.world.versions.patch(), self.world.packed());
        let whole = self.world.versions.to_bytes(&self.listing, None).unwrap();
        let file = written(|file| {
            frozen.begin_copy(&self.listing, &self.world.versions, Some(&patch), file).unwrap();
            meanwhile.iter().for_each(|change| self.change(*change));
            self.tracker.finish_copy(NEVER).unwrap();
        });
        let (saved, mut tar) = (&mut self.world.saved, Vec::new());
        let (_, data_at) = read_patch_file(&Memory(file.clone())).unwrap();
        saved.resize(patch.size() as usize, 0);
        patch.apply(0, saved, &mut &file[data_at as usize..]).unwrap();
        image::write_tar(&Memory(saved.clone()), &mut tar).unwrap();
        assert!(*saved == whole && tar == expected);
        self.world.versions.set_saved();
        patch
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn patch_has_the_state_of_its_cut_whatever_changes_during_its_copy(before in rounds(), during in rounds()) {
        let mut tracked = Tracked::new(World::new(Kind::Tree));
        for (before, during) in before.iter().zip(during.iter().cycle()) {
            for (at, change) in before.iter().enumerate() {
                if at == 2 || at == 4 {
                    drop(tracked.tracker.freeze(&mut tracked.listing).unwrap());
                }
                if at == 4 {
                    // The save of this cut fails.
                    tracked.world.versions.follow(&mut tracked.listing).unwrap();
                }
                tracked.change(*change);
            }
            tracked.save(during);
        }
        tracked.save(&[]);
    }

    #[test]
    fn patches_follow_appends_and_writes_into_holes(rounds in rounds()) {
        let mut tracked = Tracked::new(World::new(Kind::Tree));
        for changes in rounds {
            for (way, one, other, offset, length) in changes {
                tracked.change((0, one % 2, 0, offset, length / 16));
                if way < 4 {
                    drop(tracked.tracker.freeze(&mut tracked.listing).unwrap());
                }
                if other == 0 {
                    tracked.save(&[]);
                }
            }
            tracked.save(&[]);
        }
    }
}

/// Returns the bytes of a patch without its short edits of whole cells, which belong to the index.
fn data_of_files(patch: &Patch) -> u64 {
    patch.data().map(|bytes| bytes.end - bytes.start).filter(|length| *length > 512 || length % 64 != 0).sum()
}

fn with_a_saved_file() -> Tracked {
    let mut tracked = Tracked::new(World::new(Kind::Tree));
    tracked.change((0, 0, 0, 1, 400_000));
    tracked.save(&[]);
    tracked
}

#[test]
fn write_costs_its_page_and_a_new_name_only_the_index() {
    let mut tracked = with_a_saved_file();
    tracked.change((0, 0, 0, 9000, 10));
    assert_eq!(data_of_files(&tracked.save(&[])), 4096);
    for (way, one, other) in [(5, 0, 1), (7, 1, 0), (6, 0, 0)] {
        tracked.change((way, one, other, 0, 0));
        assert_eq!(data_of_files(&tracked.save(&[])), 0);
        tracked.audit();
        assert_eq!(tracked.save(&[]).edits(), []);
    }
}

#[test]
fn written_file_is_not_listed_again_but_a_shorter_or_punched_one_is() {
    for (way, offset, is_listed) in [(0, 9000, false), (0, 500_000, false), (4, 9000, true), (11, 9000, true)] {
        let mut tracked = with_a_saved_file();
        tracked.change((way, 0, 0, offset, 10));
        drop(tracked.tracker.freeze(&mut tracked.listing).unwrap());
        assert_eq!(!tracked.listing.take_revision().inodes.is_empty(), is_listed);
    }
}

#[test]
fn unrecorded_append_during_a_recorded_write_is_saved() {
    let mut tracked = with_a_saved_file();
    let file = open(&tracked.world.at("a")).unwrap();
    let changing = tracked.tracker.begin();
    changing.record(Recorded::Bytes(inode(&tracked.world.at("a")).unwrap(), 0..3));
    changing.trace(&file, || file.write_all_at(b"own", 0).and(file.write_all_at(b"other", 409_600))).unwrap();
    drop(changing);
    assert!(tracked.save(&[]).size() > 400_000 + 2 * 4096);
}

#[test]
fn append_to_a_file_with_many_holes_changes_little_of_its_record() {
    let mut tracked = with_a_saved_file();
    (100..2100).for_each(|nth| tracked.change((0, 0, 0, nth * 8192 + 1, 4095)));
    tracked.save(&[]);
    tracked.change((0, 0, 0, 2099 * 8192 + 4097, 4095));
    assert_eq!(data_of_files(&tracked.save(&[])), 4096);
}

#[test]
fn index_grows_into_the_pages_of_an_unchanged_file() {
    let mut tracked = with_a_saved_file();
    for path in (0..200).map(|name| tracked.world.at(&name.to_string())) {
        tracked.record_name(&path);
        fs::write(path, "").unwrap();
    }
    assert!(tracked.save(&[]).data_bytes() < 100_000);
}

#[test]
fn unrecorded_changes_are_found_by_the_audit_and_by_a_scan() {
    let mut tracked = with_a_saved_file();
    change(&tracked.world, (0, 0, 0, 9000, 10));
    change(&tracked.world, (0, 1, 0, 5, 10));
    tracked.audit();
    tracked.save(&[]);
    assert_eq!(tracked.bypassed().as_deref(), Some("a"));

    change(&tracked.world, (0, 1, 0, 6, 2));
    tracked.listing.rescan(File::open(tracked.world.at("")).unwrap());
    assert_eq!(data_of_files(&tracked.save(&[])), 15);
}

#[test]
fn first_patch_of_a_loaded_directory_has_only_its_changes() {
    let world = World { saved: with_a_saved_file().world.saved, ..World::new(Kind::Tree) };
    let index = follow(&world.at(""), None, &world.versions.patch(), &world.saved);
    let mut tracked = Tracked::new(world);
    drop(tracked.tracker.freeze(&mut tracked.listing).unwrap());
    tracked.world.versions = Versions::of_loaded(&index, &mut tracked.listing).unwrap();
    tracked.change((5, 0, 1, 0, 0));
    tracked.change((0, 1, 0, 9000, 10));
    assert_eq!(data_of_files(&tracked.save(&[])), 4096);
}

#[test]
fn changes_of_renumbered_inodes_are_found_by_their_paths() {
    let mut tracked = with_a_saved_file();
    let (file, folder) = ((u64::MAX, 1), (u64::MAX, 2));
    let changing = tracked.tracker.begin();
    changing.locate(file, || Some(NAMES[0].into()));
    changing.record(Recorded::Bytes(file, 9000..9011));
    change(&tracked.world, (0, 0, 0, 9000, 10));
    drop(changing);
    assert!(tracked.save(&[]).data_bytes() > 400_000);

    let changing = tracked.tracker.begin();
    changing.locate(folder, || Some("".into()));
    changing.record(Recorded::Name(folder, "new".as_ref()));
    fs::write(tracked.world.at("new"), "x").unwrap();
    drop(changing);
    assert_eq!(data_of_files(&tracked.save(&[])), 1);
}

#[test]
fn file_that_was_open_before_the_mount_counts_as_changed_while_it_stays_open() {
    let mut tracked = with_a_saved_file();
    let _writer = File::options().write(true).open(tracked.world.at("a")).unwrap();
    tracked.listing.watch();
    tracked.save(&[]);
    for _ in 0..2 {
        assert_eq!(tracked.bypassed().as_deref(), Some("a"));
        assert!(tracked.save(&[]).data_bytes() > 400_000);
        tracked.tracker.audit(&mut tracked.listing, 0, |_| true).unwrap();
    }
}

#[test]
fn unrecorded_write_before_between_or_after_recorded_ones_is_in_the_next_cut() {
    for foreign in [None, Some(0), Some(1), Some(2)] {
        let mut tracked = with_a_saved_file();
        let path = tracked.world.at("a");
        let file = File::options().write(true).open(&path).unwrap();
        for page in 0..3 {
            let write = || file.write_all_at(b"new", page * 4096);
            if foreign == Some(page) {
                stamp::await_tick(stamp::now());
                write().unwrap();
            } else {
                let changing = tracked.tracker.begin();
                changing.record(Recorded::Bytes(inode(&path).unwrap(), page * 4096..page * 4096 + 3));
                changing.trace(&file, write).unwrap();
            }
        }
        assert_eq!(tracked.save(&[]).data_bytes() > 400_000, foreign.is_some());
        assert_eq!(tracked.bypassed().as_deref(), foreign.map(|_| "a"));
    }
}
