//! The names of clients' files in the spool, and the removal of those that dead clients left.
//!
//! | name | created for | unlocked while in use |
//! |---|---|---|
//! | `cairn-<32 hex>.part` | a save | for a moment, until its client locks it |
//! | `cairn-<32 hex>.status` | the status of a failover agent | never |
//! | `stale-<uuid>` | a stale load, by the node | until its client has received the reply |
//!
//! A lock ends with the process that holds it, so an unlocked file is abandoned. Files with other names belong to
//! applications and are never removed.

use std::fmt;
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
const LEFT_WITHOUT_LOCKS: Duration = Duration::from_hours(24);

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

/// The secret from which the name of a spool file is derived.
///
/// A save may present the ticket in place of the name. That proves that its client created the file, whereas a name
/// can leak, for example on a command line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Ticket(pub Uuid);

impl Ticket {
    /// No file name contains a colon.
    const PREFIX: &str = "ticket:";

    /// Parses the text form. Returns `None` for any other text, such as a file name.
    pub fn parse(text: &str) -> Option<Self> {
        Uuid::try_parse(text.strip_prefix(Self::PREFIX)?).ok().map(Self)
    }

    /// Returns the text form, for the `file` of a save.
    pub fn to_text(self) -> String {
        format!("{}{}", Self::PREFIX, self.0.simple())
    }

    /// Returns the name of the file. It has the ticket's timestamp, and a hash in place of the random bits.
    pub fn file(self) -> String {
        let mut hash = [0; 10];
        blake3::Hasher::new_derive_key("cairn spool file").update(self.0.as_bytes()).finalize_xof().fill(&mut hash);
        let id = uuid::Builder::from_unix_timestamp_millis(millis_of(self.0).unwrap_or(0), &hash).into_uuid();
        format!("cairn-{}.part", id.simple())
    }

    /// Returns the name of the file that the `file` of a save refers to: a ticket or a name.
    pub fn resolve(text: &str) -> String {
        Self::parse(text).map_or_else(|| text.to_owned(), Self::file)
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Ticket").field(&self.file()).finish()
    }
}

/// Returns the timestamp in an id, in milliseconds since 1970.
fn millis_of(id: Uuid) -> Option<u64> {
    let (seconds, nanos) = id.get_timestamp()?.to_unix();
    Some(seconds.saturating_mul(1000).saturating_add(u64::from(nanos) / 1_000_000))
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
        let created = millis_of(id);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_file_has_the_time_of_its_ticket_but_is_no_ticket_for_it() {
        let ticket = Ticket(uuid::Builder::from_unix_timestamp_millis(1234, &[7; 10]).into_uuid());
        let file = Ticket::resolve(&ticket.to_text());
        assert_eq!(ClientFile::parse(&file), Some(ClientFile { created: Some(1234), locked_at_once: true }));
        assert_eq!((Ticket::parse(&file), Ticket::resolve(&file)), (None, ticket.file()));
        let copied = file.replace("cairn-", Ticket::PREFIX).replace(".part", "");
        assert_ne!(Ticket::parse(&copied).unwrap().file(), file);
    }
}
