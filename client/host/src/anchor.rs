//! Notices that a path no longer leads to the files on which the agent has started.
//!
//! A disk that is mounted late covers the directory of a running program. The path then leads to that disk's older
//! files. A save would make them the newest version, and a mark beside them would prove their descent.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_client_files::synced::MARK_SUFFIX;
use cairn_client_files::{annex, sibling};
use cairn_client_mount::has_foreign_mount;
use cairn_client_protocol::fault::FileFault;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// The directory that contains the state's mark, once an agent holds its lock. Clones share it.
///
/// It is kept open, so that its inode number can neither change nor be reused.
#[derive(Clone, Debug, Default)]
pub(crate) struct Anchor(Arc<Mutex<Option<Arc<Folder>>>>);

#[derive(Debug)]
struct Folder {
    opened: File,
    path: PathBuf,
    is_annex: bool,
}

impl Anchor {
    /// Records the directory that contains the mark of `state` now.
    pub(crate) fn set(&self, state: &Path) {
        let (path, is_annex) = (annex::folder_beside(state), annex::of(state).is_some());
        let opened = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(&path).ok();
        *self.lock() = opened.map(|opened| Arc::new(Folder { opened, path, is_annex }));
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Folder>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks that the siblings of `state` are still in that directory. The state itself may have been replaced.
    pub(crate) fn check_folder(&self, state: &Path) -> Result<(), FileFault> {
        let Some(held) = self.lock().clone() else { return Ok(()) };
        let (Ok(before), Ok(now)) = (held.opened.metadata(), fs::metadata(&held.path)) else {
            // Without a parent, each access reports its own error. Without its annex, the state still has files.
            return if held.is_annex { Err(covered(state)) } else { Ok(()) };
        };
        match (before.dev() == now.dev(), before.ino() == now.ino()) {
            (true, true) => Ok(()),
            // A command may delete and recreate its directory. A new directory with a mark, though, is a backup.
            (true, false) if before.nlink() == 0 && !sibling(state, ".", MARK_SUFFIX).exists() => {
                self.set(state);
                Ok(())
            }
            _ => Err(covered(state)),
        }
    }

    /// Also checks that no mount but the agent's own is on `state` itself.
    pub(crate) fn check_beside_mount(&self, state: &Path) -> Result<(), FileFault> {
        self.check_folder(state)?;
        if has_foreign_mount(state) { Err(covered(state)) } else { Ok(()) }
    }

    /// Also checks that nothing is mounted on `state` itself. The agent's own mount must not be there.
    pub(crate) fn check(&self, state: &Path) -> Result<(), FileFault> {
        self.check_folder(state)?;
        // A state with an annex may be a mount point, and a later mount would hide that annex.
        if self.lock().as_ref().is_some_and(|held| held.is_annex) {
            return Ok(());
        }
        let about = statx(CWD, state, AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC, StatxFlags::empty());
        match about {
            Ok(about) if about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) => Err(covered(state)),
            _ => Ok(()),
        }
    }
}

/// The way out for an operator. A plain restart would continue from the newest version.
pub(crate) const UNCOVER_HINT: &str = "undo that to keep unsaved writes, and then restart the agent";

fn covered(state: &Path) -> FileFault {
    let message = format!(
        "{} no longer leads to the files on which this agent has started: a file system was mounted, or a directory replaced",
        state.display()
    );
    FileFault::other(message).hint(UNCOVER_HINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_may_be_replaced_and_its_directory_only_if_that_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, state) = (dir.path().join("disk"), dir.path().join("disk/state"));
        fs::create_dir_all(&state).unwrap();
        let anchor = Anchor::default();
        anchor.set(&state);

        fs::rename(&state, folder.join("old")).unwrap();
        fs::create_dir(&state).unwrap();
        assert_eq!(anchor.check(&state), Ok(()));
        fs::remove_dir_all(&folder).unwrap();
        fs::create_dir_all(&state).unwrap();
        assert_eq!(anchor.check(&state), Ok(()));

        fs::rename(&folder, dir.path().join("moved")).unwrap();
        fs::create_dir_all(&state).unwrap();
        assert_eq!(anchor.check(&state), Err(covered(&state)));

        anchor.set(&state);
        fs::remove_dir_all(&folder).unwrap();
        fs::create_dir_all(&state).unwrap();
        fs::write(folder.join(".state.cairn"), "").unwrap();
        assert_eq!(anchor.check(&state), Err(covered(&state)), "a restored backup");
    }
}
