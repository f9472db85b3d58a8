//! A database in WAL mode is read only where its log has pages.

use std::time::Instant;

use rusqlite::Connection;

use super::*;

const ROWS: u32 = 1000;

/// Returns a mirrored database of 4 MiB, whose log has few pages and starts again after 30.
fn database() -> (World, Connection) {
    let mut world = World::new(Kind::File);
    let live = Connection::open(world.at("")).unwrap();
    let create = format!(
        "pragma synchronous = off; pragma auto_vacuum = full; create table t(id integer primary key, b);
        with recursive n(i) as (values (1) union all select i + 1 from n where i < {ROWS})
        insert into t select i, randomblob(3000) from n;
        pragma journal_mode = wal; pragma wal_autocheckpoint = 30; pragma cache_size = 2"
    );
    live.execute_batch(&create).unwrap();
    // A long first round, so that later ones end before the file does.
    live.execute_batch(&update(0, 60)).unwrap();
    world.cut().unwrap();
    (world, live)
}

/// Returns a statement that changes `count` rows which lie far apart.
fn update(first: u32, count: u32) -> String {
    format!("update t set b = randomblob(3000) where (id * 37 + {first}) % {ROWS} < {count};")
}

/// Returns whether the mirror has the bytes of the database and of its log.
fn is_mirrored(world: &World) -> bool {
    world.mirror.files().into_iter().zip(world.mirror.source().files()).all(|(file, path)| {
        let Some((inode, content)) = file else { return !path.exists() };
        let mut mirrored = vec![0; content.size() as usize];
        CutFiles::read(&world.mirror, inode, &mut mirrored, 0).unwrap();
        mirrored == fs::read(path).unwrap()
    })
}

/// Returns the time at which the whole database was last read.
fn read_whole_at(world: &World) -> Instant {
    world.mirror.files()[0].unwrap().1.read_whole_at
}

/// Takes a cut that must be right, and returns whether it has read the whole database.
#[track_caller]
fn cut_reads_whole(world: &mut World) -> bool {
    let before = read_whole_at(world);
    world.cut().unwrap();
    assert!(is_mirrored(world));
    read_whole_at(world) != before
}

/// Returns a mirrored database whose rounds all have `frames` transactions, and fill the log's file.
fn database_with_equal_rounds(frames: u32) -> (World, Connection) {
    let (mut world, live) = database();
    live.execute_batch(&format!("pragma wal_checkpoint(truncate); pragma wal_autocheckpoint = {frames}")).unwrap();
    change_rows(&live, 0..5);
    world.cut().unwrap();
    (world, live)
}

/// Changes one page in each transaction.
fn change_rows(live: &Connection, rows: std::ops::Range<u32>) {
    rows.for_each(|row| {
        live.execute_batch(&format!("update t set b = randomblob(3000) where id = {row} + 1")).unwrap()
    });
}

fn statement() -> impl Strategy<Value = String> {
    let updates = || (0..ROWS, 1..12_u32).prop_map(|(first, count)| update(first, count));
    prop_oneof![
        12 => updates(),
        1 => updates().prop_map(|update| format!("begin; {update} rollback")),
        1 => Just("insert into t(b) values (randomblob(70000))".into()),
        1 => Just("delete from t where id > (select max(id) - 5 from t)".into()),
        2 => prop::sample::select(vec!["passive", "restart", "truncate"])
            .prop_map(|mode| format!("pragma wal_checkpoint({mode})")),
        1 => prop::sample::select(vec![-1, 0, 32 + 20 * 4120])
            .prop_map(|bytes| format!("pragma journal_size_limit = {bytes}")),
        1 => updates().prop_map(|update| format!("pragma journal_mode = delete; {update} pragma journal_mode = wal")),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn no_checkpoint_is_missed(rounds in prop::collection::vec((prop::collection::vec(statement(), 0..6), any::<bool>()), 24)) {
        let (mut world, live) = database();
        for (statements, reads_ahead) in rounds {
            for statement in statements {
                live.execute_batch(&statement).unwrap();
            }
            if reads_ahead { _ = world.read_settled() } else { world.cut().unwrap() }
            prop_assert!(is_mirrored(&world));
        }
    }
}

#[test]
fn frame_without_a_salt_hides_no_pages() {
    let (mut world, live) = database();
    live.execute_batch("update t set b = randomblob(3000) where id = 1").unwrap();
    world.cut().unwrap();
    live.execute_batch(&update(0, 20)).unwrap();
    // The salt and the checksum of the fifth frame.
    open(&world.dir.path().join("state-wal")).unwrap().write_all_at(&[0; 16], 32 + 4 * 4120 + 8).unwrap();
    world.cut().unwrap();
    live.execute_batch("pragma wal_checkpoint").unwrap();
    world.cut().unwrap();
    assert!(is_mirrored(&world));
}

#[test]
fn page_that_the_log_does_not_have_is_read_only_by_the_audit() {
    let (mut world, live) = database();
    // The first of these cuts still reads the pages of the first round.
    for _ in 0..2 {
        live.execute_batch("update t set b = randomblob(3000) where id < 9; pragma wal_checkpoint").unwrap();
        world.cut().unwrap();
    }
    live.execute_batch("update t set b = randomblob(3000) where id = 1").unwrap();
    open(&world.at("")).unwrap().write_all_at(b"foreign", 3 << 20).unwrap();
    world.cut().unwrap();
    assert!(!is_mirrored(&world));
    world.mirror.audit_after = Duration::ZERO;
    world.mirror.read_ahead(&Handles::of(&[getpid()]), NEVER).unwrap();
    assert!(is_mirrored(&world));
}

#[test]
fn round_that_fills_the_log_is_followed() {
    let (mut world, live) = database_with_equal_rounds(30);
    for first in (5..200).step_by(7) {
        change_rows(&live, first..first + 7);
        assert!(!cut_reads_whole(&mut world), "after row {first}");
    }
}

#[test]
fn round_that_is_cut_off_after_a_commit_is_not_followed() {
    let (mut world, live) = database_with_equal_rounds(30);
    live.execute_batch(&format!("pragma journal_size_limit = {}", 32 + 20 * 4120)).unwrap();
    change_rows(&live, 5..32);
    assert!(cut_reads_whole(&mut world));
}

#[test]
fn lost_position_is_regained_before_the_pause() {
    let (mut world, live) = database_with_equal_rounds(30);
    change_rows(&live, 5..100);
    let before = read_whole_at(&world);
    world.mirror.read_ahead(&Handles::of(&[getpid()]), NEVER).unwrap();
    assert_ne!(read_whole_at(&world), before);
    change_rows(&live, 100..101);
    assert!(!cut_reads_whole(&mut world));
}
