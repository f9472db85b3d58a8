//! The first cut of a new owner.

use std::sync::Arc;

use cairn_client_files::page_hashes::PageHashes;
use cairn_store::digest::Digest;

use super::*;

/// Saves the state, and continues as a new owner that has loaded that version.
fn take_over(world: &mut World) -> Arc<LoadedPages> {
    world.save();
    let (source, size) = (world.mirror.source().clone(), world.saved.len() as u64);
    let mut hashes = PageHashes::default().resized(size).unwrap();
    hashes.set(0, &world.saved);
    let index = Index::read(&mut world.saved.as_slice(), size).ok();
    let loaded = Arc::new(LoadedPages::find(&source, (Digest::of(&world.saved), size), hashes, index.as_ref()));
    world.versions = Versions::new(index.as_ref());
    world.mirror = Mirror::new(source, tempfile::tempfile().unwrap());
    world.mirror.continue_from(Arc::clone(&loaded));
    loaded
}

pub(super) fn save_first(world: &mut World, loaded: &LoadedPages) -> Patch {
    world.cut().unwrap();
    world.versions.identify(&world.mirror, loaded);
    world.versions.advance(&mut world.mirror).unwrap();
    world.versions.set_loaded_parent(&world.mirror, loaded);
    world.save()
}

pub(super) fn distinct_pages(bytes: u32) -> Vec<u8> {
    (0..bytes / 4).flat_map(u32::to_le_bytes).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn first_patch_of_each_owner_leads_to_its_directory(rounds in rounds()) {
        let mut world = World::new(Kind::Tree);
        ["a", "b"].iter().for_each(|name| fs::write(world.at(name), distinct_pages(300_000)).unwrap());
        for changes in rounds {
            let loaded = take_over(&mut world);
            changes.into_iter().for_each(|one| change(&world, one));
            save_first(&mut world, &loaded);
            let mut tar = Vec::new();
            image::write_tar(&Memory(world.saved.clone()), &mut tar).unwrap();
            prop_assert!(tar == world.packed());
        }
    }
}

#[test]
fn new_owner_copies_and_sends_only_the_changed_page_of_a_renamed_file() {
    let mut world = World::new(Kind::Tree);
    ["a", "b"].iter().for_each(|name| fs::write(world.at(name), distinct_pages(1 << 20)).unwrap());
    fs::write(world.at("a"), [1; 9000]).unwrap();
    let loaded = take_over(&mut world);
    fs::remove_file(world.at("a")).unwrap();
    fs::rename(world.at("b"), world.at("c")).unwrap();
    open(&world.at("c")).unwrap().write_all_at(b"new", 20_000).unwrap();
    assert_eq!(world.read_settled(), 4096);
    assert_eq!(save_first(&mut world, &loaded).data_bytes(), 2 * 4096, "the other page is the index");
}

#[test]
fn first_cut_becomes_a_patch_of_a_shorter_or_longer_version() {
    for its_size in [5000, 20_000, 50_000] {
        let mut world = World::new(Kind::File);
        fs::write(world.at(""), [vec![1; 10_000], vec![2; 10_000]].concat()).unwrap();
        world.cut().unwrap();
        world.versions.advance(&mut world.mirror).unwrap();
        world.saved = vec![1; its_size];
        let differences = world.versions.differences(&world.mirror, &world.saved, 0);
        world.versions.set_parent(its_size as u64, differences.into_iter().collect());
        assert!(world.save().edits().iter().all(|edit| edit.bytes.start >= 4096), "the first page is equal");
    }
}

#[test]
fn only_the_unchanged_entries_of_a_load_count_as_durable() {
    let mut world = World::new(Kind::Tree);
    let before = stamp::now();
    ["changed", "kept"].iter().for_each(|name| fs::create_dir(world.at(name)).unwrap());
    world.save();
    let index = Index::read(&mut world.saved.as_slice(), world.saved.len() as u64).unwrap();
    fs::create_dir(world.at("changed/new")).unwrap();
    world.cut().unwrap();
    for (at, expected) in [(before, [false; 4]), (before + Duration::from_secs(3600), [true, false, false, true])] {
        world.mirror.set_loaded(&index, at);
        assert_eq!(Vec::from_iter(world.mirror.entries.iter().map(|entry| entry.is_synced)), expected);
    }
}
