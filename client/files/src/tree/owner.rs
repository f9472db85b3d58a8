//! The user and group that the caller chooses for loaded files.

use std::fs::File;
use std::io;
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::Path;
use std::str::FromStr;

use cairn_client_protocol::fault::FileFault;
use rustix::fs::OFlags;
use rustix::process::{getegid, geteuid, getgroups};

use super::accounts::{Accounts, Class, NO_ID};

/// A user and a group of this machine that replace the saved ones. The default replaces neither.
///
/// It is parsed from `USER`, `USER:GROUP` or `:GROUP`, with names or numbers. Parsing fails if this process may not
/// give files to them, so that a load fails before it claims a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub(super) user: Option<u32>,
    pub(super) group: Option<u32>,
    /// Whether saved accounts keep their numbers, even if their names have other numbers here.
    pub(super) keeps_numbers: bool,
}

impl Owner {
    /// Returns this choice for the files of a container, to which the names of a host's accounts mean nothing.
    #[must_use]
    pub fn keeping_numbers(self) -> Self {
        Self { keeps_numbers: true, ..self }
    }

    /// Returns whether a saved user or group is replaced.
    pub fn is_chosen(self) -> bool {
        self.user.is_some() || self.group.is_some()
    }

    /// Gives the directory at `path` to this owner, without its contents. Does not follow a symbolic link.
    pub fn give_folder(self, path: &Path) -> Result<(), FileFault> {
        if !self.is_chosen() {
            return Ok(());
        }
        let flags = i32::try_from((OFlags::DIRECTORY | OFlags::NOFOLLOW).bits()).unwrap_or(0);
        let opened: io::Result<File> = File::options().read(true).custom_flags(flags).open(path);
        let given = opened.and_then(|folder| fchown(folder, self.user, self.group));
        given.map_err(|error| FileFault::new("change the owner of", path, &error))
    }

    fn check_allowed(self) -> Result<Self, String> {
        if geteuid().is_root() {
            return Ok(self);
        }
        if self.user.is_some_and(|user| user != geteuid().as_raw()) {
            return Err("only root can give files to another user".into());
        }
        let mut own = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
        if self.group.is_some_and(|group| !own.any(|own| own.as_raw() == group)) {
            return Err("only root can give files to a group of which it is not a member".into());
        }
        Ok(self)
    }
}

impl FromStr for Owner {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (user, group) = match text.split_once(':') {
            None if !text.is_empty() => (Some(text), None),
            Some((user, group)) if !group.is_empty() => (Some(user).filter(|user| !user.is_empty()), Some(group)),
            _ => return Err("expected USER, USER:GROUP or :GROUP".into()),
        };
        let id = |class, what: &str, name: &str| {
            let found = Accounts::default().find(class, name).or_else(|| name.parse().ok());
            found.filter(|id| *id != NO_ID).ok_or_else(|| format!("this machine has no {what} {name:?}"))
        };
        let user = user.map(|name| id(Class::User, "user", name)).transpose()?;
        let group = group.map(|name| id(Class::Group, "group", name)).transpose()?;
        Self { user, group, keeps_numbers: false }.check_allowed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_is_parsed_from_names_and_numbers() {
        let (user, group) = (geteuid().as_raw(), getegid().as_raw());
        let owner = |user, group| Ok(Owner { user, group, keeps_numbers: false });
        assert_eq!(format!("{user}").parse(), owner(Some(user), None));
        assert_eq!(format!(":{group}").parse(), owner(None, Some(group)));
        assert_eq!(format!("{user}:{group}").parse(), owner(Some(user), Some(group)));
        let expected = match user {
            0 => owner(Some(0), Some(0)),
            _ => Err("only root can give files to another user".to_owned()),
        };
        assert_eq!("root:root".parse(), expected);
        for wrong in ["", ":", "root:", "no such user", ":no such group", "-1", "4294967295"] {
            assert!(wrong.parse::<Owner>().is_err(), "{wrong:?}");
        }
    }
}
