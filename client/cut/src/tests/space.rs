//! A mirror holds only the pages that no version has.

use super::takeover::distinct_pages;
use super::*;
use crate::version::{Spooled, room_for_move};

/// Returns a saved file of this many bytes.
fn saved_file(bytes: u32) -> World {
    let mut world = World::new(Kind::File);
    fs::write(world.at(""), distinct_pages(bytes)).unwrap();
    world.save();
    world
}

fn overwrite(world: &World, offset: u64) {
    open(&world.at("")).unwrap().write_all_at(b"new", offset).unwrap();
}

#[test]
fn cut_takes_the_space_of_its_changes_until_it_is_saved() {
    let mut world = saved_file(1 << 20);
    assert_eq!(world.mirror.stored_bytes(), 0);
    overwrite(&world, 20_000);
    world.cut().unwrap();
    assert!((4096..=64 << 10).contains(&world.mirror.stored_bytes()));
    assert_eq!((world.save().data_bytes(), world.mirror.stored_bytes()), (4096, 0));
}

#[test]
fn cut_without_a_program_takes_no_space() {
    let mut world = World::new(Kind::Tree);
    fs::write(world.at("a"), distinct_pages(1 << 20)).unwrap();
    world.mirror.set_running(false);
    world.cut().unwrap();
    assert_eq!(world.mirror.stored_bytes(), 0);
    assert!(world.tree() == world.packed());
}

#[test]
fn large_version_takes_the_place_of_its_pages() {
    let mut world = World::new(Kind::File);
    fs::write(world.at(""), vec![1; 40 << 20]).unwrap();
    world.cut().unwrap();
    world.versions.advance(&mut world.mirror).unwrap();
    let version = written(|file| world.versions.write_whole(&mut world.mirror, file, NEVER).unwrap());
    assert!(version == vec![1; 40 << 20]);
    assert_eq!(world.mirror.stored_bytes(), 0);
}

#[test]
fn pages_of_a_patch_move_only_if_the_disk_cannot_hold_two_more_copies() {
    let moves = |room: u64| Spooled::Patch.moves(10 << 20, room << 20, false);
    assert_eq!([5, 19, 20].map(moves), [true, true, false]);
}

#[test]
fn move_needs_room_for_one_step_even_if_the_mirror_holds_more_than_it_moves() {
    let room = |stored: u64| room_for_move(12 << 20, stored << 20) >> 20;
    assert_eq!([0, 10, 12, 30].map(room), [12, 10, 8, 8]);
}

#[test]
fn whole_version_misses_a_page_that_has_changed_since_the_cut_unless_the_mirror_is_refilled() {
    let mut world = saved_file(300_000);
    overwrite(&world, 20_000);
    assert!(world.versions.to_bytes(&world.mirror, None).is_err() && world.mirror.take_missed());
    world.mirror.refill();
    world.cut().unwrap();
    world.versions.advance(&mut world.mirror).unwrap();
    let at_cut = fs::read(world.at("")).unwrap();
    fs::remove_file(world.at("")).unwrap();
    assert!(world.versions.to_bytes(&world.mirror, None).unwrap() == at_cut);
    assert_eq!(world.versions.patch().data_bytes(), 4096, "a refill changes no page");
}

#[test]
fn patches_of_a_database_need_no_page_of_its_files_after_the_cut() {
    for mode in ["wal", "delete"] {
        let mut world = World::new(Kind::File);
        let live = rusqlite::Connection::open(world.at("")).unwrap();
        let create = "create table t(b); insert into t values (randomblob(9000)), (randomblob(9000))";
        let settings = "pragma synchronous = off; pragma cache_size = 1; pragma wal_autocheckpoint = 20";
        live.execute_batch(&format!("pragma journal_mode = {mode}; {settings}; {create}")).unwrap();
        world.save();
        let change = "insert into t values (randomblob(90000)); update t set b = randomblob(9000) where rowid < 3";
        for step in ["begin", change, "commit", change, "begin", change, "rollback"].repeat(3) {
            live.execute_batch(step).unwrap();
            world.cut().unwrap();
            let hidden = world.dir.path().join("hidden");
            fs::rename(world.at(""), &hidden).unwrap();
            world.versions.advance(&mut world.mirror).unwrap();
            let patch = world.versions.to_bytes(&world.mirror, Some(&world.versions.patch()));
            fs::rename(hidden, world.at("")).unwrap();
            apply(&patch.unwrap_or_else(|error| panic!("{mode}, {step}: {error}")), &mut world.saved);
            assert!(world.saved == world.versions.to_bytes(&world.mirror, None).unwrap());
            world.versions.set_saved();
            world.versions.release(&mut world.mirror);
        }
    }
}
