//! Tests of staging databases that other processes write to.

use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

use cairn_client_files::tree::unpack;
use tokio::runtime::Runtime;

use super::*;
use crate::capture::sqlite::tests::{Writer, last_of};
use crate::state::sidecars;

/// Rows per transaction.
const ROWS: u64 = 3;

#[tokio::test]
async fn database_is_staged_as_a_snapshot() {
    let world = World::new();
    let mut writer = Writer::to(&world.state(), "wal", ROWS);
    let committed = writer.committed();
    let staged = world.stage().await.unwrap();
    assert_eq!(staged.kind, Kind::File);
    assert_eq!(staged.size, file_of(&staged).metadata().unwrap().len());
    assert!(last_of(file_of(&staged)) >= committed);
    let [journal, log] = ["state-journal", "state-wal"].map(|name| world.state().with_file_name(name));
    assert_eq!(sidecars(&world.state()), [journal, log]);
    assert!(sidecars(&world.state().with_file_name("state-wal")).is_empty());
}

#[tokio::test]
async fn database_without_a_commit_is_staged_empty() {
    let world = World::new();
    let database = rusqlite::Connection::open(world.state()).unwrap();
    File::create(world.state()).unwrap();
    for first in ["", "begin; create table entry (number integer)"] {
        database.execute_batch(first).unwrap();
        let staged = stage(&world.spool, Reserve::Kept, &world.state(), &Selection::default(), true).await.unwrap();
        let copy = rusqlite::Connection::open(file_of(&staged)).unwrap();
        let tables: u64 = copy.query_row("select count(*) from sqlite_schema", [], |row| row.get(0)).unwrap();
        assert_eq!(tables, 0);
    }
}

#[tokio::test]
async fn databases_in_a_directory_are_replaced_by_snapshots() {
    let world = World::new();
    fs::create_dir_all(world.state().join("more")).unwrap();
    fs::write(world.state().join("notes"), "a text").unwrap();
    let (one, two) = (world.state().join("more/one.db"), world.state().join("two.db"));
    let mut writers = [Writer::to(&one, "wal", ROWS), Writer::to(&two, "delete", ROWS)];
    let committed = writers.each_mut().map(Writer::committed);
    let staged = world.stage_closed().await;
    assert_eq!(staged.kind, Kind::Tree);

    let restored = tempfile::tempdir().unwrap();
    let root = OwnedFd::from(File::open(restored.path()).unwrap());
    unpack(&mut File::open(file_of(&staged)).unwrap(), &root, restored.path()).unwrap();
    let names = |folder: &Path| {
        let mut names: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(names(restored.path()), ["more", "notes", "two.db"]);
    assert_eq!(names(&restored.path().join("more")), ["one.db"]);
    for (name, committed) in ["more/one.db", "two.db"].into_iter().zip(committed) {
        assert!(last_of(&restored.path().join(name)) >= committed);
    }
}

#[tokio::test]
async fn directory_with_closed_databases_is_staged_identically_twice() {
    for mode in ["delete", "wal"] {
        let world = World::new();
        fs::create_dir(world.state()).unwrap();
        let path = world.state().join("one.db");
        let database = rusqlite::Connection::open(&path).unwrap();
        database.pragma_update(None, "journal_mode", mode).unwrap();
        database.execute_batch("create table entry (number integer)").unwrap();
        drop(database);
        let bytes = |staged: Staged| fs::read(file_of(&staged)).unwrap();
        let first = bytes(world.stage().await.unwrap());
        assert!(first == bytes(world.stage().await.unwrap()), "{mode}");
    }
}

#[test]
fn cancelled_snapshot_kills_its_helper_process() {
    let world = World::new();
    let _writer = Writer::stalled(&world.state(), "delete");
    let runtime = Runtime::new().unwrap();
    let spool = world.spool.dir().as_os_str().as_bytes().to_vec();
    let works = || {
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let mut lines = processes.filter_map(|process| fs::read(process.path().join("cmdline")).ok());
        lines.any(|line| line.windows(spool.len()).any(|part| part == spool))
    };
    runtime.block_on(async {
        tokio::select! {
            _ = world.stage() => panic!("staging should block on the locked database"),
            () = async { while !works() { tokio::task::yield_now().await } } => {}
        }
    });
    drop(runtime);
    assert_eq!(world.spooled(), 0);
    while works() {
        std::thread::yield_now();
    }
}

#[tokio::test]
async fn snapshots_of_attached_databases_have_the_same_transactions() {
    let (world, names) = (World::new(), ["one.db", "two.db"]);
    fs::create_dir(world.state()).unwrap();
    let mut writer = Writer::joint(names.map(|name| world.state().join(name)));
    for _ in 0..4 {
        writer.committed();
        let (staged, restored) = (world.stage_closed().await, tempfile::tempdir().unwrap());
        let root = OwnedFd::from(File::open(restored.path()).unwrap());
        unpack(&mut File::open(file_of(&staged)).unwrap(), &root, restored.path()).unwrap();
        let [one, two]: [u64; 2] = names.map(|name| {
            let copy = rusqlite::Connection::open(restored.path().join(name)).unwrap();
            copy.query_row("select number from last", [], |row| row.get(0)).unwrap()
        });
        assert_eq!(one, two);
    }
}
