//! Snapshots of SQLite databases, through SQLite's own backup interface.
//!
//! ```text
//! agent ──starts──► cairn database PARENT SOURCE TARGET
//!       ◄──reply───
//! ```
//!
//! SQLite runs in a separate process because it uses POSIX locks: a process that closes any descriptor of a file
//! loses all its locks on that file, and the agent also opens the state's files. If that process runs as root, it
//! first switches to the database's owner. Otherwise the application could not open the files that SQLite creates
//! next to the database.
//!
//! All pages are copied in one step, under a read lock. With a rollback journal this blocks commits; with a
//! write-ahead log it does not.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use cairn_client::backoff::Backoff;
use cairn_client::database::{is_in_joint_commit, sidecars};
use cairn_client::fault::{Cause, Fault, FileFault};
use cairn_store::disk::open_regular;
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, ErrorCode, OpenFlags};
use rustix::fs::{Gid, Mode, OFlags, Uid};
use rustix::process::{Signal, geteuid, getpid, getppid, set_parent_process_death_signal};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

/// How long to retry a locked database, and the delay between attempts. An application that commits continuously
/// unlocks its database only for microseconds. SQLite's own busy handler sleeps for up to 100 ms and misses these
/// gaps.
const LOCKED_MAX: Duration = Duration::from_secs(5);
const LOCKED_BACKOFF: Backoff = Backoff::constant(Duration::from_micros(100));
/// Attempts to snapshot a database that keeps changing, before the save fails.
const TRIES: u32 = 3;
/// Minimum age at which a file's timestamps prove that it is unchanged, given the file system's coarse clock.
const TICK: Duration = Duration::from_millis(50);
/// Byte offset of the format versions in a database header, and their values in write-ahead-log mode.
const VERSIONS_OFFSET: u64 = 18;
const WITH_LOG: [u8; 2] = [2, 2];

/// Arguments of `cairn database`.
#[derive(Debug, clap::Args)]
pub(crate) struct DatabaseArgs {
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
enum Answer {
    Done,
    /// SQLite does not recognise the file as a database.
    NoDatabase,
    /// Another process kept the database locked.
    Locked,
    /// The database changed while it was read without locks.
    Changed,
    Failed(String),
}

/// Writes a snapshot of `database` to `target`, a file in the spool. Returns `false` if SQLite does not recognise it
/// as a database. Dropping the future kills the helper process.
pub(super) async fn snapshot(database: &Path, target: &Path) -> Result<bool, Fault> {
    let shown = database.display();
    for _ in 0..TRIES {
        let fault = match ask(database, target).await {
            Ok(Answer::Done) => return Ok(true),
            Ok(Answer::NoDatabase) => return Ok(false),
            Ok(Answer::Changed) => continue,
            Ok(Answer::Locked) => {
                let time = humantime::format_duration(LOCKED_MAX);
                FileFault::other(format!("{shown} stayed locked for {time}: no snapshot could be taken")).hint(
                    "keep write transactions short; if the application sets `PRAGMA locking_mode=EXCLUSIVE`, use \
                     --snapshot with a command that writes the snapshot",
                )
            }
            Ok(Answer::Failed(why)) => FileFault::other(format!("cannot take a snapshot of {shown}: {why}")),
            Err(error) => FileFault::new("take a snapshot of", database, &error),
        };
        return Err(fault.into());
    }
    let message = format!("{shown} changed during each of {TRIES} snapshots");
    Err(FileFault::other(message).hint("try again").into())
}

async fn ask(database: &Path, target: &Path) -> io::Result<Answer> {
    let mut command = helper();
    command.arg(getpid().as_raw_nonzero().to_string()).arg(database).arg(target);
    // Use a separate process group, so that Ctrl-C reaches only the agent, which may still want a final save.
    command.stdin(Stdio::null()).stderr(Stdio::inherit()).process_group(0).kill_on_drop(true);
    let ended = command.output().await?;
    let answer = ended.stdout.split(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok());
    answer.ok_or_else(|| io::Error::other(format!("the snapshot process exited early ({})", ended.status)))
}

#[cfg(not(test))]
fn helper() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("cairn").arg("database");
    command
}

#[cfg(test)]
use tests::helper;

