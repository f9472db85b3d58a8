//! The earlier cuts of one ownership, on which the next one builds. All methods block.

use std::sync::Mutex;

use cairn_client_protocol::fault::Fault;
use cairn_client_requests::load::NewestVersion;

use super::cutter::{CaptureSetup, Cutter};
use super::series::{Series, Staging};
use super::staged::Staged;
use super::{Capture, Limit, lock};

/// A thread that writes to the spool holds these locks meanwhile.
#[derive(Debug, Default)]
pub(super) struct CutHistory {
    pub(super) cutter: Mutex<Cutter>,
    /// Locked after the cutter.
    pub(super) series: Mutex<Series>,
}

impl CutHistory {
    /// Writes the cut that was just taken into the spool.
    pub(super) fn stage(
        &self,
        setup: &CaptureSetup,
        takes_patches: bool,
        newest: impl Future<Output = Option<NewestVersion>>,
        is_cancelled: &Limit<'_>,
    ) -> Result<Staged, Fault> {
        let mut cutter = lock(&self.cutter);
        let spool = setup.spool.for_mirror_in(&cutter.dir);
        let needs_pause = cutter.has_paused || setup.capture == Capture::Pause;
        let staging = Staging { spool, damage: &setup.damage, takes_patches, needs_pause, is_cancelled };
        let staged = lock(&self.series).stage(cutter.mirror()?, &staging, newest);
        cutter.is_staged = staged.is_ok();
        if matches!(&staged, Err(Fault::File(fault)) if fault.is_disk_full()) {
            cutter.free_space(setup);
        }
        staged
    }

    /// Frees the space of a cut that was just saved, unless the next one has begun.
    pub(super) fn release(&self) {
        let mut cutter = lock(&self.cutter);
        if cutter.is_staged
            && let Ok(mirror) = cutter.mirror()
        {
            lock(&self.series).release(mirror);
        }
    }

    /// Encodes the hashes of the last cut, if the newest version has it.
    pub(super) fn encode_hashes(&self) -> Option<Vec<u8>> {
        let mut cutter = lock(&self.cutter);
        let mirror = cutter.mirror().ok()?;
        lock(&self.series).encode_hashes(mirror)
    }
}
