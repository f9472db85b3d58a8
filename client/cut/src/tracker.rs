//! Cuts of a directory below a mount, whose file system reports each change before it makes it.
//!
//! ```text
//! file system ──► changes ──freeze──► listing ──► version ──thaw──► copy its bytes into the spool
//!      └──────────────────── before it overwrites them ─────────────────►─┘
//! ```
//!
//! - `changes`: the pages, names and attributes that have changed since the last cut.
//! - `listing`: the directory's entries. A cut reads only the changed ones again.
//! - `copying`: the bytes of a cut that are still only in the program's files.
//! - `watch`: the changes that other processes make below the mount. `trace`: finds those by file times.

mod changes;
mod copying;
mod listing;
mod trace;
mod watch;

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use cairn_client_files::abandonable::run_while;
use cairn_client_protocol::fault::Fault;
use cairn_store::patch::Patch;
use rustix::fs::fstat;

use super::mirror::Limit;
use super::output::check_needed;
use super::stamp::{FileStamp, Inode};
use super::version::Versions;
use changes::Changes;
use copying::Copying;
use trace::Trace;

pub use changes::Change;
pub use listing::{Bypass, Listing};
pub use watch::{Watch, noticed_names};

/// Number of bytes that the program may change during one save before its writes are slowed.
const BACKLOG_BYTES_MAX: u64 = 256 << 20;
/// Longest delay of such a write, for each byte. A writer then gets at least 10 MB/s.
const DELAY_PER_BYTE: Duration = Duration::from_nanos(100);

/// Collects the changes to a directory.
#[derive(Debug, Default)]
pub struct Tracker {
    /// Shared by the changes in progress, and exclusive for a cut.
    gate: RwLock<()>,
    backlog: Mutex<Backlog>,
    save_ended: Condvar,
    copying: Arc<Mutex<Option<Copying>>>,
}

#[derive(Debug, Default)]
struct Backlog {
    changes: Changes,
    /// The number of changes that were ever recorded.
    count: u64,
    /// The number of those that were writes to a file from before the last cut.
    updates: u64,
    is_saving: bool,
}

/// An operation that changes the directory. A cut has all of it or nothing.
#[derive(Debug)]
pub struct Changing<'a> {
    tracker: &'a Tracker,
    _gate: RwLockReadGuard<'a, ()>,
}

