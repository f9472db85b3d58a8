//! The metadata that shows whether a file has changed, and when it can be trusted to.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::{Stat, Timespec};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Allowance for the file system's coarse clock. A file that was changed more recently can be changed again without
/// new times.
const TICK: Duration = Duration::from_millis(50);
/// The allowance for a file system that counts whole seconds, and for an open file. A write sets the times when it
/// begins, and an asynchronous one may land much later.
const LONG_TICK: Duration = Duration::from_secs(2);
/// Longest wait for the clock of file times to advance, and the interval at which it is read.
const TICK_MAX: Duration = Duration::from_millis(20);
const TICK_POLL: Duration = Duration::from_micros(200);

/// The device and the number of an inode.
pub type Inode = (u64, u64);

pub(super) fn inode(stat: &Stat) -> Inode {
    (stat.st_dev, stat.st_ino)
}

/// Returns the time since 1970.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Waits until the coarse clock that file times come from has passed `at`. Every later write is then recognisable.
pub(super) fn await_tick(at: Duration) {
    let start = Instant::now();
    while Duration::try_from(clock_gettime(ClockId::RealtimeCoarse)).is_ok_and(|now| now <= at)
        && start.elapsed() < TICK_MAX
    {
        std::thread::sleep(TICK_POLL);
    }
}

/// The identity, size and times of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileStamp {
    pub(super) inode: Inode,
    pub(super) size: u64,
    pub(super) modified: (i64, i64),
    /// The time of the last change, since 1970.
    pub(super) changed: Duration,
}

impl FileStamp {
    #[allow(clippy::unnecessary_cast, reason = "the field types differ between architectures")]
    pub(super) fn of(stat: &Stat) -> Self {
        let seconds = u64::try_from(stat.st_ctime).unwrap_or(0);
        Self {
            inode: inode(stat),
            size: u64::try_from(stat.st_size).unwrap_or(0),
            modified: (stat.st_mtime as i64, stat.st_mtime_nsec as i64),
            changed: Duration::new(seconds, u32::try_from(stat.st_ctime_nsec).unwrap_or(0)),
        }
    }

    pub(super) fn of_metadata(file: &Metadata) -> Self {
        Self {
            inode: (file.dev(), file.ino()),
            size: file.len(),
            modified: (file.mtime(), file.mtime_nsec()),
            changed: Duration::new(file.ctime().try_into().unwrap_or(0), file.ctime_nsec().try_into().unwrap_or(0)),
        }
    }

    pub(super) fn modified_at(&self) -> Timespec {
        Timespec { tv_sec: self.modified.0, tv_nsec: self.modified.1 }
    }

    /// Returns whether the size or the modification time differs from that of an `earlier` stamp.
    pub(super) fn is_written_since(&self, earlier: &Self) -> bool {
        (self.modified, self.size) != (earlier.modified, earlier.size)
    }

    /// Returns whether every write that a read after `at` misses gives the file another stamp.
    pub(super) fn is_settled(&self, at: Duration, is_open: bool) -> bool {
        let tick = if is_open || self.changed.subsec_nanos() == 0 { LONG_TICK } else { TICK };
        self.changed.saturating_add(tick) < at
    }
}
