//! Compares [`fold`] with SQLite's own recovery, and tests forged sidecars.

use std::fs;
use std::io::Write;
use std::path::Path;

use cairn_client_files::sqlite::{JOURNAL_MAGIC, LOG_VERSION, PENDING_BYTE, sidecars};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use rusqlite::Connection;
use tempfile::TempDir;

use super::*;

/// Number of random histories for the rollback journal, and again for the log.
const CASES: u32 = 32;
const SEED: u64 = 1;
const STEPS_MAX: usize = 24;
/// Page size and sector size of the forged sidecars, in bytes.
const PAGE: usize = 512;

/// The content of a database and its sidecars at one instant. A missing sidecar is empty.
#[derive(Clone, Default)]
struct Files {
    database: Vec<u8>,
    journal: Vec<u8>,
    log: Vec<u8>,
}

impl Files {
    fn read(path: &Path) -> Self {
        let [journal, log, _index] = sidecars(path).map(|path| fs::read(path).unwrap_or_default());
        Self { database: fs::read(path).unwrap(), journal, log }
    }

    fn folded(&self) -> io::Result<Vec<u8>> {
        let dir = scratch();
        let [database, journal, log] = [&self.database, &self.journal, &self.log].map(|bytes| {
            let mut file = tempfile::NamedTempFile::new_in(&dir).unwrap();
            file.write_all(bytes).unwrap();
            file
        });
        fold(database.as_file(), Some(journal.as_file()), Some(log.as_file()))?;
        fs::read(database.path())
    }

    /// Returns the database file after SQLite has recovered and closed it.
    fn recovered(&self) -> Vec<u8> {
        let dir = scratch();
        let path = dir.path().join("db");
        let [journal, log, _index] = sidecars(&path);
        for (path, bytes) in [(&path, &self.database), (&journal, &self.journal), (&log, &self.log)] {
            if !bytes.is_empty() {
                fs::write(path, bytes).unwrap();
            }
        }
        // Recovery precedes the query, which fails if a damaged sidecar has left the database corrupt.
        let _ = Connection::open(&path).unwrap().execute_batch("pragma schema_version");
        fs::read(path).unwrap()
    }
}

/// Creates a directory in memory if possible, because SQLite syncs often.
fn scratch() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn rows(database: &Connection) -> Vec<(i64, String)> {
    let mut query = database.prepare("select id, body from entry order by id").unwrap();
    query.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap().map(Result::unwrap).collect()
}

/// Checks the integrity of a database file without sidecars, and returns its rows.
fn rows_of(bytes: &[u8]) -> Vec<(i64, String)> {
    let dir = scratch();
    fs::write(dir.path().join("db"), bytes).unwrap();
    let database = Connection::open(dir.path().join("db")).unwrap();
    assert_eq!(database.query_row("pragma integrity_check", [], |row| row.get::<_, String>(0)).unwrap(), "ok");
    rows(&database)
}

/// Returns statements that create a database. Its cache is small, so that open transactions spill to the files.
fn setup(modes: &'static [&'static str]) -> impl Strategy<Value = String> {
    let page_size = select(&[512, 1024, 4096, 65536][..]);
    let synchronous = select(&["off", "full"][..]);
    let locking = select(&["normal", "normal", "exclusive"][..]);
    (select(modes), page_size, synchronous, 0..3, locking).prop_map(
        |(mode, page_size, synchronous, vacuum, locking)| {
            format!(
                "pragma page_size = {page_size}; pragma auto_vacuum = {vacuum}; pragma locking_mode = {locking};
             pragma journal_mode = {mode}; pragma synchronous = {synchronous}; pragma cache_size = 2;
             pragma wal_autocheckpoint = 60; create table entry (id integer primary key, body text);"
            )
        },
    )
}

