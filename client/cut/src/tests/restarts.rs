//! The first cut after a stop, with the hashes that the stop has stored.

use std::sync::Arc;

use cairn_store::digest::Digest;
use rustix::fs::{Timespec, Timestamps};

use super::takeover::{distinct_pages, save_first};
use super::*;

/// Saves the state, and returns its hashes. Its files count as settled.
fn stop(world: &mut World) -> Vec<u8> {
    world.read_settled();
    world.save();
    LoadedPages::encode(&world.mirror, &world.versions, Digest::of(&world.saved)).unwrap()
}

fn start(world: &mut World, stored: &[u8]) -> Arc<LoadedPages> {
    let source = world.mirror.source().clone();
    let loaded = Arc::new(LoadedPages::decode(&source, stored).unwrap());
    world.versions = Versions::new(Index::read(&mut world.saved.as_slice(), loaded.size).ok().as_ref());
    world.mirror = Mirror::new(source, tempfile::tempfile().unwrap());
    world.mirror.continue_from(Arc::clone(&loaded));
    loaded
}

/// Returns the number of bytes that this thread has read.
fn bytes_read() -> u64 {
    let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.split_whitespace().nth(1).unwrap().parse().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn first_patch_has_the_changes_during_the_stop(rounds in rounds()) {
        let mut world = World::new(Kind::Tree);
        ["a", "b"].iter().for_each(|name| fs::write(world.at(name), distinct_pages(300_000)).unwrap());
        for changes in rounds {
            let stored = stop(&mut world);
            changes.into_iter().for_each(|one| change(&world, one));
            let loaded = start(&mut world, &stored);
            save_first(&mut world, &loaded);
            let mut tar = Vec::new();
            image::write_tar(&Memory(world.saved.clone()), &mut tar).unwrap();
            prop_assert!(tar == world.packed());
        }
    }
}

#[test]
fn unchanged_files_are_not_read_until_their_audit() {
    let mut world = World::new(Kind::Tree);
    (0..100).for_each(|name| fs::write(world.at(&name.to_string()), distinct_pages(50_000)).unwrap());
    let stored = stop(&mut world);
    let has_exact_times = world.mirror.contents.values().all(|content| content.used.times == times::Times::Exact);
    let (loaded, before) = (start(&mut world, &stored), bytes_read());
    assert_eq!(world.read_settled(), 0);
    world.versions.identify(&world.mirror, &loaded);
    world.versions.advance(&mut world.mirror).unwrap();
    world.versions.set_loaded_parent(&world.mirror, &loaded);
    assert_eq!((bytes_read() - before < 100_000, world.versions.is_saved()), (has_exact_times, true));
    world.mirror.audit_after = Duration::ZERO;
    assert_eq!(world.read_settled(), 0);
    assert!(world.mirror.contents.values().all(|content| !content.hides_changes));
}

#[test]
fn change_with_its_time_set_back_is_found() {
    let mut world = World::new(Kind::File);
    fs::write(world.at(""), distinct_pages(300_000)).unwrap();
    let stored = stop(&mut world);
    let file = open(&world.at("")).unwrap();
    let last_modification: Timespec = stamp::FileStamp::of_metadata(&file.metadata().unwrap()).modified_at();
    file.write_all_at(b"new", 20_000).unwrap();
    rustix::fs::futimens(file, &Timestamps { last_access: last_modification, last_modification }).unwrap();
    let loaded = start(&mut world, &stored);
    assert_eq!(save_first(&mut world, &loaded).data_bytes(), 4096);
}

#[test]
fn database_whose_log_was_folded_in_is_read_again() {
    let mut world = World::new(Kind::File);
    let live = rusqlite::Connection::open(world.at("")).unwrap();
    live.set_db_config(rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
    let fill = "create table t(b); insert into t values (randomblob(500000)); create table u(b)";
    live.execute_batch(&format!("{fill}; pragma journal_mode = wal; insert into u values (1)")).unwrap();
    drop(live);
    let stored = stop(&mut world);
    fs::remove_file(world.dir.path().join("state-wal")).unwrap();
    let loaded = start(&mut world, &stored);
    save_first(&mut world, &loaded);
    assert!(world.saved == fs::read(world.at("")).unwrap());
}

#[test]
fn torn_or_damaged_hashes_are_dropped() {
    let mut world = World::new(Kind::File);
    fs::write(world.at(""), distinct_pages(20_000)).unwrap();
    let stored = stop(&mut world);
    for at in 0..stored.len() {
        let mut damaged = stored.clone();
        damaged[at] ^= 1;
        assert!(
            [&stored[..at], &damaged].iter().all(|bytes| LoadedPages::decode(world.mirror.source(), bytes).is_none())
        );
    }
}
