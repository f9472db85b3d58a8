//! Atomic directory creation: the directory is filled next to its destination and then renamed.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with, syncfs};

use super::{TRIES, swept_repeatedly};
use crate::aside::{Replaced, free_replaced, put_aside};
use crate::database;
use crate::fault::{Fault, FileFault};
use crate::files::{folder_of, sync_folder_of, taken};
use crate::temporary::{self, discard};
use crate::tree::{Fingerprint, check_unmounted, remove};

/// A temporary directory next to its destination, private to this user. It is removed if dropped before it is
/// published.
pub(crate) struct PartFolder {
    path: PathBuf,
    target: PathBuf,
    /// The open directory, which holds the lock.
    held: File,
}

impl PartFolder {
    /// Creates an empty temporary directory.
    pub(crate) fn create(target: &Path) -> Result<Self, FileFault> {
        let failed = |error: io::Error| FileFault::new("write to", target, &error);
        temporary::sweep(folder_of(target));
        for _ in 0..TRIES {
            let path = temporary::part_path(target);
            fs::DirBuilder::new().mode(0o700).create(&path).map_err(failed)?;
            let held = match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened.map_err(failed)?,
            };
            let part = Self { path, target: target.into(), held };
            if temporary::hold(&part.held).map_err(failed)? {
                return Ok(part);
            }
        }
        Err(swept_repeatedly(target))
    }

    /// Returns the temporary path.
    #[cfg(test)]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the directory for filling.
    pub(crate) fn open(&self) -> Result<OwnedFd, FileFault> {
        let flags = i32::try_from((OFlags::DIRECTORY | OFlags::NOFOLLOW).bits()).unwrap_or(0);
        let opened = File::options().read(true).custom_flags(flags).open(&self.path);
        Ok(opened.map_err(|error| self.failed(&error))?.into())
    }

    /// Durably renames the directory to its destination. Replaces an empty directory, and with `force` anything else.
    ///
    /// With `force`, a directory that is unmodified since it was loaded there is removed. Any other content is moved
    /// to a backup name, which `replaced` records.
    pub(crate) fn publish(mut self, filled: &OwnedFd, force: bool, replaced: &Replaced) -> Result<(), Fault> {
        let content = Fingerprint::of(&self.path).ok();
        if let Some(Err(error)) = content.map(|content| content.store(filled)) {
            tracing::debug!(%error, "cannot store the fingerprint in an extended attribute");
        }
        // A single call syncs all files, however many there are.
        syncfs(filled).map_err(|error| self.failed(&error.into()))?;
        match fs::rename(&self.path, &self.target) {
            Ok(()) => self.path = PathBuf::new(),
            Err(error) if is_taken(&error) && force => {
                let stays = self.replace(!self.is_known(content, replaced)).map_err(|error| {
                    let hint = "move the existing content away, or choose another path";
                    FileFault::new("replace", &self.target, &error).hint(hint)
                })?;
                stays.into_iter().for_each(|stays| replaced.set(stays));
            }
            Err(error) if is_taken(&error) => return Err(taken(&self.target)),
            Err(error) => return Err(self.failed(&error).into()),
        }
        replaced.set_written(content);
        Ok(sync_folder_of(&self.target)?)
    }

    /// Returns whether the directory at the target can be removed without losing data: it equals the new one, or is
    /// unmodified since it was loaded.
    fn is_known(&self, content: Option<Fingerprint>, replaced: &Replaced) -> bool {
        let known = [content, Fingerprint::stored(&self.target), replaced.written()];
        Fingerprint::of(&self.target).is_ok_and(|there| known.contains(&Some(there)))
    }

    /// Replaces the target. With `keep`, returns the new path of the previous content; otherwise removes it.
    ///
    /// If the process is killed, the previous content is at the target or under a name that is never swept.
    fn replace(&mut self, keep: bool) -> io::Result<Option<PathBuf>> {
        check_unmounted(&self.target)?;
        if database::is_database_at(&self.target) && !database::beside(&self.target).is_empty() {
            // The database's last transactions may be in its sidecars.
            let aside = put_aside(&self.target).map_err(|fault| io::Error::other(fault.message))?;
            fs::rename(&self.path, &self.target)?;
            self.path = PathBuf::new();
            return Ok(aside);
        }
        if !keep && exchange(&self.path, &self.target) {
            // The previous content now has the part's name, and is removed on drop.
            return Ok(None);
        }
        let aside = free_replaced(&self.target)?;
        if keep {
            fs::rename(&self.path, &aside)?;
            if exchange(&aside, &self.target) {
                self.path = PathBuf::new();
                return Ok(Some(aside));
            }
            fs::rename(&aside, &self.path)?;
        }
        // Some file systems cannot exchange two names.
        fs::rename(&self.target, &aside)?;
        if let Err(error) = fs::rename(&self.path, &self.target) {
            fs::rename(&aside, &self.target)?;
            return Err(error);
        }
        self.path = PathBuf::new();
        Ok(if keep || discard(&aside).is_err() { Some(aside) } else { None })
    }

    fn failed(&self, error: &io::Error) -> FileFault {
        FileFault::new("write to", &self.target, error)
    }
}

impl Drop for PartFolder {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty()
            && let Err(error) = remove(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("{}", FileFault::new("remove", &self.path, &error));
        }
    }
}

/// Returns whether a rename failed because the new name is in use.
fn is_taken(error: &io::Error) -> bool {
    use io::ErrorKind::{AlreadyExists, DirectoryNotEmpty, NotADirectory};
    matches!(error.kind(), AlreadyExists | DirectoryNotEmpty | NotADirectory)
}

/// Exchanges two paths atomically. Returns false if that is not possible.
fn exchange(one: &Path, other: &Path) -> bool {
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).is_ok()
}
