//! A database in WAL mode is read only where its log has pages.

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

fn is_mirrored(world: &World) -> bool {
    let (inode, content) = world.mirror.files()[0].unwrap();
    let mut mirrored = vec![0; content.size() as usize];
    CutFiles::read(&world.mirror, inode, &mut mirrored, 0).unwrap();
    mirrored == fs::read(world.at("")).unwrap()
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
