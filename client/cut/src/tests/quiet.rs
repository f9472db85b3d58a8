//! Tests of the cut that rereads only open files.

use super::*;

/// Returns a state whose mirror is current, with the files `a`, `b` and `d/e`.
fn settled() -> World {
    let mut world = World::new(Kind::Tree);
    fs::create_dir(world.at("d")).unwrap();
    ["a", "b", "d/e"].iter().for_each(|name| fs::write(world.at(name), "old").unwrap());
    // A cut waits until later changes get other times.
    world.cut().unwrap();
    world.read_settled();
    world
}

fn pause(world: &mut World) -> Result<Unconfirmed, Dropped> {
    world.mirror.cut_open_files(&Handles::of(&[getpid()]), NEVER)
}

fn reads_open_files_ahead(world: &mut World, inspected: &Survey) -> bool {
    let mut handles = Handles::of(&[getpid()]);
    handles.at += Duration::from_secs(3600);
    world.mirror.read_open_files_ahead(&handles, inspected, NEVER).is_some()
}

#[test]
fn reading_ahead_needs_a_scan_unless_only_open_files_have_changed() {
    for (name, needs_scan) in [("a", false), ("b", true), ("d/new", true)] {
        let mut world = settled();
        let _open = open(&world.at("a")).unwrap();
        fs::write(world.at(name), "longer").unwrap();
        let inspected = Survey::of(world.mirror.source(), &Handles::of(&[getpid()]));
        assert_eq!(reads_open_files_ahead(&mut world, &inspected), !needs_scan, "{name}");
    }
}

#[test]
fn open_file_is_saved_as_of_the_pause() {
    let mut world = settled();
    let file = open(&world.at("d/e")).unwrap();
    file.write_all_at(b"before the pause", 0).unwrap();
    let (read, expected) = (pause(&mut world).unwrap(), world.packed());
    file.write_all_at(b"after it", 5000).unwrap();
    world.mirror.confirm(&read, NEVER).unwrap();
    assert!(world.tree() == expected);
}

#[test]
fn file_that_exists_only_during_the_pause_is_noticed() {
    for name in ["journal", "d/journal"] {
        let mut world = settled();
        fs::write(world.at(name), "brief").unwrap();
        let read = pause(&mut world);
        fs::remove_file(world.at(name)).unwrap();
        let confirmed = read.and_then(|read| world.mirror.confirm(&read, NEVER));
        assert!(matches!(confirmed, Err(Dropped::Changed(_))), "{name}: {confirmed:?}");
    }
}

#[test]
fn only_a_large_directory_without_recent_changes_is_quiet() {
    let mut world = settled();
    assert!(!world.mirror.is_quiet());
    (0..600).for_each(|name| fs::write(world.at(&name.to_string()), "new").unwrap());
    world.read_settled();
    assert!(world.mirror.is_quiet());
    fs::write(world.at("a"), "new").unwrap();
    let mut handles = Handles::of(&[]);
    handles.at = Duration::ZERO;
    world.mirror.read_ahead(&handles, NEVER).unwrap();
    assert!(!world.mirror.is_quiet());
}

/// Returns up to one change.
fn changes() -> impl Strategy<Value = Option<Change>> {
    prop::option::of((0_u8..14, 0_usize..5, 0_usize..5, 0_u64..20_000, 1_usize..10_000))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn confirmed_cut_has_the_state_of_the_pause(before in changes(), after in changes(), reads_ahead: bool) {
        let mut world = settled();
        let _open = open(&world.at("a")).unwrap();
        before.into_iter().for_each(|one| change(&world, one));
        // The survey may predate the change.
        let outdated = world.mirror.survey().clone();
        prop_assert!(!reads_ahead || reads_open_files_ahead(&mut world, &outdated) || before.is_some());
        let (read, expected) = (pause(&mut world), world.packed());
        after.into_iter().for_each(|one| change(&world, one));
        match read.and_then(|read| world.mirror.confirm(&read, NEVER)) {
            Ok(()) => prop_assert!(world.tree() == expected),
            Err(_) => {
                prop_assert!(before.is_some() || after.is_some());
                world.cut().unwrap();
                prop_assert!(world.tree() == world.packed());
            }
        }
    }
}
