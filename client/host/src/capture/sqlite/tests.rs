//! Tests of snapshots of databases that another process writes to.
//!
//! The test binary also serves as those processes: [`helper_process`] runs the role named in its arguments.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, ChildStdout};

use cairn_client_files::sqlite::{is_database, is_in_unjournaled_write, sidecars};
use futures::future::join_all;
use rusqlite::{Connection, OpenFlags, TransactionBehavior};
use tempfile::TempDir;

use super::*;

const MODES: [&str; 4] = ["delete", "truncate", "persist", "wal"];
/// Rows in a transaction that fits in SQLite's cache, and in one that does not.
const SMALL: u64 = 1;
const LARGE: u64 = 4000;
/// Number of rows that a writer keeps in the database.
const KEPT: u64 = 2 * LARGE;
/// Number of snapshots taken of each database while it is written.
const SNAPSHOTS: u32 = 4;

/// Returns the command that takes snapshots in tests.
pub(super) fn helper() -> Command {
    helper_command("snapshot").into()
}

fn helper_command(part: &str) -> std::process::Command {
    let mut command = std::process::Command::new("/proc/self/exe");
    command.args(["capture::sqlite::tests::helper_process", "--exact", "--nocapture", part]);
    command
}

#[test]
fn helper_process() {
    let words: Vec<_> = std::env::args().collect();
    let Some(at) = words.iter().position(|word| word == "--nocapture") else { return };
    println!();
    match words.get(at + 1..).unwrap_or_default() {
        [part, parent, source, target] if part == "snapshot" => {
            // The parent reads the result from the output.
            let _ =
                run(&DatabaseArgs { parent: parent.parse().unwrap(), source: source.into(), target: target.into() });
        }
        [part, path, mode, rows] if part == "write" => write(path, mode, rows.parse().unwrap()),
        [part, path, mode] if part == "reopen" => reopen(path, mode),
        [part, one, other] if part == "join" => write_jointly(one, other),
        [part, path, mode] if part == "stall" => stall(path, mode),
        _ => return,
    }
    std::process::exit(0);
}

/// Opens a database. `mode` is a journal mode or `exclusive`, optionally followed by a space and the name of a VFS.
fn open(path: &str, mode: &str) -> Connection {
    let (mode, vfs) = mode.split_once(' ').unwrap_or((mode, "unix"));
    let database = Connection::open_with_flags_and_vfs(path, OpenFlags::default(), vfs).unwrap();
    if mode == "wal" && vfs != "unix" {
        // The other VFSs have no shared memory for the log's index.
        database.pragma_update(None, "locking_mode", "exclusive").unwrap();
    }
    database.busy_timeout(Duration::from_secs(60)).unwrap();
    match mode {
        "exclusive" => database.pragma_update(None, "locking_mode", mode).unwrap(),
        _ => database.pragma_update(None, "journal_mode", mode).unwrap(),
    }
    database
        .execute_batch(
            "create table if not exists entry (number integer primary key, filler blob);
             create table if not exists last (number integer);
             insert into last select 0 where not exists (select * from last);",
        )
        .unwrap();
    database
}

/// Commits transactions until it is killed, and prints the last row number after each.
fn write(path: &str, mode: &str, rows: u64) {
    let mut database = open(path, mode);
    loop {
        let writes = database.transaction_with_behavior(TransactionBehavior::Immediate).unwrap();
        let last = add(&writes, rows);
        writes.commit().unwrap();
        println!("{last}");
    }
}

/// Works like [`write`], but opens the database for each transaction and ends it with a checkpoint.
fn reopen(path: &str, mode: &str) {
    let mut rows = LARGE;
    loop {
        let database = open(path, mode);
        database.execute_batch("begin immediate").unwrap();
        let last = add(&database, rows);
        database.execute_batch("commit; pragma wal_checkpoint(truncate)").unwrap();
        drop(database);
        println!("{last}");
        rows = SMALL;
    }
}

/// Raises the same number in two databases with each transaction, and prints it.
fn write_jointly(one: &str, other: &str) {
    drop(open(other, "delete"));
    let database = open(one, "delete");
    database.execute("attach ?1 as other", [other]).unwrap();
    for number in 1..u64::MAX {
        let updates = ["main", "other"].map(|name| format!("update {name}.last set number = {number};")).concat();
        database.execute_batch(&format!("begin; {updates} commit")).unwrap();
        println!("{number}");
    }
}

