//! Tests of stores into memory maps, which may leave a file's times as they are.

use cairn_client_files::shared_map::SharedMap;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn with_a_file(world: &World) -> File {
    fs::write(world.at("a"), "0").unwrap();
    open(&world.at("a")).unwrap()
}

#[test]
fn brief_map_on_tmpfs_is_in_the_next_cut() {
    let mut world = World::within(tempfile::tempdir_in("/dev/shm").unwrap(), Kind::Tree);
    drop(with_a_file(&world));
    world.cut().unwrap();
    world.read_settled();
    SharedMap::new(&open(&world.at("a")).unwrap()).unwrap().replace(b'1').unwrap();
    world.cut().unwrap();
    assert!(world.tree() == world.packed());
}

#[test]
fn map_whose_name_was_deleted_is_in_the_next_cut() {
    let mut world = World::new(Kind::Tree);
    let file = with_a_file(&world);
    let map = SharedMap::new(&file).unwrap();
    fs::hard_link(world.at("a"), world.at("b")).unwrap();
    fs::remove_file(world.at("a")).unwrap();
    map.replace(b'1').unwrap();
    world.read_settled();
    map.replace(b'2').unwrap();
    world.cut().unwrap();
    assert!(world.tree() == world.packed());
}

#[test]
fn store_into_an_unknown_map_is_found_after_a_sync_and_at_a_stop() {
    let steps: [fn(&mut Mirror); 2] = [|mirror| mirror.sync_source().unwrap(), Mirror::distrust_stamps];
    for step in steps {
        let mut world = World::new(Kind::Tree);
        let file = with_a_file(&world);
        let mut handles = Handles::of(&[getpid()]);
        let before = handles.at;
        handles.at += HOUR;
        let map = SharedMap::new(&file).unwrap();
        map.replace(b'1').unwrap();
        world.mirror.read_ahead(&handles, NEVER).unwrap();
        assert!(!world.mirror.survey().is_settled(handles.at, before));
        map.replace(b'2').unwrap();
        step(&mut world.mirror);
        assert_eq!(world.mirror.read_ahead(&handles, NEVER).unwrap(), 1);
    }
}
