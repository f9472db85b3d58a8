//! A node's data directory: creating and locking it, and reading its identity and markers.
//!
//! - `owner`: the user who owns it; `role`: the role that the node joined with; `local_keys`: the keys for local users;
//! - `spool`: leftovers of dead clients, and the status of agents; `seed`: the member through which the node joined;
//! - `former`: a lost cluster's data; `relocate`: moves that data aside;
//! - `durable`: files that survive a power cut.

pub(crate) mod durable;
pub(crate) mod former;
pub(crate) mod local_keys;
pub(crate) mod owner;
pub(crate) mod relocate;
pub(crate) mod role;
pub(crate) mod seed;
pub(crate) mod spool;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_node::cluster::identity::{Identity, IdentityError};
use cairn_node::env::real::{SystemClock, SystemRng};
use cairn_node::env::{Clock, Rng};
use cairn_store::disk::{Disk, SPOOL_MARK};
use cairn_store::id::Incarnation;
use uuid::Uuid;

use crate::data_dir::relocate::contents;
use crate::failure::{CONFLICT, Failure};

/// Number of attempts to take the lock, which a daemon that was just killed may still hold.
const LOCK_TRIES: u32 = 20;
const LOCK_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));

/// A locked data directory.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) disk: Disk,
    /// `None` only if the directory is opened for reading and cannot be written to.
    _lock: Option<File>,
}

impl Folder {
    /// Creates the missing parts of a data directory that has no identity yet. `mark` is its incarnation.
    pub(crate) fn make(dir: &Path, mark: Incarnation) -> Result<Self, Failure> {
        let made = Disk::create(dir, mark).map_err(|error| {
            let hint = advice(error.kind()).unwrap_or("set node.dir to a directory that this user can write to");
            Failure::from(error).hint(hint)
        });
        Self::lock_to_write(made?)
    }

    /// Opens and locks a data directory, and reads the node's identity.
    pub(crate) fn open(dir: &Path, config: &Path) -> Result<(Self, Identity), Failure> {
        let file = config.display();
        let no_node = || {
            Failure::local(ErrorKind::NotFound, format!("{} holds no node yet", dir.display())).hint(format!(
                "to add a node to a cluster or replace a lost disk, run \
                 `cairnd join --config {file}` with the token from `cairn node invite`, or with --seed HOST:PORT; to create a new cluster, run \
                 `cairnd init --config {file}`"
            ))
        };
        let Some(identity) = identity(dir)? else {
            check_unused(dir)?;
            return Err(no_node());
        };
        let folder = Self::lock_to_write(Disk::open(dir).map_err(damaged_dir)?)?;
        // Applications can write to the spool and may have damaged its marker, which they need to find their node's
        // spool.
        let mark = durable::read(&folder.disk.spool().join(SPOOL_MARK)).ok().flatten().unwrap_or_default();
        if mark.trim() != identity.incarnation.to_string() {
            tracing::warn!("the spool marker does not match this node; rewriting it");
            Disk::create(dir, identity.incarnation).map_err(damaged_dir)?;
        }
        Ok((folder, identity))
    }

    /// Locks the data directory of a stopped node.
    pub(crate) fn stopped(dir: &Path) -> Result<Self, Failure> {
        Self::of_stopped(dir, |disk| match disk.lock() {
            // Nothing can change on a read-only file system, so a read lock is enough.
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => disk.lock_to_read(),
            locked => locked.map(Some),
        })
    }

    /// Locks the data directory of a stopped node for reading, even if it is damaged. The only possible change is to
    /// re-create a missing, empty `lock` file.
    pub(crate) fn to_read(dir: &Path) -> Result<Self, Failure> {
        Self::of_stopped(dir, Disk::lock_to_read)
    }

    fn of_stopped(dir: &Path, take: impl Fn(&Disk) -> io::Result<Option<File>>) -> Result<Self, Failure> {
        let hint = "specify the directory in node.dir; `cairnd config print` shows it";
        if !dir.is_dir() {
            return Err(
                Failure::local(ErrorKind::NotFound, format!("{}: no such directory", dir.display())).hint(hint)
            );
        }
        let gone = |name: &str| matches!(dir.join(name).try_exists(), Ok(false));
        if gone("node.toml") && !has_log(dir) {
            return Err(Failure::local(ErrorKind::NotFound, format!("{} holds no node", dir.display())).hint(hint));
        }
        Self::lock(Disk::unchecked(dir), take, "this command works only on a stopped node: stop it first")
    }

    fn lock_to_write(disk: Disk) -> Result<Self, Failure> {
        Self::lock(
            disk,
            |disk| disk.lock().map(Some),
            "stop the other daemon first, or give this node its own node.dir",
        )
    }