fn add(database: &Connection, rows: u64) -> u64 {
    let first: u64 = database.query_row("select number + 1 from last", [], |row| row.get(0)).unwrap();
    for number in first..first + rows {
        database.execute("insert into entry values (?1, randomblob(900))", [number]).unwrap();
    }
    let last = first + rows - 1;
    database.execute("delete from entry where number <= ?1", [last.saturating_sub(KEPT)]).unwrap();
    database.execute("update last set number = ?1", [last]).unwrap();
    last
}

/// Blocks in the middle of a transaction that has spilled to the database file or holds an exclusive lock.
fn stall(path: &str, mode: &str) {
    let database = open(path, mode);
    println!("{}", add(&database, SMALL));
    database.execute_batch("begin immediate").unwrap();
    add(&database, LARGE);
    println!("stalls");
    std::thread::park();
}

/// A process that uses a database. It is killed when this is dropped.
pub(crate) struct Writer {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Writer {
    /// Starts a process that writes transactions of `rows` rows to a database.
    pub(crate) fn to(database: &Path, mode: &str, rows: u64) -> Self {
        let mut command = helper_command("write");
        command.arg(database).args([mode, &rows.to_string()]);
        Self::start(command)
    }

    /// Starts a process whose transactions span two databases.
    pub(crate) fn joint(databases: [PathBuf; 2]) -> Self {
        let mut command = helper_command("join");
        command.args(databases);
        Self::start(command)
    }

    /// Starts a process that keeps a database locked until it is killed.
    pub(crate) fn stalled(database: &Path, mode: &str) -> Self {
        let mut command = helper_command("stall");
        command.arg(database).arg(mode);
        let mut writer = Self::start(command);
        writer.until_stalled();
        writer
    }

    fn start(mut command: std::process::Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        Self { child, stdout }
    }

    /// Reads the next line of output as a number. Returns 0 if it is not one.
    fn next(&mut self) -> u64 {
        let mut line = String::new();
        assert!(self.stdout.read_line(&mut line).unwrap() > 0, "the writer has exited");
        line.trim().parse().unwrap_or(0)
    }

    /// Returns the last row number that the writer has reported as committed.
    pub(crate) fn committed(&mut self) -> u64 {
        let mut last = self.next();
        while last == 0 || self.stdout.buffer().contains(&b'\n') {
            last = self.next();
        }
        last
    }

    fn until_stalled(&mut self) {
        let mut line = String::new();
        while line.trim() != "stalls" {
            line.clear();
            assert!(self.stdout.read_line(&mut line).unwrap() > 0, "the writer has exited");
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct World {
    dir: TempDir,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("app")).unwrap();
        Self { dir }
    }

    fn database(&self) -> PathBuf {
        self.dir.path().join("app/a state?.db")
    }

    /// Opens the database without access, so that closing it keeps this process's locks.
    fn opened(&self) -> File {
        File::options().read(true).custom_flags(libc::O_PATH).open(self.database()).unwrap()
    }

    async fn snapshot(&self) -> Result<PathBuf, Fault> {
        let target = self.dir.path().join("snapshot");
        File::create(&target).unwrap();
        assert!(snapshot(&self.database(), &self.opened(), &target).await?);
        Ok(target)
    }

    /// Returns the paths and the content of the application's files.
    fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let paths = fs::read_dir(self.dir.path().join("app")).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> = paths.map(|path| (path.clone(), fs::read(path).unwrap_or_default())).collect();
        files.sort();
        files
    }

    /// Takes a snapshot, and returns the last number in it.
    async fn last(&self) -> u64 {
        last_of(&self.snapshot().await.unwrap())
    }
}

/// Waits until a database in write-ahead-log mode is closed.
fn until_idle(database: &Path) {
    let [_, log, _] = sidecars(database);
    while log.exists() {
        std::thread::yield_now();
    }
}

/// Checks that a snapshot is a single intact file with only complete transactions, and returns its last row number.
pub(crate) fn last_of(snapshot: &Path) -> u64 {
    assert!(sidecars(snapshot).iter().all(|path| !path.exists()));
    let database = Connection::open(snapshot).unwrap();
    let whole: String = database.query_row("pragma integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(whole, "ok");
    let all = "select number, (select max(number) from entry), (select count(*) from entry) from last";
    let (last, max, count): (u64, u64, u64) =
        database.query_row(all, [], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?))).unwrap();
    assert_eq!((last, last.min(KEPT)), (max, count), "the snapshot contains a partial transaction");
    last
}

