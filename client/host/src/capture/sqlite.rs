//! Snapshots of an SQLite database whose writer cannot be paused.
//!
//! ```text
//! agent ──starts──► cairn database PARENT SOURCE TARGET
//!       ◄──reply───
//! ```
//!
//! The helper process takes the locks of an SQLite reader, copies the bytes of the database and of its sidecars, and
//! folds the copies into one file. It opens the application's files read-only, creates none, and needs no key for an
//! encrypted database. With a rollback journal its lock blocks commits; with a write-ahead log it does not.
//!
//! The helper is a separate process because a process that closes any descriptor of a file loses all its POSIX locks
//! on that file, and the agent also opens the state's files.
//!
//! - `locks`: the locks of a reader. `attached`: takes them for several databases together.
//! - `copy`: copies the files, and detects changes by an application that ignores these locks.

pub(super) mod attached;
mod copy;
mod locks;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_client_cut::fold::fold;
use cairn_client_files::sqlite::{has_false_header, is_in_joint_commit};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::{Cause, Fault, FileFault};
use cairn_store::disk::open_regular;
use cairn_store::proc::descriptor_path;
use rustix::fs::fstat;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

/// How long to retry a locked database, and the delay between attempts. An application that commits continuously
/// unlocks its database only for microseconds.
const LOCKED_MAX: Duration = Duration::from_secs(5);
const LOCKED_BACKOFF: Backoff = Backoff::constant(Duration::from_micros(100));
/// Attempts to snapshot a database that keeps changing, before the save fails.
const TRIES: u32 = 3;
/// Copies in one attempt. An application that opens its database during the first copy creates the log's index, which
/// the second copy can lock.
const COPIES_MAX: u32 = 2;

/// Arguments of `cairn database`.
#[derive(Debug, clap::Args)]
pub struct DatabaseArgs {
    /// Process id of the agent. This process is killed when the agent exits.
    parent: i32,
    /// Database to take a snapshot of.
    source: PathBuf,
    /// File to write the snapshot to.
    target: PathBuf,
}

/// Result of a snapshot.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SnapshotResult {
    Done,
    /// The file only begins like a database.
    NoDatabase,
    /// Another process kept the database locked.
    Locked,
    /// The database changed while it was read.
    Changed,
    Failed(String),
}

/// Writes a snapshot of `database`, which is open as `opened`, to `target`, a file in the spool. Returns `false` if
/// the file only begins like a database. Dropping the future kills the helper process.
pub(crate) async fn snapshot(database: &Path, opened: &File, target: &Path) -> Result<bool, Fault> {
    let shown = database.display();
    for _ in 0..TRIES {
        let fault = match ask(database, opened, target).await {
            Ok(SnapshotResult::Done) => return Ok(true),
            Ok(SnapshotResult::NoDatabase) => return Ok(false),
            Ok(SnapshotResult::Changed) => continue,
            Ok(SnapshotResult::Locked) => stayed_locked(database),
            Ok(SnapshotResult::Failed(why)) => FileFault::other(format!("cannot take a snapshot of {shown}: {why}")),
            Err(error) => FileFault::new("take a snapshot of", database, &error),
        };
        return Err(fault.into());
    }
    let message = format!("{shown} changed during each of {TRIES} snapshots");
    let hint = "start the application with `cairn run`, or use --snapshot with a command that writes the snapshot";
    Err(FileFault::other(message).hint(hint).into())
}

fn stayed_locked(database: &Path) -> FileFault {
    let shown = database.display();
    let time = humantime::format_duration(LOCKED_MAX);
    FileFault::other(format!("{shown} stayed locked for {time}: no snapshot could be taken")).hint(
        "keep write transactions short; if the application sets `PRAGMA locking_mode=EXCLUSIVE`, use \
                     --snapshot with a command that writes the snapshot",
    )
}

