//! The mode, owner and extended attributes of a file or directory: [`Attributes::read`] takes them from an open file,
//! and a [`Restorer`] applies them to another.
//!
//! Saved attributes are untrusted. Restoring them never makes a program run with other privileges: files lose their
//! set-user-id and set-group-id bits, and only user data and access control lists are set as extended attributes.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::Cause;
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, Stat, Uid, XattrFlags, chownat, fchmod, fchown, fremovexattr, fsetxattr, fstat,
    statat,
};
use rustix::io::Errno;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::accounts::{Account, Accounts, Class, NO_ID};
use super::acl;
use super::extended::Extended;
use super::owner::Owner;

/// Mode bits that are preserved. Set-group-id on a directory only selects the group of new entries.
const FILE_BITS: u32 = 0o1777;
const FOLDER_BITS: u32 = 0o3777;

/// The saved metadata of a file, directory or link, except its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The permission bits.
    pub mode: u32,
    /// The user and the group. `None` if they were not saved.
    pub owner: Option<(Account, Account)>,
    /// The extended attributes, including access control lists.
    pub extended: Extended,
}

impl Attributes {
    /// Reads the attributes of an open file or directory.
    pub fn read(file: impl AsFd, accounts: &mut Accounts) -> io::Result<Self> {
        let extended = Extended::read(file.as_fd(), accounts)?;
        Ok(Self { extended, ..Self::of(&fstat(file)?, accounts) })
    }

    /// Returns the attributes that `stat` shows, without extended ones.
    pub fn of(stat: &Stat, accounts: &mut Accounts) -> Self {
        let owner = (accounts.describe(Class::User, stat.st_uid), accounts.describe(Class::Group, stat.st_gid));
        Self { mode: stat.st_mode & preserved_bits(stat), owner: Some(owner), extended: Extended::default() }
    }
}

fn preserved_bits(stat: &Stat) -> u32 {
    if FileType::from_raw_mode(stat.st_mode) == FileType::Directory { FOLDER_BITS } else { FILE_BITS }
}

/// Applies saved attributes to the new files of one load.
///
/// Only root restores the saved owners. If the file system or a lack of privileges prevents restoring a saved owner
/// or an extended attribute, the load continues, and [`Restorer::warnings`] reports it.
#[derive(Debug)]
pub struct Restorer {
    chosen: Owner,
    is_root: bool,
    accounts: Accounts,
    lost_owners: Unrestored,
    lost_extended: Unrestored,
    lost_group_bits: Unrestored,
}

impl Restorer {
    /// Creates a restorer that gives all files to `chosen`, as far as that names a user or group.
    pub fn new(chosen: Owner) -> Self {
        Self {
            chosen,
            is_root: geteuid().is_root(),
            accounts: Accounts::for_load(chosen.keeps_numbers),
            lost_owners: Unrestored::default(),
            lost_extended: Unrestored::default(),
            lost_group_bits: Unrestored::default(),
        }
    }

    /// Applies attributes to an open file or directory that this process has created. `path` is used in warnings.
    /// Set the file's times first: afterwards it may belong to another user.
    pub fn apply(&mut self, file: impl AsFd, path: &Path, saved: &Attributes) -> io::Result<()> {
        let file = file.as_fd();
        let stat = fstat(file)?;
        for inherited in [acl::ACCESS, acl::DEFAULT] {
            // The mode would give the users in an inherited list access. Usually there is no list to remove.
            let _ = fremovexattr(file, inherited);
        }
        self.set_permissions(file, path, saved.mode & preserved_bits(&stat), &saved.extended)?;
        self.set_owner(&stat, path, saved, |user, group| fchown(file, user, group))
    }

    /// Applies the owner to the symbolic link `name` in `folder`.
    pub(super) fn apply_to_link(
        &mut self,
        folder: BorrowedFd<'_>,
        name: &CStr,
        path: &Path,
        saved: &Attributes,
    ) -> io::Result<()> {
        let stat = statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?;
        self.set_owner(&stat, path, saved, |user, group| {
            chownat(folder, name, user, group, AtFlags::SYMLINK_NOFOLLOW)
        })
    }