#[tokio::test]
async fn snapshot_during_writes_contains_every_committed_transaction() {
    for mode in MODES {
        for rows in [SMALL, LARGE] {
            let world = World::new();
            let mut writer = Writer::to(&world.database(), mode, rows);
            for _ in 0..SNAPSHOTS {
                let committed = writer.committed();
                let last = world.last().await;
                assert!(last >= committed && last % rows == 0, "{mode}: {last} after {committed}");
            }
            drop(writer);
            world.last().await;
        }
    }
}

#[tokio::test]
async fn application_that_reopens_its_database_for_each_transaction_is_saved() {
    let world = World::new();
    let mut command = helper_command("reopen");
    command.arg(world.database()).arg("wal");
    let mut writer = Writer::start(command);
    for _ in 0..SNAPSHOTS {
        let committed = writer.committed();
        assert!(world.last().await >= committed);
    }
}

#[tokio::test]
async fn transaction_of_a_killed_writer_is_rolled_back_only_in_the_snapshot() {
    for mode in MODES {
        let world = World::new();
        drop(Writer::stalled(&world.database(), mode));
        let before = world.files();
        assert_eq!(world.last().await, SMALL, "{mode}");
        assert!(world.files() == before, "{mode}");
    }
}

#[tokio::test]
async fn open_transaction_with_other_locks_is_left_untouched() {
    for mode in ["delete unix-dotfile", "persist unix-none", "wal unix-dotfile"] {
        let world = World::new();
        let _writer = Writer::stalled(&world.database(), mode);
        let before = world.files();
        assert_eq!(world.last().await, SMALL, "{mode}");
        assert!(world.files() == before, "{mode}");
    }
}

#[tokio::test]
async fn writer_with_other_locks_gives_a_whole_snapshot_or_an_error() {
    for mode in ["delete unix-dotfile", "truncate unix-none", "persist unix-none", "wal unix-none"] {
        for rows in [SMALL, LARGE] {
            let world = World::new();
            let mut writer = Writer::to(&world.database(), mode, rows);
            for _ in 0..SNAPSHOTS {
                let committed = writer.committed();
                match world.snapshot().await {
                    Ok(snapshot) => assert!(last_of(&snapshot) >= committed, "{mode}"),
                    Err(fault) => assert!(fault.to_string().contains("changed during each"), "{mode}: {fault}"),
                }
            }
        }
    }
}

#[tokio::test]
async fn database_with_an_unreadable_header_is_saved_with_its_log() {
    let world = World::new();
    drop(Writer::stalled(&world.database(), "wal"));
    let expected = fs::read(world.snapshot().await.unwrap()).unwrap();
    // The log holds a newer first page.
    let mut database = File::options().read(true).write(true).open(world.database()).unwrap();
    database.write_all(&[0xa5; 100]).unwrap();
    assert!(is_database(&world.database(), &database));
    assert!(fs::read(world.snapshot().await.unwrap()).unwrap() == expected);
}

#[tokio::test]
async fn hard_link_is_saved_only_under_the_name_that_has_the_log() {
    let world = World::new();
    let _writer = Writer::stalled(&world.database(), "wal");
    let link = world.dir.path().join("link");
    fs::hard_link(world.database(), &link).unwrap();
    let target = world.snapshot().await.unwrap();
    assert_eq!(last_of(&target), SMALL);
    let fault = snapshot(&link, &world.opened(), &target).await.unwrap_err();
    assert!(fault.to_string().contains("beside another hard link"), "{fault}");
}

#[test]
fn only_a_write_without_a_journal_file_is_unjournaled() {
    for (mode, expected) in [("off", true), ("memory", true), ("delete", false), ("wal", false)] {
        let world = World::new();
        let writer = Writer::stalled(&world.database(), mode);
        let file = File::open(world.database()).unwrap();
        assert_eq!(is_in_unjournaled_write(&world.database(), &file), expected, "{mode}");
        drop(writer);
        assert!(!is_in_unjournaled_write(&world.database(), &file), "{mode}");
    }
}

