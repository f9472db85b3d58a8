//! Keeps the files below a mount within a size.
//!
//! Each write adds its growth to an estimate, and nothing subtracts from it. When the estimate reaches the limit, the files
//! are measured again. Deletions therefore need no accounting, and only a measurement can refuse a write.

use std::fs::File;
use std::io::Result;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cairn_client_files::tree::Usage;
use cairn_client_files::tree::extent::SPACE_BYTES;
use cairn_store::proc::descriptor_path;
use rustix::fs::{SeekFrom, StatVfs, seek};
use rustix::io::Errno;
use tokio::sync::watch;

use super::caller::Caller;
use super::lock;

const PAGE_BYTES: u64 = 4096;
/// A measurement serves `statfs` for this multiple of its own duration, and at least for [`FRESH_MIN`].
const FRESH_FACTOR: u32 = 50;
const FRESH_MIN: Duration = Duration::from_secs(1);

/// The largest size of a state, in bytes. It can change during a mount.
pub type SizeLimit = watch::Receiver<u64>;

/// The limit of one mount. Its methods take the mount's counter of changes, so that unchanged files are not measured again.
pub(super) struct Quota {
    root: Arc<File>,
    limit: SizeLimit,
    estimate: Mutex<Estimate>,
}

struct Estimate {
    bytes: u64,
    /// Number of changes before the last measurement.
    changes: Option<u64>,
    fresh_until: Instant,
}

impl Quota {
    pub(super) fn new(root: Arc<File>, limit: SizeLimit) -> Self {
        // This makes the first write measure.
        let estimate = Estimate { bytes: u64::MAX, changes: None, fresh_until: Instant::now() };
        Self { root, limit, estimate: estimate.into() }
    }

    /// Admits a write, or fails with `ENOSPC`. A write over existing data always fits.
    pub(super) fn admit(&self, file: &File, range: Range<u64>, changes: u64) -> Result<()> {
        let growth = growth(file, range)?;
        if growth == 0 {
            return Ok(());
        }
        let fits = |estimate: &Estimate| estimate.bytes.saturating_add(growth) <= *self.limit.borrow();
        let mut estimate = lock(&self.estimate);
        if !fits(&estimate) {
            self.refresh(&mut estimate, changes)?;
        }
        if !fits(&estimate) {
            return Err(Errno::NOSPC.into());
        }
        estimate.bytes = estimate.bytes.saturating_add(growth);
        Ok(())
    }

    /// Counts a write that has already succeeded for the program.
    pub(super) fn count(&self, file: &File, range: Range<u64>) -> Result<()> {
        let growth = growth(file, range)?;
        let mut estimate = lock(&self.estimate);
        estimate.bytes = estimate.bytes.saturating_add(growth);
        Ok(())
    }

    /// Describes a disk that has the size of the limit.
    pub(super) fn restrict(&self, mut disk: StatVfs, changes: u64) -> Result<StatVfs> {
        let mut estimate = lock(&self.estimate);
        if estimate.fresh_until <= Instant::now() {
            self.refresh(&mut estimate, changes)?;
        }
        let unit = disk.f_frsize.max(1);
        disk.f_blocks = disk.f_blocks.min(*self.limit.borrow() / unit);
        disk.f_bfree = disk.f_blocks.saturating_sub(estimate.bytes / unit);
        disk.f_bavail = disk.f_bavail.min(disk.f_bfree);
        Ok(disk)
    }

    fn refresh(&self, estimate: &mut Estimate, changes: u64) -> Result<()> {
        if estimate.changes != Some(changes) {
            Caller::agent().assume()?;
            *estimate = Estimate::measure(&self.root, changes)?;
        }
        Ok(())
    }
}

impl Estimate {
    fn measure(root: &File, changes: u64) -> Result<Self> {
        let start = Instant::now();
        let bytes = Usage::of(&descriptor_path(root).join("."))?.bytes;
        Ok(Self { bytes, changes: Some(changes), fresh_until: start + FRESH_MIN.max(start.elapsed() * FRESH_FACTOR) })
    }
}

/// Returns an upper bound on the bytes that a write to `range` allocates.
fn growth(file: &File, range: Range<u64>) -> Result<u64> {
    let about = file.metadata()?;
    let allocated = about.blocks() * SPACE_BYTES;
    let start = range.start - range.start % PAGE_BYTES;
    // Preallocated space would pass for a hole.
    let first_new = match allocated >= about.len() {
        true => allocated.max(start),
        false => seek(file, SeekFrom::Hole(start)).unwrap_or(start),
    };
    Ok(range.end.div_ceil(PAGE_BYTES).saturating_sub(first_new.div_ceil(PAGE_BYTES)).saturating_mul(PAGE_BYTES))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn only_growth_is_refused_until_a_deletion_or_a_higher_limit_makes_room() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let (limit, receiver) = watch::channel(2 * MIB + MIB / 2);
        let quota = Quota::new(File::open(dir.path()).unwrap().into(), receiver);
        let [dense, sparse] = ["dense", "sparse"].map(|name| File::create(dir.path().join(name)).unwrap());
        let mut changes = 0..;
        let mut write = |file: &File, at: u64| {
            let admitted = quota.admit(file, at * MIB..(at + 1) * MIB, changes.next().unwrap());
            admitted
                .and_then(|()| file.write_all_at(&vec![1; MIB as usize], at * MIB))
                .err()
                .map(|error| error.kind())
        };
        assert_eq!([write(&dense, 0), write(&sparse, 90), write(&dense, 0), write(&sparse, 90)], [None; 4]);
        assert_eq!([write(&dense, 1), write(&sparse, 5)], [Some(ErrorKind::StorageFull); 2]);
        dense.set_len(0).unwrap();
        assert_eq!([write(&sparse, 5), write(&dense, 0)], [None, Some(ErrorKind::StorageFull)]);
        limit.send_replace(4 * MIB);
        assert_eq!(write(&dense, 0), None);
    }
}