    /// Takes the lock. `if_running` is the hint in case a daemon holds it.
    fn lock(disk: Disk, take: impl Fn(&Disk) -> io::Result<Option<File>>, if_running: &str) -> Result<Self, Failure> {
        let mut tries = LOCK_TRIES;
        let mut backoff = LOCK_BACKOFF;
        loop {
            match take(&disk) {
                Ok(lock) => return Ok(Self { disk, _lock: lock }),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::ResourceBusy) && tries > 0 => {
                    tries -= 1;
                }
                // This condition is temporary, so the exit code lets a service manager retry.
                Err(e) if e.kind() == ErrorKind::ResourceBusy => {
                    return Err(Failure::from(e).hint("try again when `cairnd fsck` has finished"));
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    return Err(Failure::new(e.to_string()).exit(CONFLICT).hint(if_running));
                }
                Err(e) => return Err(damaged_dir(e)),
            }
            std::thread::sleep(backoff.next_delay());
        }
    }

    /// Writes the node's permanent identity.
    pub(crate) fn identify(&self, identity: &Identity) -> Result<(), Failure> {
        let text = identity.to_toml().map_err(|e| Failure::new(e.to_string()))?;
        Ok(self.disk.write_identity(&text)?)
    }
}

/// Converts an error that indicates a damaged or modified data directory.
fn damaged_dir(error: io::Error) -> Failure {
    let hint = advice(error.kind()).unwrap_or(
        "restore the missing or damaged files, or let this machine join as a new node with an empty data directory; \
         nothing was changed",
    );
    Failure::from(error).hint(hint)
}

/// Returns a hint for errors that prevent writing to the data directory.
pub(crate) fn advice(kind: ErrorKind) -> Option<&'static str> {
    match kind {
        ErrorKind::ReadOnlyFilesystem => {
            Some("make the file system writable, because the node keeps its log there; nothing was changed")
        }
        ErrorKind::CrossesDevices => Some("keep all of node.dir on one file system; nothing was changed"),
        ErrorKind::StorageFull => Some("free some disk space for the node's log"),
        ErrorKind::PermissionDenied => {
            Some("run cairnd as the owner of node.dir, or give this user write access; nothing was changed")
        }
        _ => None,
    }
}

/// Reads the identity of the node in `dir`. Returns `None` if there is no node.
pub(crate) fn identity(dir: &Path) -> Result<Option<Identity>, Failure> {
    let Some(text) = durable::read(&dir.join("node.toml")).map_err(damaged_dir)? else { return Ok(None) };
    Identity::from_toml(&text).map(Some).map_err(|e| {
        // Keep only the first line. The rest is an excerpt that would invite editing the file.
        let why = e.to_string();
        let message = format!("{}: {}", dir.display(), why.lines().next().unwrap_or_default());
        Failure::local(ErrorKind::InvalidData, message).hint(match e {
            IdentityError::Version(_) => "use the cairnd that wrote it, or a newer one; nothing was changed",
            _ => "restore the original node.toml, or use an empty data directory; nothing was changed",
        })
    })
}

/// Whether the node in `dir` has recorded its removal from the cluster.
pub(crate) fn is_removed(dir: &Path) -> Result<bool, Failure> {
    let Some(identity) = identity(dir)? else { return Ok(false) };
    Disk::unchecked(dir).was_removed(identity.incarnation).map_err(damaged_dir)
}

/// Rejects a directory that has a log but no identity, which means that `node.toml` was lost.
pub(crate) fn check_unused(dir: &Path) -> Result<(), Failure> {
    if has_log(dir) {
        let message = format!("{} contains a node's data, but node.toml is missing", dir.display());
        return Err(Failure::new(message).exit(CONFLICT).hint("restore node.toml, or use an empty data directory"));
    }
    Ok(())
}

fn has_log(dir: &Path) -> bool {
    contents(&dir.join("log")).is_ok_and(|paths| !paths.is_empty())
}

/// Marker of an unfinished join. It stores the incarnation, which a retry of the join must reuse.
pub(crate) struct Joining(PathBuf);

impl Joining {
    pub(crate) fn of(dir: &Path) -> Self {
        Self(dir.join("joining"))
    }

    pub(crate) fn read(&self) -> Result<Option<Incarnation>, Failure> {
        let path = self.0.display();
        let Some(text) = durable::read(&self.0).map_err(damaged_dir)? else { return Ok(None) };
        let damaged = |_| {
            Failure::local(ErrorKind::InvalidData, format!("{path} is damaged")).hint("use an empty data directory")
        };
        text.trim().parse().map(Some).map_err(damaged)
    }

    pub(crate) fn write(&self, incarnation: Incarnation) -> Result<(), Failure> {
        Ok(durable::write(&self.0, &format!("{incarnation}\n"))?)
    }

    pub(crate) fn remove(&self) -> Result<(), Failure> {
        Ok(durable::remove(&self.0)?)
    }
}

/// Returns a new id, ordered by wall time (UUIDv7).
pub(crate) fn new_id() -> Uuid {
    let (rng, millis) = (SystemRng::default(), SystemClock::default().wall().0);
    let mut random = [0; 10];
    let drawn = rng.next().to_le_bytes().into_iter().chain(rng.next().to_le_bytes());
    random.iter_mut().zip(drawn).for_each(|(to, from)| *to = from);
    uuid::Builder::from_unix_timestamp_millis(millis, &random).into_uuid()
}
