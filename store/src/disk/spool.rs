//! Removal of files that dead clients left in the spool.
//!
//! | name | created for | unlocked while in use |
//! |---|---|---|
//! | `cairn-<32 hex>.part` | a save | for a moment, until its client locks it |
//! | `cairn-<32 hex>.status` | the status of a failover agent | never |
//! | `stale-<uuid>` | a stale load, by the node | until its client has received the reply |
//!
//! A lock ends with the process that holds it, so an unlocked file is abandoned. Files with other names belong to
//! applications and are never removed.

use std::fs::{self, Metadata, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::OFlags;
use uuid::Uuid;

use super::layout::{Disk, at};
use super::plain;
use crate::time::WallTime;

/// Minimum age for removing a file that its client locks on creation. A client that could not lock its file is safe
/// while it keeps writing.
const LOCKED_WITHIN: Duration = Duration::from_secs(2);
/// Minimum age of other files.
const LEFT_AFTER: Duration = Duration::from_secs(3600);
/// Minimum age of all files on a file system without locks.
const LEFT_WITHOUT_LOCKS: Duration = Duration::from_secs(24 * 3600);

impl Disk {
    /// Removes the files that dead clients left in the spool. Returns their number.
    ///
    /// All of them are copies or hard links: a file that is saved with `--move` keeps its own name until the save is
    /// done.
    ///
    /// # Errors
    /// The spool cannot be listed, or a file cannot be removed. In the second case the other files are still removed.
    pub fn tidy_spool(&self, now: WallTime) -> io::Result<usize> {
        let spool = self.spool();
        let (mut removed, mut failed) = (0, None);
        for entry in fs::read_dir(&spool).map_err(at(&spool))? {
            let entry = entry.map_err(at(&spool))?;
            let Some(file) = entry.file_name().to_str().and_then(ClientFile::parse) else { continue };
            let path = entry.path();
            let found = match fs::symlink_metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found.map_err(at(&path))?,
            };
            // Use the later time: a hard link is newer than its bytes, and a file still being written is newer than
            // its name.
            let age = now.0.saturating_sub(modified(&found).max(file.created.unwrap_or(0)));
            if found.is_file() && file.is_left(&path, Duration::from_millis(age)) {
                match self.remove(&path) {
                    Ok(gone) => removed += usize::from(gone),
                    Err(error) => failed = Some(error),
                }
            }
        }
        failed.map_or(Ok(removed), Err)
    }
}

/// Returns the name of a spool file for a save.
pub fn spool_name(id: Uuid) -> String {
    format!("cairn-{}.part", id.simple())
}

/// Whether [`spool_name`] has made this name, so that only its creator and the spool's group know it.
pub fn is_spool_name(name: &str) -> bool {
    let id = name.strip_prefix("cairn-").and_then(|rest| rest.strip_suffix(".part"));
    id.and_then(|id| Uuid::try_parse(id).ok()).is_some_and(|id| spool_name(id) == name)
}

/// A client's file, as its name describes it.
#[derive(Debug, PartialEq, Eq)]
struct ClientFile {
    /// Creation time in milliseconds since 1970. `None` if the id in the name has no timestamp.
    created: Option<u64>,
    /// Whether its client locks it as soon as it exists.
    locked_at_once: bool,
}

impl ClientFile {
    /// Parses a file name. Returns `None` for the name of an application's file.
    fn parse(name: &str) -> Option<Self> {
        let saved = name.strip_prefix("cairn-");
        let saved = saved.and_then(|rest| rest.strip_suffix(".part").or_else(|| rest.strip_suffix(".status")));
        let text = saved.or_else(|| name.strip_prefix("stale-"))?;
        let id = Uuid::try_parse(text).ok()?;
        // Clients and nodes use one spelling each.
        let spelt = if saved.is_some() { id.simple().to_string() } else { id.hyphenated().to_string() };
        let created = id.get_timestamp().map(|at| {
            let (seconds, nanos) = at.to_unix();
            seconds.saturating_mul(1000).saturating_add(u64::from(nanos) / 1_000_000)
        });
        (spelt == text).then_some(Self { created, locked_at_once: saved.is_some() && created.is_some() })
    }

    /// Returns whether a dead client left the file. `age` is the time since the last write.
    fn is_left(&self, path: &Path, age: Duration) -> bool {
        // Do not try the lock of a newer file: its client could find the file locked and continue without a lock.
        if age <= if self.locked_at_once { LOCKED_WITHIN } else { LEFT_AFTER } {
            return false;
        }
        // NFS grants an exclusive lock only on a file that is open for writing.
        let opened = plain::try_open(path, OFlags::RDWR).or_else(|_| plain::try_open(path, OFlags::RDONLY));
        match opened.map(|file| file.try_lock()) {
            Ok(Ok(())) => true,
            Ok(Err(TryLockError::WouldBlock)) => false,
            Ok(Err(TryLockError::Error(_))) | Err(_) => age > LEFT_WITHOUT_LOCKS,
        }
    }
}

/// Returns the time of the last write, in milliseconds since 1970.
fn modified(found: &Metadata) -> u64 {
    let millis = found.mtime().saturating_mul(1000).saturating_add(found.mtime_nsec() / 1_000_000);
    u64::try_from(millis).unwrap_or(0)
}
