//! Atomic directory creation: the directory is filled next to its destination and then renamed.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Fault, FileFault};
use rustix::fs::{CWD, FileType, RenameFlags, renameat_with};

use crate::replaced::{Replaced, content, free_replaced, put_aside, relocate, spare_name};
use crate::temporary::{self, discard};
use crate::tree::sync::sync_tree;
use crate::tree::walk::{Found, open_root, walk};
use crate::tree::{Fingerprint, check_unmounted};
use crate::{annex, sqlite, sync_folder_of, taken, torn};

/// A temporary directory next to its destination, private to this user. It is removed if dropped before it is
/// published.
pub struct AtomicFolder {
    folder: temporary::Folder,
    target: PathBuf,
}

impl AtomicFolder {
    /// Creates an empty temporary directory.
    pub fn create(target: &Path) -> Result<Self, FileFault> {
        temporary::sweep(&annex::folder_beside(target));
        let folder = temporary::Folder::create(target).map_err(|error| FileFault::new("write to", target, &error))?;
        Ok(Self { folder, target: target.into() })
    }

    /// Returns the temporary path.
    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Opens the directory for filling.
    pub fn open(&self) -> Result<OwnedFd, FileFault> {
        Ok(self.folder.opened().try_clone().map_err(|error| self.failed(&error))?.into())
    }

    /// Durably renames the directory to its destination. Replaces an empty directory, and with `force` anything else.
    ///
    /// With `force`, a directory that is unmodified since it was loaded there is removed. Any other content is moved
    /// to a backup name. `replaced` records either.
    pub fn publish(self, filled: &OwnedFd, force: bool, replaced: &Replaced) -> Result<(), Fault> {
        let content = Fingerprint::record(self.path(), filled);
        sync_tree(self.path(), self.folder.opened()).map_err(|error| self.failed(&error))?;
        if annex::of(&self.target).is_some() {
            return self.publish_content(content, force, replaced);
        }
        match fs::rename(self.path(), &self.target) {
            Ok(()) => {}
            Err(error) if is_taken(&error) && force => {
                // No fingerprint covers the files in another user's annex.
                let keep = !self.is_known(content, replaced) || annex::exists(&self.target);
                let stays = self.replace(keep).map_err(|error| self.not_replaced(&error))?;
                match stays {
                    Some(stays) => replaced.set(stays),
                    None => replaced.set_removed(),
                }
            }
            Err(error) if is_taken(&error) => return Err(taken(&self.target)),
            Err(error) => return Err(self.failed(&error).into()),
        }
        replaced.set_written(content);
        sync_folder_of(&self.target)?;
        Ok(torn::unmark(&self.target)?)
    }

    /// Works like [`AtomicFolder::publish`] for a destination that has an annex, and is torn meanwhile.
    fn publish_content(self, new: Option<Fingerprint>, force: bool, replaced: &Replaced) -> Result<(), Fault> {
        let target = &self.target;
        if content::is_there(target) {
            if !force {
                return Err(taken(target));
            }
            let keep = torn::is_marked(target) || !self.is_known(new, replaced);
            let empty = || {
                check_unmounted(target)?;
                content::move_aside(target, if keep { free_replaced } else { spare_name })
            };
            let aside = empty().map_err(|error| self.not_replaced(&error))?;
            if keep || discard(&aside).is_err() { replaced.set(aside) } else { replaced.set_removed() }
        }
        let filled = content::move_in(self.path(), target).and_then(|()| open_root(target));
        replaced.set_written(Fingerprint::record(target, &filled.map_err(|error| self.failed(&error))?.into()));
        torn::unmark(target)?;
        Ok(sync_folder_of(target)?)
    }

    /// Returns whether the directory at the target can be removed without losing data: it is unmodified since it was
    /// loaded, or equals the new one.
    fn is_known(&self, content: Option<Fingerprint>, replaced: &Replaced) -> bool {
        let Ok(there) = Fingerprint::of(&self.target) else { return false };
        let loaded = [Fingerprint::stored(&self.target), replaced.written()];
        loaded.contains(&Some(there)) || content == Some(there) && self.has_same_bytes()
    }

    /// Compares the target's files and links with the new ones. Equal sizes and times prove nothing where times are
    /// fixed, as in reproducible builds.
    fn has_same_bytes(&self) -> bool {
        let digest = |file: File| blake3::Hasher::new().update_reader(file).map(|hasher| hasher.finalize());
        let compare = |found: &Found<'_>| -> io::Result<bool> {
            let relative = OsStr::from_bytes(found.path);
            let new = self.path().join(relative);
            Ok(match found.kind() {
                FileType::RegularFile => digest(found.open()?)? == digest(temporary::open(&new)?)?,
                FileType::Symlink => fs::read_link(self.target.join(relative))? == fs::read_link(new)?,
                _ => true,
            })
        };
        let mut is_same = true;
        let walked = walk(&self.target, &mut |found| {
            is_same = compare(found).unwrap_or(false);
            if is_same { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.is_ok() && is_same
    }

    /// Replaces the target. With `keep`, returns the new path of the previous content; otherwise removes it.
    ///
    /// If the process is killed, the previous content is at the target or under a name that is never swept.
    fn replace(&self, keep: bool) -> io::Result<Option<PathBuf>> {
        let path = self.path();
        check_unmounted(&self.target)?;
        if !sqlite::belonging_to(&self.target).is_empty() {
            // The database's last transactions may be in its sidecars.
            let aside = put_aside(&self.target).map_err(|fault| io::Error::other(fault.message))?;
            fs::rename(path, &self.target)?;
            return Ok(aside);
        }
        if !keep && exchange(path, &self.target) {
            // The previous content now has the part's name, and is removed on drop.
            return Ok(None);
        }
        let aside = if keep { free_replaced(&self.target)? } else { spare_name(&self.target)? };
        if keep {
            fs::rename(path, &aside)?;
            if exchange(&aside, &self.target) {
                return Ok(Some(aside));
            }
            fs::rename(&aside, path)?;
        }
        // Some file systems cannot exchange two names.
        relocate(&self.target, &aside)?;
        if let Err(error) = fs::rename(path, &self.target) {
            fs::rename(&aside, &self.target)?;
            return Err(error);
        }
        Ok(if keep || discard(&aside).is_err() { Some(aside) } else { None })
    }

    fn not_replaced(&self, error: &io::Error) -> FileFault {
        FileFault::new("replace", &self.target, error).hint("move the existing content away, or choose another path")
    }

    fn failed(&self, error: &io::Error) -> FileFault {
        FileFault::new("write to", &self.target, error)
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