    /// Adds extended attributes to a file or directory that already has its mode and owner. `opened` is the result of
    /// opening it.
    pub(super) fn extend(
        &mut self,
        opened: io::Result<impl AsFd>,
        path: &Path,
        extended: &Extended,
    ) -> io::Result<()> {
        let set = opened.and_then(|file| {
            let stat = fstat(&file)?;
            self.set_permissions(file.as_fd(), path, stat.st_mode & preserved_bits(&stat), extended)
        });
        match set {
            // The saved mode or owner denies this user access.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => self.lost_extended.add(path, error),
            set => set?,
        }
        Ok(())
    }

    /// Returns a message for each kind of attribute that could not be restored.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let owners = self.lost_owners.describe("the owner");
        let extended = self.lost_extended.describe("the extended attributes or ACLs");
        [owners, extended, self.lost_group_bits.describe("the set-group-id bit")].into_iter().flatten()
    }

    fn set_permissions(
        &mut self,
        file: BorrowedFd<'_>,
        path: &Path,
        mode: u32,
        extended: &Extended,
    ) -> io::Result<()> {
        let mut refusal = None;
        let mut set = |name: &[u8], value: &[u8]| match fsetxattr(file, name, value, XattrFlags::empty()) {
            // Some file systems report a value that is too large for them as a lack of space.
            Err(error) if is_refusal(error) || matches!(error, Errno::TOOBIG | Errno::RANGE | Errno::NOSPC) => {
                refusal.get_or_insert(error);
                Ok(())
            }
            set => set,
        };
        if extended.of_users().next().is_some() {
            // Setting these attributes needs write permission.
            fchmod(file, Mode::RWXU)?;
            extended.of_users().try_for_each(|(name, value)| set(name, value))?;
        }
        // Until the list is set, and if that fails, the mode must give nobody more than the list did.
        let mode = Mode::from_raw_mode(mode & !extended.acl(acl::ACCESS).map_or(0, |list| list.denied_bits()));
        match fchmod(file, mode) {
            // systemd's `RestrictSUIDSGID=` forbids this bit.
            Err(Errno::PERM) if mode.contains(Mode::SGID) => {
                fchmod(file, mode - Mode::SGID)?;
                self.lost_group_bits.add(path, Errno::PERM.into());
            }
            changed => changed?,
        }
        for name in [acl::DEFAULT, acl::ACCESS] {
            if let Some(value) = extended.local_acl(name, &mut self.accounts) {
                set(name, &value)?;
            }
        }
        if let Some(error) = refusal {
            self.lost_extended.add(path, error.into());
        }
        Ok(())
    }

    fn set_owner(
        &mut self,
        now: &Stat,
        path: &Path,
        saved: &Attributes,
        chown: impl FnOnce(Option<Uid>, Option<Gid>) -> rustix::io::Result<()>,
    ) -> io::Result<()> {
        let saved = saved.owner.as_ref().filter(|_| self.is_root);
        let user = self.chosen.user.or_else(|| Some(self.accounts.resolve(Class::User, &saved?.0)));
        let group = self.chosen.group.or_else(|| Some(self.accounts.resolve(Class::Group, &saved?.1)));
        let user = user.filter(|id| ![now.st_uid, NO_ID].contains(id));
        let group = group.filter(|id| ![now.st_gid, NO_ID].contains(id));
        if user.is_none() && group.is_none() {
            return Ok(());
        }
        match chown(user.map(Uid::from_raw), group.map(Gid::from_raw)) {
            // Root may lack the privilege in a container or on NFS. Only an owner that the caller chose is required.
            Err(error) if is_refusal(error) && !self.chosen.is_chosen() => {
                self.lost_owners.add(path, error.into());
                Ok(())
            }
            changed => Ok(changed?),
        }
    }
}

/// Returns whether an error means that an attribute is not supported or not permitted here.
fn is_refusal(error: Errno) -> bool {
    matches!(error, Errno::NOTSUP | Errno::NOSYS | Errno::PERM | Errno::ACCESS | Errno::INVAL)
}

/// The files for which one kind of attribute could not be restored.
#[derive(Debug, Default)]
struct Unrestored {
    first: Option<(PathBuf, io::Error)>,
    count: u64,
}

impl Unrestored {
    fn add(&mut self, path: &Path, error: io::Error) {
        self.first.get_or_insert_with(|| (path.to_owned(), error));
        self.count += 1;
    }

    fn describe(&self, what: &str) -> Option<String> {
        let (path, error) = self.first.as_ref()?;
        let more = if self.count > 1 { format!(" and {} more", self.count - 1) } else { String::new() };
        Some(format!("cannot restore {what} of {}{more}: {}", path.display(), Cause(error)))
    }
}
