//! Tests of cuts during a commit over attached SQLite databases.

use cairn_client_files::sqlite::JOURNAL_MAGIC;
use cairn_client_files::tree::unpack;

use super::*;

const SUPER_JOURNAL: &str = "a.db-mj0A1B2C9D4";

/// Writes a journal of `size` bytes that names the super-journal, and returns its bytes.
fn write_journal(world: &World, size: usize) -> Vec<u8> {
    let path = format!("/elsewhere/{SUPER_JOURNAL}");
    let tail = [path.as_bytes(), &(path.len() as u32).to_be_bytes(), &[0; 4], &JOURNAL_MAGIC].concat();
    let journal = [vec![1; size - tail.len()], tail].concat();
    fs::write(world.at("b.db-journal"), &journal).unwrap();
    journal
}

fn journal_in_tar(mut tar: &[u8]) -> Vec<u8> {
    let copy = tempfile::tempdir().unwrap();
    unpack(&mut tar, &File::open(copy.path()).unwrap().into(), copy.path()).unwrap();
    fs::read(copy.path().join("b.db-journal")).unwrap()
}

fn journal_in_image(image: &[u8]) -> Vec<u8> {
    let mut tar = Vec::new();
    image::write_tar(&Memory(image.to_vec()), &mut tar).unwrap();
    journal_in_tar(&tar)
}

#[test]
fn journal_names_its_super_journal_only_once_that_is_deleted() {
    for size in [600, 4096, 8193] {
        let mut world = World::new(Kind::Tree);
        let mut listing = Listing::new(world.mirror.source().clone(), File::open(world.at("")).unwrap());
        let (tracker, mut versions, mut tracked) = (Tracker::default(), Versions::new(None), Vec::new());
        let root = stamp::inode(&rustix::fs::stat(world.at("")).unwrap());
        let journal = write_journal(&world, size);
        let spoiled = [&journal[..size - 1], &[0]].concat();
        for exists in [true, false, true, true, false] {
            tracker.begin().record(super::super::Change::Name(root, SUPER_JOURNAL.as_ref()));
            let path = world.at(SUPER_JOURNAL);
            if exists { fs::write(path, "") } else { fs::remove_file(path) }.unwrap();
            world.save();
            drop(tracker.freeze(&mut listing).unwrap());
            versions.follow(&mut listing).unwrap();
            let file = versions.to_bytes(&listing, Some(&versions.patch())).unwrap();
            apply(&file, &mut tracked);
            versions.set_saved();
            for saved in [journal_in_tar(&world.tree()), journal_in_image(&world.saved), journal_in_image(&tracked)] {
                assert!(saved == *if exists { &spoiled } else { &journal }, "{size} bytes, {exists}");
            }
        }
    }
}