/// The instant of a cut. No operation changes the directory until this is dropped.
#[derive(Debug)]
pub struct Frozen<'a> {
    tracker: &'a Tracker,
    _gate: RwLockWriteGuard<'a, ()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tracker {
    /// Begins an operation, once no cut is being taken.
    pub fn begin(&self) -> Changing<'_> {
        Changing { tracker: self, _gate: self.gate.read().unwrap_or_else(PoisonError::into_inner) }
    }

    /// Delays a write of this many bytes while the program is far ahead of the save in progress.
    pub fn throttle(&self, bytes: usize) {
        let delay = DELAY_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        let is_ahead = |backlog: &mut Backlog| backlog.is_saving && backlog.changes.written > BACKLOG_BYTES_MAX;
        drop(self.save_ended.wait_timeout_while(lock(&self.backlog), delay, is_ahead));
    }

    /// Records whether a save is in progress.
    pub fn set_saving(&self, is_saving: bool) {
        let mut backlog = lock(&self.backlog);
        backlog.is_saving = is_saving;
        if backlog.changes.written > BACKLOG_BYTES_MAX {
            self.save_ended.notify_all();
        }
    }

    /// Returns the number of writes so far, without those to new files, which may be temporary.
    pub fn update_count(&self) -> u64 {
        lock(&self.backlog).updates
    }

    /// Returns a number that grows with each change.
    pub fn change_count(&self) -> u64 {
        lock(&self.backlog).count
    }

    /// Waits for the operations in progress, holds up new ones, and brings `listing` up to date.
    pub fn freeze(&self, listing: &mut Listing) -> Result<Frozen<'_>, Fault> {
        let frozen = Frozen { tracker: self, _gate: self.gate.write().unwrap_or_else(PoisonError::into_inner) };
        let changes = std::mem::take(&mut lock(&self.backlog).changes);
        listing.update(changes, || lock(&self.backlog).count += 1)?;
        Ok(frozen)
    }

    /// Checks the next `count` entries for changes that have bypassed the mount. The next cut has those.
    ///
    /// # Errors
    /// The disk has lost a write to one of them.
    pub fn audit(
        &self,
        listing: &mut Listing,
        count: usize,
        is_open_in_mount: impl Fn(Inode) -> bool,
    ) -> io::Result<()> {
        listing.close_files();
        listing.audit_held(is_open_in_mount);
        for (path, inode) in listing.next_audited(count) {
            listing.audit(&path, inode, || lock(&self.backlog).changes.has(inode));
            listing.check_recent_write(&path, inode)?;
        }
        if listing.has_stale() {
            lock(&self.backlog).count += 1;
        }
        Ok(())
    }

    /// Completes the file of [`Frozen::begin_copy`], while the program runs.
    pub fn finish_copy(&self, must_stop: &Limit<'_>) -> io::Result<()> {
        let rest = lock(&self.copying).as_ref().ok_or(io::ErrorKind::NotFound)?.rest(Arc::clone(&self.copying));
        let copied = run_while(|| check_needed(must_stop), rest);
        self.cancel_copy();
        copied?
    }

    /// Abandons that file.
    pub fn cancel_copy(&self) {
        lock(&self.copying).take();
    }
}

impl Changing<'_> {
    /// Records the path of an inode whose change is about to be recorded. The listing may know it by another number,
    /// because overlayfs renumbers inodes. `path` is called only for the inode's first change after a cut.
    pub fn locate(&self, inode: Inode, path: impl FnOnce() -> Option<PathBuf>) {
        let is_first = !lock(&self.tracker.backlog).changes.has(inode);
        let Some(path) = is_first.then(path).flatten() else { return };
        if let Some(copying) = lock(&self.tracker.copying).as_mut() {
            copying.locate(inode, &path);
        }
        lock(&self.tracker.backlog).changes.paths.insert(inode, path);
    }

    /// Records a change. The caller makes it afterwards.
    pub fn record(&self, change: Change<'_>) {
        if let Some(copying) = lock(&self.tracker.copying).as_mut() {
            copying.preserve(&change);
        }
        let mut backlog = lock(&self.tracker.backlog);
        backlog.count += 1;
        backlog.updates += u64::from(backlog.changes.is_update(&change));
        backlog.changes.add(change);
    }

    /// Runs an operation that may change the size or the modification time of `file`. If the mount does so for all of
    /// them, any other change of those two reveals a bypass.
    pub fn trace<T>(&self, file: &File, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        // The lock orders the stamps of concurrent operations.
        let stamp = || (lock(&self.tracker.backlog), fstat(file).map(|stat| FileStamp::of(&stat)));
        let (mut backlog, found) = stamp();
        let found = found?;
        backlog.changes.traces.entry(found.inode).or_insert(Trace::new(found)).begin_write(found);
        drop(backlog);
        let result = operation();
        let (mut backlog, left) = stamp();
        backlog.changes.traces.entry(found.inode).and_modify(|trace| trace.end_write(left.unwrap_or(found)));
        result
    }
}

impl Frozen<'_> {
    /// Begins to write the spool file of a patch, or else of the whole version. `versions` must have followed `listing`
    /// during this freeze.
    pub fn begin_copy(
        self,
        listing: &Listing,
        versions: &Versions,
        patch: Option<&Patch>,
        target: &File,
    ) -> io::Result<()> {
        let copying = Copying::new(listing, versions.outline(patch)?, target)?;
        *lock(&self.tracker.copying) = Some(copying);
        Ok(())
    }
}