/// `cairn database`
pub(crate) fn run(args: &DatabaseArgs) -> ExitCode {
    let answer = copy(args).unwrap_or_else(|error| match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => Answer::NoDatabase,
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => Answer::Locked,
        _ => Answer::Failed(error.to_string()),
    });
    let written = serde_json::to_string(&answer).map(|line| writeln!(io::stdout().lock(), "{line}"));
    if matches!(written, Ok(Ok(()))) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn copy(args: &DatabaseArgs) -> rusqlite::Result<Answer> {
    // Open the target before dropping privileges: the application's user may have no access to the spool.
    let mut target = open_target(&args.target)?;
    if let Err(error) = become_owner(args) {
        return Ok(Answer::Failed(Cause(&error).to_string()));
    }
    if !until(|| Ok(!is_in_joint_commit(&args.source)))? {
        let why = "its journal belongs to an unfinished commit of several databases; open it with the application";
        return Ok(Answer::Failed(why.into()));
    }
    let Some(idle) = idle(&args.source) else {
        return back_up(&Connection::open_with_flags(&args.source, OpenFlags::SQLITE_OPEN_READ_WRITE)?, &mut target);
    };
    // A normal open would create and remove the log, which changes the directory's timestamps with each snapshot.
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let source = Connection::open_with_flags(immutable(&args.source), flags);
    let answer = source.and_then(|source| back_up(&source, &mut target));
    // Check for a concurrent change even after an error, because it may have caused the error.
    if self::idle(&args.source) == Some(idle) { answer } else { Ok(Answer::Changed) }
}

/// Opens the target without a journal or syncs. An unfinished snapshot is discarded, and the node makes a finished
/// one durable. It must not be a symbolic link, which any member of the spool's group could have put there.
fn open_target(path: &Path) -> rusqlite::Result<Connection> {
    // An earlier attempt may have left data in the file.
    let _ =
        rustix::fs::open(path, OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::NONBLOCK, Mode::empty());
    // SQLite also refuses links on the way to the spool.
    let resolved = path.parent().and_then(|spool| Some(spool.canonicalize().ok()?.join(path.file_name()?)));
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NOFOLLOW;
    let target = Connection::open_with_flags(resolved.as_deref().unwrap_or(path), flags)?;
    target.pragma_update(None, "locking_mode", "exclusive")?;
    target.pragma_update(None, "journal_mode", "off")?;
    target.pragma_update(None, "synchronous", "off")?;
    Ok(target)
}

fn back_up(source: &Connection, target: &mut Connection) -> rusqlite::Result<Answer> {
    source.busy_timeout(Duration::ZERO)?;
    let backup = Backup::new(source, target)?;
    Ok(if until(|| Ok(backup.step(-1)? == StepResult::Done))? { Answer::Done } else { Answer::Locked })
}

/// Repeats `attempt` until it returns true. Returns false after [`LOCKED_MAX`].
fn until(mut attempt: impl FnMut() -> rusqlite::Result<bool>) -> rusqlite::Result<bool> {
    let (start, mut backoff) = (Instant::now(), LOCKED_BACKOFF);
    while !attempt()? {
        if start.elapsed() >= LOCKED_MAX {
            return Ok(false);
        }
        sleep(backoff.next_delay());
    }
    Ok(true)
}

/// Returns the device, inode, size and change time of a closed database in write-ahead-log mode, whose log has been
/// merged and removed. Returns `None` if it is in use, is in another mode, or was written within the last [`TICK`].
fn idle(path: &Path) -> Option<(u64, u64, u64, Duration)> {
    let file = open_regular(path).ok()?;
    let mut mode = [0; WITH_LOG.len()];
    file.read_exact_at(&mut mode, VERSIONS_OFFSET).ok()?;
    let there = file.metadata().ok()?;
    let time = |seconds: i64, nanos: i64| Some(Duration::new(seconds.try_into().ok()?, nanos.try_into().ok()?));
    let changed = time(there.mtime(), there.mtime_nsec())?.max(time(there.ctime(), there.ctime_nsec())?);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    let unused = sidecars(path).iter().all(|path| fs::symlink_metadata(path).is_err());
    let idle = mode == WITH_LOG && unused && changed.saturating_add(TICK) < now;
    idle.then_some((there.dev(), there.ino(), there.len(), changed))
}

/// Returns a URI that marks the database as immutable, so that SQLite neither locks it nor looks for a log.
fn immutable(path: &Path) -> String {
    let mut uri = String::from("file:");
    for byte in path.as_os_str().as_bytes() {
        // Writing to a string does not fail.
        let _ = match byte {
            b'/' | b'.' | b'-' | b'_' | b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => uri.write_char(char::from(*byte)),
            _ => write!(uri, "%{byte:02X}"),
        };
    }
    uri.push_str("?immutable=1");
    uri
}

/// Switches from root to the database's owner, and arranges for this process to die with the agent.
fn become_owner(args: &DatabaseArgs) -> io::Result<()> {
    let there = fs::symlink_metadata(&args.source)?;
    if !there.is_file() {
        return Err(io::Error::other("it is no longer a regular file"));
    }
    if geteuid().is_root() && there.uid() != 0 {
        let (user, group) = (Uid::from_raw(there.uid()), Gid::from_raw(there.gid()));
        set_thread_groups(&[group])?;
        set_thread_res_gid(group, group, group)?;
        set_thread_res_uid(user, user, user)?;
    }
    // Changing the user clears the parent-death signal, so set it last.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if getppid().map(|pid| pid.as_raw_nonzero().get()) == Some(args.parent) {
        return Ok(());
    }
    Err(io::Error::other("the agent has exited"))
}

#[cfg(test)]
pub(super) mod tests;