#[derive(Clone, Debug)]
enum Step {
    /// A statement inside a transaction, which is begun if necessary.
    Write(String),
    /// A statement outside a transaction. An open transaction is committed first.
    Maintain(&'static str),
    Commit,
    RollBack,
}

fn step() -> impl Strategy<Value = Step> {
    let insert = (1..30, 1..900, any::<u16>()).prop_map(|(count, repeats, word)| {
        format!(
            "with recursive n(i) as (select 1 union all select i + 1 from n where i < {count})
             insert into entry (body) select replace(hex(zeroblob({repeats})), '00', i * {word}) from n"
        )
    });
    let update = (1..4, 0..10)
        .prop_map(|(every, digit)| format!("update entry set body = '{digit}' || body where id % {every} = 0"));
    let delete = (1..4).prop_map(|every| format!("delete from entry where id % {every} = 0"));
    let maintain = &[
        "pragma wal_checkpoint(passive)",
        "pragma wal_checkpoint(restart)",
        "pragma wal_checkpoint(truncate)",
        "pragma incremental_vacuum",
        "vacuum",
    ];
    prop_oneof![
        4 => insert.prop_map(Step::Write),
        3 => update.prop_map(Step::Write),
        2 => delete.prop_map(Step::Write),
        2 => select(&maintain[..]).prop_map(Step::Maintain),
        3 => Just(Step::Commit),
        1 => Just(Step::RollBack),
    ]
}

/// Runs the steps. After each, the folded files must hold the committed rows and equal SQLite's recovery. They must
/// also equal it after the sidecars were truncated or changed at the step's index.
fn check_history(setup: &str, steps: &[(Step, Index, bool)]) {
    let dir = scratch();
    let path = dir.path().join("db");
    let database = Connection::open(&path).unwrap();
    database.execute_batch(setup).unwrap();
    let mut committed = Vec::new();
    for (step, damage, truncates) in steps {
        let statements = match (step, database.is_autocommit()) {
            (Step::Write(statement), true) => format!("begin; {statement}"),
            (Step::Write(statement), false) => statement.clone(),
            (Step::Maintain(statement), true) => (*statement).into(),
            (Step::Maintain(statement), false) => format!("commit; {statement}"),
            (Step::Commit, false) => "commit".into(),
            (Step::RollBack, false) => "rollback".into(),
            (Step::Commit | Step::RollBack, true) => continue,
        };
        database.execute_batch(&statements).unwrap();
        let mut files = Files::read(&path);
        if database.is_autocommit() {
            committed = rows(&database);
        }
        let folded = files.folded().unwrap();
        assert!(folded == files.recovered(), "the files differ after {step:?}");
        assert!(rows_of(&folded) == committed, "the rows differ after {step:?}");
        for sidecar in [&mut files.journal, &mut files.log].into_iter().filter(|sidecar| sidecar.len() > PAGE) {
            let offset = PAGE + damage.index(sidecar.len() - PAGE);
            if *truncates { sidecar.truncate(offset) } else { sidecar[offset] ^= 1 }
        }
        match files.folded() {
            Ok(folded) => assert!(folded == files.recovered(), "the damaged files differ after {step:?}"),
            // A checkpoint has truncated pages that the remaining commits need.
            Err(error) => assert!(error.kind() == ErrorKind::InvalidData && !files.log.is_empty(), "{error}"),
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<(Step, Index, bool)>> {
    vec((step(), any::<Index>(), any::<bool>()), 1..STEPS_MAX)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, rng_seed: RngSeed::Fixed(SEED), ..ProptestConfig::default() })]

    #[test]
    fn folded_journal_equals_sqlites_recovery(setup in setup(&["delete", "truncate", "persist"]), steps in steps()) {
        check_history(&setup, &steps);
    }

    #[test]
    fn folded_log_equals_sqlites_recovery(setup in setup(&["wal"]), steps in steps()) {
        check_history(&setup, &steps);
    }
}

fn encode(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// Returns pages that are each filled with one of the bytes.
fn pages(fills: &[u8]) -> Vec<u8> {
    fills.iter().flat_map(|fill| [*fill; PAGE]).collect()
}

/// Returns a journal of one section without a record count. A record is a page number and a fill byte.
fn journal(original_pages: u32, records: &[(u32, u8)]) -> Vec<u8> {
    let mut journal = [&JOURNAL_MAGIC[..], &encode(&[u32::MAX, 7, original_pages, 512, 512])].concat();
    journal.resize(PAGE, 0);
    for (number, fill) in records {
        journal.extend([encode(&[*number]), pages(&[*fill]), encode(&[7 + 2 * u32::from(*fill)])].concat());
    }
    journal
}

/// Returns a log with big-endian checksums. A frame is a page number, the size after a commit, and the content.
fn big_endian_log(version: u32, frames: &[(u32, u32, &[u8])]) -> Vec<u8> {
    let mut sums = [0_u32; 2];
    let mut sum = |bytes: &[u8]| {
        for (at, word) in bytes.as_chunks().0.iter().enumerate() {
            sums[at % 2] = sums[0].wrapping_add(sums[1]).wrapping_add(u32::from_be_bytes(*word));
        }
        encode(&sums)
    };
    let mut log = encode(&[0x377f_0683, version, 512, 0, 11, 12]);
    log.extend(sum(&log));
    for (number, size, page) in frames {
        let start = encode(&[*number, *size]);
        let checksum = sum(&[&start, *page].concat());
        log.extend([&start, &encode(&[11, 12]), &checksum, *page].concat());
    }
    log
}

#[test]
fn big_endian_log_equals_sqlites_recovery() {
    let dir = scratch();
    let path = dir.path().join("db");
    let run = |statements: &str| {
        Connection::open(&path).unwrap().execute_batch(statements).unwrap();
        fs::read(&path).unwrap()
    };
    let old = run("pragma page_size = 512; pragma journal_mode = wal; create table entry (id integer, body text)");
    let new = run("insert into entry values (1, hex(zeroblob(900)))");
    let count = u32::try_from(new.len() / PAGE).unwrap();
    let frames = (1..).zip(new.chunks(PAGE)).map(|(at, page)| (at, if at == count { count } else { 0 }, page));
    let log = big_endian_log(LOG_VERSION, &frames.collect::<Vec<_>>());
    let files = Files { database: old, log, ..Files::default() };
    assert!(files.folded().unwrap() == new && files.recovered() == new);
}

#[test]
fn journal_that_names_a_super_journal_is_rolled_back() {
    let name = [b'a'; 2 * PAGE];
    let trailer =
        [&encode(&[PENDING_BYTE / 512 + 1]), &name[..], &encode(&[1024, 97 * 1024]), &JOURNAL_MAGIC].concat();
    let journal = [journal(2, &[(2, 5)]), trailer].concat();
    let files = Files { database: pages(&[1, 2, 3]), journal, ..Files::default() };
    assert_eq!(files.folded().unwrap(), pages(&[1, 5]));
}

#[test]
fn rollback_restores_pages_that_the_transaction_has_truncated() {
    let files = Files { database: pages(&[1]), journal: journal(3, &[(3, 6), (2, 5)]), ..Files::default() };
    assert_eq!(files.folded().unwrap(), pages(&[1, 5, 6]));
}

#[test]
fn sidecars_without_a_valid_header_or_without_a_database_are_ignored() {
    let journal = journal(1, &[(1, 5)]);
    let log = big_endian_log(LOG_VERSION, &[(1, 1, &[6; PAGE])]);
    let valid = Files { database: pages(&[1, 2]), journal, log };
    assert_eq!(valid.folded().unwrap(), pages(&[6]));
    // The offsets are in the journal's magic, sector size and page size, and anywhere in the log's header.
    for offset in [0, 7, 23, 27] {
        let mut files = valid.clone();
        files.journal[offset] ^= 1;
        files.log[offset] ^= 1;
        assert_eq!(files.folded().unwrap(), valid.database, "offset {offset}");
    }
    assert_eq!(Files { database: Vec::new(), ..valid }.folded().unwrap(), [0; 0]);
}

#[test]
fn forged_page_number_does_not_grow_the_database() {
    let journal = journal(2, &[(u32::MAX, 4), (1, 5)]);
    let log = big_endian_log(LOG_VERSION, &[(u32::MAX, 0, &[4; PAGE]), (2, 2, &[6; PAGE])]);
    assert_eq!(Files { database: pages(&[1, 2]), journal, log }.folded().unwrap(), pages(&[5, 6]));
}

#[test]
fn forged_size_or_unknown_version_is_an_error() {
    let plain = Files { database: pages(&[1]), ..Files::default() };
    for files in [
        Files { journal: journal(u32::MAX, &[]), ..plain.clone() },
        Files { log: big_endian_log(LOG_VERSION, &[(1, u32::MAX, &[4; PAGE])]), ..plain.clone() },
        Files { log: big_endian_log(LOG_VERSION + 1, &[(1, 1, &[4; PAGE])]), ..plain },
    ] {
        assert_eq!(files.folded().unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