async fn ask(database: &Path, opened: &File, target: &Path) -> io::Result<SnapshotResult> {
    let mut command = helper();
    command.arg(getpid().as_raw_nonzero().to_string()).arg(database).arg(target);
    // Use a separate process group, so that Ctrl-C reaches only the agent, which may still want a final save.
    command.stdin(opened.try_clone()?).stderr(Stdio::inherit()).process_group(0).kill_on_drop(true);
    let ended = command.output().await?;
    let answer = ended.stdout.split(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok());
    answer.ok_or_else(|| io::Error::other(format!("the snapshot process exited early ({})", ended.status)))
}

#[cfg(not(test))]
fn helper() -> Command {
    let mut command = Command::new(cairn_store::proc::OWN_PROGRAM);
    command.arg0("cairn").arg("database");
    command
}

#[cfg(test)]
use tests::helper;

/// `cairn database`
pub fn run(args: &DatabaseArgs) -> ExitCode {
    let answer = take(args).unwrap_or_else(|error| SnapshotResult::Failed(Cause(&error).to_string()));
    let written = serde_json::to_string(&answer).map(|line| writeln!(io::stdout().lock(), "{line}"));
    if matches!(written, Ok(Ok(()))) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn take(args: &DatabaseArgs) -> io::Result<SnapshotResult> {
    exit_with_agent(args.parent)?;
    let target = open_target(&args.target)?;
    let Some((_folder, source, database)) = reopen(&args.source)? else { return Ok(SnapshotResult::Changed) };
    if !until(LOCKED_MAX, || locks::lock_database(&database)) {
        return Ok(SnapshotResult::Locked);
    }
    if has_false_header(&database) {
        return Ok(SnapshotResult::NoDatabase);
    }
    if is_in_joint_commit(&source) {
        let why = "its journal belongs to an unfinished commit of several databases; open it with the application";
        return Ok(SnapshotResult::Failed(why.into()));
    }
    let spool = args.target.parent().unwrap_or(Path::new("."));
    for _ in 0..COPIES_MAX {
        let index = locks::open_index(&source);
        if !until(LOCKED_MAX, || index.as_ref().is_none_or(locks::lock_log)) {
            return Ok(SnapshotResult::Locked);
        }
        if let Some(copies) = copy::copy(&source, &database, &target, spool)? {
            // Closing the files releases the locks.
            drop((index, database));
            fold(&target, copies.journal.as_ref(), copies.log.as_ref())?;
            return Ok(SnapshotResult::Done);
        }
    }
    Ok(SnapshotResult::Changed)
}

/// Opens the database's directory, and returns it with a path through it and the database. Returns `None` unless that is
/// the file on standard input: the application's user may have replaced a directory by a link since the agent's walk.
fn reopen(path: &Path) -> io::Result<Option<(File, PathBuf, File)>> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    let folder = File::options().read(true).custom_flags(flags).open(path.with_file_name("."))?;
    let path = descriptor_path(&folder).join(path.file_name().unwrap_or_default());
    let database = open_regular(&path)?;
    let found = fstat(&database)?;
    let expected = fstat(io::stdin())?;
    Ok(((found.st_dev, found.st_ino) == (expected.st_dev, expected.st_ino)).then_some((folder, path, database)))
}

/// Opens the target. It must not be a symbolic link, which any member of the spool's group could have put there.
fn open_target(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// Repeats `attempt` until it returns true. Returns false after `limit`.
fn until(limit: Duration, mut attempt: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    let mut backoff = LOCKED_BACKOFF;
    while !attempt() {
        if start.elapsed() >= limit {
            return false;
        }
        sleep(backoff.next_delay());
    }
    true
}

/// Arranges for this process to be killed when the agent exits.
fn exit_with_agent(agent: i32) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid().map(|pid| pid.as_raw_nonzero().get()) == Some(agent) {
        return Ok(());
    }
    Err(io::Error::other("the agent has exited"))
}

#[cfg(test)]
pub(crate) mod tests;