#[tokio::test]
async fn locked_database_fails_with_a_hint() {
    let (spilled, exclusive) = (World::new(), World::new());
    let _writers =
        [Writer::stalled(&spilled.database(), "delete"), Writer::stalled(&exclusive.database(), "exclusive")];
    for refused in join_all([spilled.snapshot(), exclusive.snapshot()]).await {
        let fault = refused.unwrap_err();
        assert!(fault.to_string().contains("stayed locked for 5s"), "{fault}");
        assert!(fault.hint().unwrap().contains("--snapshot"));
    }
}

#[tokio::test]
async fn unchanged_database_gives_identical_snapshots_and_is_not_modified() {
    for mode in MODES {
        let world = World::new();
        let database = open(world.database().to_str().unwrap(), mode);
        database.execute_batch("begin").unwrap();
        add(&database, LARGE);
        database.execute_batch("commit").unwrap();
        let bytes = fs::read(world.snapshot().await.unwrap()).unwrap();
        assert_eq!(fs::read(world.snapshot().await.unwrap()).unwrap(), bytes, "{mode}");
        drop(database);
        until_idle(&world.database());
        let folder = || fs::metadata(world.database().parent().unwrap()).unwrap().modified().unwrap();
        let before = folder();
        assert_eq!(fs::read(world.snapshot().await.unwrap()).unwrap(), bytes, "{mode}, closed");
        assert_eq!(folder(), before, "{mode}");
    }
}

#[tokio::test]
async fn log_without_its_index_is_saved_and_no_file_is_created() {
    let world = World::new();
    drop(Writer::stalled(&world.database(), "wal"));
    fs::remove_file(&sidecars(&world.database())[2]).unwrap();
    let before = world.files();
    assert_eq!(world.last().await, SMALL);
    assert!(world.files() == before);
}

#[tokio::test]
async fn file_with_only_the_sqlite_magic_is_not_a_database() {
    let world = World::new();
    fs::write(world.database(), "SQLite format 3\0 is how a database begins").unwrap();
    let target = world.dir.path().join("snapshot");
    File::create(&target).unwrap();
    assert!(!snapshot(&world.database(), &world.opened(), &target).await.unwrap());
    let fault = snapshot(&world.dir.path().join("none"), &world.opened(), &target).await.unwrap_err();
    assert!(fault.to_string().contains("cannot take a snapshot of"), "{fault}");
}

#[test]
fn target_that_is_a_link_is_refused_and_left_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let (secret, target) = (dir.path().join("secret"), dir.path().join("target"));
    fs::write(&secret, "secret").unwrap();
    std::os::unix::fs::symlink(&secret, &target).unwrap();
    assert!(open_target(&target).is_err());
    assert_eq!(fs::read(&secret).unwrap(), b"secret");
}

#[tokio::test]
async fn forged_journal_deletes_no_file() {
    let world = World::new();
    drop(Writer::stalled(&world.database(), "delete"));
    let precious = world.dir.path().join("precious");
    fs::write(&precious, "precious").unwrap();
    let [journal, ..] = sidecars(&world.database());
    let (hot, name) = (fs::read(&journal).unwrap(), precious.as_os_str().as_bytes());
    let [length, sum] = [name.len(), name.iter().map(|byte| usize::from(*byte)).sum()];
    let [length, sum] = [length, sum].map(|number| u32::try_from(number).unwrap().to_be_bytes());
    fs::write(&journal, [&hot, &[0; 4][..], name, &length, &sum, &hot[..8]].concat()).unwrap();
    let fault = world.snapshot().await.unwrap_err();
    assert!(fault.to_string().contains("commit of several databases"), "{fault}");
    assert!(precious.exists());
}

#[tokio::test]
async fn database_behind_a_swapped_directory_is_not_read() {
    let [own, other] = [World::new(), World::new()];
    let _writers = [&own, &other].map(|world| Writer::stalled(&world.database(), "wal"));
    let target = own.dir.path().join("snapshot");
    File::create(&target).unwrap();
    let fault = snapshot(&other.database(), &own.opened(), &target).await.unwrap_err();
    assert!(fault.to_string().contains("changed") && fs::read(&target).unwrap().is_empty(), "{fault}");
}
