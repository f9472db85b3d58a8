//! The directory into which an agent writes the next version: its node's spool or, if that is lost, read-only, hung or too
//! small, a stand-in beside the state. The last state can thus be handed over even after the node's disk has failed.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::OnceLock;

use cairn_client_cut::Source;
use cairn_client_files::abandonable::{SHORT_WRITE_MAX, run_within};
use cairn_client_files::room::Reserve;
use cairn_client_files::{folder_of, tree};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::spool::{Spool, SpoolFile};
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::hang::HangWatch;
use super::state::StatePath;

/// Free bytes below which a disk counts as full.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Free bytes that the state's disk needs for each staged byte. The rest is left to the application.
const ROOM_FACTOR: u64 = 2;

/// The spool and its stand-in. Dropping it removes the stand-in.
#[derive(Debug)]
pub(crate) struct StagingArea {
    spool: Spool,
    hangs: HangWatch,
    stand_in: Spool,
    /// Whether this agent has created the stand-in. Any other directory of that name may belong to another user.
    has_stand_in: OnceLock<bool>,
}

impl StagingArea {
    pub(super) fn new(spool: &Spool, hangs: HangWatch, state: &StatePath) -> Self {
        let stand_in = stand_in(spool, state);
        // A killed agent may have left it behind.
        let _ = tree::remove(stand_in.dir());
        Self { spool: spool.clone(), hangs, stand_in, has_stand_in: OnceLock::new() }
    }

    /// Returns the directory for this many copies of a state. This may walk the state.
    pub(super) fn for_copies(&self, copies: u64, source: &Source) -> &Spool {
        let free = free_bytes(self.spool.dir());
        let has_choice = self.free_beside_state() / ROOM_FACTOR > free;
        let bytes = has_choice.then(|| source.data_above(free.saturating_sub(FREE_BYTES_MIN) / copies)).flatten();
        self.for_bytes(bytes.unwrap_or(0).saturating_mul(copies))
    }

    /// Returns the directory for a version whose mirror is in `dir`.
    pub(super) fn for_mirror_in(&self, dir: &Path) -> &Spool {
        if self.needs_upload(dir) { &self.stand_in } else { self.for_bytes(0) }
    }

    /// Creates a file for this many bytes, while the program runs. Fails if they do not fit, or if the disk hangs.
    pub(super) fn create(&self, bytes: u64) -> Result<SpoolFile, Fault> {
        let spool = self.for_bytes(bytes);
        let shared = spool.clone();
        let failed = |error| FileFault::new("write to", spool.dir(), &error);
        let created = run_within(SHORT_WRITE_MAX, move || shared.writer()).map_err(failed)??;
        // The state itself is below the agent's mount.
        let reserve = Reserve::of(spool.dir(), folder_of(self.stand_in.dir()));
        reserve.check(created.file(), bytes).map_err(failed)?;
        Ok(created)
    }

    /// Returns the directory for the guard's lock.
    pub(super) fn for_lock(&self) -> &Spool {
        self.choose(self.is_spool_lost())
    }

    /// Returns whether the spool hangs, or no longer belongs to the agent's node.
    pub(super) fn is_spool_lost(&self) -> bool {
        self.hangs.must_avoid_spool() || !self.spool.is_intact()
    }

    /// Returns whether a staged file must be uploaded, because no node reads its directory.
    pub(super) fn needs_upload(&self, file: &Path) -> bool {
        file.starts_with(self.stand_in.dir())
    }

    fn for_bytes(&self, bytes: u64) -> &Spool {
        self.choose(
            self.is_spool_lost() || fits_only_beside(bytes, free_bytes(self.spool.dir()), self.free_beside_state()),
        )
    }

    fn free_beside_state(&self) -> u64 {
        self.stand_in.dir().parent().map_or(0, free_bytes)
    }

    fn choose(&self, is_spool_unfit: bool) -> &Spool {
        let create = || DirBuilder::new().mode(0o700).create(self.stand_in.dir()).is_ok();
        if is_spool_unfit && *self.has_stand_in.get_or_init(create) { &self.stand_in } else { &self.spool }
    }
}

pub(super) fn stand_in(spool: &Spool, state: &StatePath) -> Spool {
    spool.stand_in(state.hidden(".cairn-staged"))
}

/// Returns whether `bytes` belong beside the state, given the free bytes of the two disks.
fn fits_only_beside(bytes: u64, in_spool: u64, beside: u64) -> bool {
    // A full spool is no alternative, so then the application must share its room.
    let wanted = if in_spool < FREE_BYTES_MIN { bytes } else { bytes.saturating_mul(ROOM_FACTOR) };
    in_spool < bytes.saturating_add(FREE_BYTES_MIN) && beside >= wanted.saturating_add(FREE_BYTES_MIN)
}

/// Returns the number of bytes that can be written into `dir`.
fn free_bytes(dir: &Path) -> u64 {
    let writable = statvfs(dir).ok().filter(|disk| !disk.f_flag.contains(StatVfsMountFlags::RDONLY));
    writable.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

impl Drop for StagingArea {
    fn drop(&mut self) {
        // If this fails, the next agent removes it.
        let _ = tree::remove(self.stand_in.dir());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_goes_beside_the_state_only_if_the_spool_is_too_small_and_room_remains() {
        let ten_mib = |(in_spool, beside): (u64, u64)| fits_only_beside(10 << 20, in_spool << 20, beside << 20);
        assert_eq!([(11, 99), (10, 20), (0, 10)].map(ten_mib), [false; 3]);
        assert_eq!([(10, 21), (0, 11)].map(ten_mib), [true; 2]);
    }
}
