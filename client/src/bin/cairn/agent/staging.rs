//! The directory into which an agent writes the next version: its node's spool or, if that is lost, read-only or full,
//! a stand-in beside the state. The last state can thus be handed over even after the node's disk has failed.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::OnceLock;

use cairn_client::files::tree;
use cairn_client::requests::spool::Spool;
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::state::StatePath;

/// Free bytes below which a disk counts as full.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The spool and its stand-in. Dropping it removes the stand-in.
#[derive(Debug)]
pub(crate) struct StagingArea {
    spool: Spool,
    stand_in: Spool,
    /// Whether this agent has created the stand-in. Any other directory of that name may belong to another user.
    has_stand_in: OnceLock<bool>,
}

impl StagingArea {
    pub(super) fn new(spool: &Spool, state: &StatePath) -> Self {
        let stand_in = spool.stand_in(state.hidden(".cairn-staged"));
        // A killed agent may have left it behind.
        let _ = tree::remove(stand_in.dir());
        Self { spool: spool.clone(), stand_in, has_stand_in: OnceLock::new() }
    }

    /// Returns the directory to use now.
    pub(crate) fn get(&self) -> &Spool {
        let is_full = |dir| free_bytes(dir) < FREE_BYTES_MIN;
        self.choose(
            !self.spool.is_intact() || is_full(self.spool.dir()) && !self.stand_in.dir().parent().is_none_or(is_full),
        )
    }

    /// Returns the directory for the guard's lock, which the next agent seeks in the spool.
    pub(super) fn for_lock(&self) -> &Spool {
        self.choose(!self.spool.is_intact())
    }

    /// Returns whether a staged file must be uploaded, because no node reads its directory.
    pub(super) fn needs_upload(&self, file: &Path) -> bool {
        file.starts_with(self.stand_in.dir())
    }

    fn choose(&self, is_spool_unfit: bool) -> &Spool {
        let create = || DirBuilder::new().mode(0o700).create(self.stand_in.dir()).is_ok();
        if is_spool_unfit && *self.has_stand_in.get_or_init(create) { &self.stand_in } else { &self.spool }
    }
}

/// Returns the number of bytes that can be written into `dir`.
pub(super) fn free_bytes(dir: &Path) -> u64 {
    let writable = statvfs(dir).ok().filter(|disk| !disk.f_flag.contains(StatVfsMountFlags::RDONLY));
    writable.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

impl Drop for StagingArea {
    fn drop(&mut self) {
        // If this fails, the next agent removes it.
        let _ = tree::remove(self.stand_in.dir());
    }
}
