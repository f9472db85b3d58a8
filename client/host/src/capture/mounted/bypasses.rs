//! The agent's reaction to processes that change the state below its mount.
//!
//! Such a change is kept, as on a plain disk: the next cut has it. Its writer's fsyncs have waited for no copy, though,
//! so the status reports it. The one exception is a file that disappears while the command writes it under `--sync`.
//! No later version could have the confirmed writes to that file, so the state counts as damaged.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_client_agent::machine::Capture;
use cairn_client_cut::{Bypass, Listing};
use cairn_client_mount::Mount;
use cairn_client_protocol::fault::FileFault;

use crate::capture::{StateReader, lock};

/// Time for which the status reports a bypass, so that a monitor with a usual interval sees a single one.
const REPORTED_FOR: Duration = Duration::from_mins(5);

/// The relative path and the time of an agent's last bypass.
#[derive(Default)]
pub(super) struct Bypasses(Mutex<Option<(PathBuf, Instant)>>);

impl Bypasses {
    /// Returns the path of a bypass that the status must report.
    pub(super) fn recent(&self) -> Option<String> {
        lock(&self.0)
            .as_ref()
            .filter(|(_, at)| at.elapsed() < REPORTED_FOR)
            .map(|(path, _)| path.display().to_string())
    }

    /// Forgets the last bypass, because a load has replaced the files.
    pub(super) fn clear(&self) {
        lock(&self.0).take();
    }

    /// Returns whether a change below the mount may have gone unnoticed.
    pub(super) fn may_be_missed(&self, listing: &Listing) -> bool {
        lock(&self.0).is_some() || listing.watch_failure().is_some()
    }

    /// Acts on the bypasses that `listing` has found. Call this after each cut, before it is saved.
    pub(super) fn handle(&self, reader: &StateReader, mount: &Mount, listing: &mut Listing) {
        let root = reader.setup.state.path();
        if let Some(Bypass { path, inodes }) = listing.take_bypass() {
            inodes.into_iter().for_each(|inode| mount.refresh(inode));
            reader.warn(&[format!(
                "another process writes {:?} below the mount, so its writes are saved late; start it after the \
                 command, in the agent's mount namespace",
                root.join(&path)
            )]);
            *lock(&self.0) = Some((path, Instant::now()));
        }
        if reader.setup.capture == Capture::Sync {
            let displaced = mount.displaced(|inode| listing.path_of(inode).is_some());
            if let Some(path) = displaced.iter().find(|path| reader.setup.state.selection().includes_file(path)) {
                let message = format!(
                    "another process has removed {:?} below the mount, while the command was writing it",
                    root.join(path)
                );
                reader.setup.damage.record(FileFault::other(message));
            }
        }
    }
}
