//! File locks that are released however their holder exits. They allow one agent and one guard per name on each node,
//! and one agent per state path.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use cairn_store::disk::open_regular;
use cairn_store::name::Name;
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;

/// Attempts to take a lock whose file is being removed concurrently by its previous holder.
const TRIES: u32 = 64;
/// Number of bytes of the name's hash that are used in the file name.
const HASH_BYTES: usize = 16;

/// A lock that is held until it is dropped.
#[derive(Debug)]
pub struct Lock {
    file: File,
    path: PathBuf,
}

impl Lock {
    /// Returns the path of the lock file for `name` in a node's spool. `what` is the kind of holder.
    pub fn path(spool: &Path, what: &str, name: &Name) -> PathBuf {
        let hash = blake3::hash(name.as_str().as_bytes());
        let hash: String = hash.as_bytes().iter().take(HASH_BYTES).map(|byte| format!("{byte:02x}")).collect();
        spool.join(format!(".{what}-{hash}"))
    }

    /// Returns whether a process has the lock.
    pub fn is_held(path: &Path) -> bool {
        open_regular(path)
            .is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK))
    }

    /// Takes the lock. Returns `None` if another process has it.
    pub fn take(path: &Path) -> io::Result<Option<Self>> {
        for _ in 0..TRIES {
            let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or(0);
            let mut options = OpenOptions::new();
            let file = options.read(true).write(true).create(true).mode(0o660).custom_flags(flags).open(path)?;
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => {}
                Err(Errno::WOULDBLOCK) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
            // The previous holder may have removed the file between `open` and `flock`.
            let own = file.metadata()?;
            // This fails if another user owns the file, but that user has already shared it.
            let _ = share(&file, &own, path);
            if fs::metadata(path).is_ok_and(|there| (there.dev(), there.ino()) == (own.dev(), own.ino())) {
                return Ok(Some(Self { file, path: path.into() }));
            }
        }
        Ok(None)
    }
}

/// Lets the owner and the group of the lock's directory take it. After a crash, the next agent may run as another user.
fn share(file: &File, found: &fs::Metadata, path: &Path) -> io::Result<()> {
    if found.nlink() != 1 || found.len() != 0 {
        return Err(io::Error::other("the file is more than a lock"));
    }
    file.set_permissions(fs::Permissions::from_mode(0o660))?;
    let folder = fs::metadata(cairn_client_files::folder_of(path))?;
    fchown(file, None, Some(folder.gid()))?;
    fchown(file, Some(folder.uid()), None)
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Remove the file before unlocking it, so that no process ends up holding an unlinked file. A leftover file
        // is harmless.
        let _ = fs::remove_file(&self.path);
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_of_root_belongs_to_the_owner_of_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        if std::os::unix::fs::chown(&dir, Some(1), Some(2)).is_err() {
            return cairn_skip::skipped("only root can give a directory away");
        }
        let found = Lock::take(&dir.path().join("lock")).unwrap().unwrap().file.metadata().unwrap();
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o777), (1, 2, 0o660));
    }

    #[test]
    fn lock_is_exclusive_and_released_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let path = Lock::path(dir.path(), "run", &"a/b".parse().unwrap());
        assert_ne!(path, Lock::path(dir.path(), "run", &"a/c".parse().unwrap()));
        let held = Lock::take(&path).unwrap().unwrap();
        assert!(Lock::take(&path).unwrap().is_none());
        drop(held);
        assert!(!path.exists());
        assert!(Lock::take(&path).unwrap().is_some());
    }
}
