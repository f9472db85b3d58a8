//! The extended attributes that are saved: those under `user.`, and access control lists.
//!
//! No others are saved or restored. Root may load what a key with fewer rights has saved, and `security.*` and
//! `trusted.*` grant privileges or belong to the machine's policy.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::BorrowedFd;

use rustix::fs::{fgetxattr, flistxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::accounts::{Account, Accounts, Class};
use super::acl::{self, Acl};

/// Maximum size of the names and values of one file's attributes, in bytes.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Linux's limit for one value and for the list of names, in bytes.
const VALUE_BYTES_MAX: usize = 1 << 16;
/// Size of the first buffer that is tried, in bytes.
const USUAL_BYTES: usize = 512;

/// The extended attributes of one file or directory. The serialized form is stored in versions, and must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extended {
    pub(super) values: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Names of the users and groups in the access control lists.
    pub(super) names: BTreeMap<(Class, u32), String>,
}

impl Extended {
    /// Reads the attributes of an open file. The result is empty on a file system without extended attributes.
    pub(super) fn read(file: BorrowedFd<'_>, accounts: &mut Accounts) -> io::Result<Self> {
        let mut extended = Self { values: read_values(file)?, names: BTreeMap::new() };
        for list in [acl::ACCESS, acl::DEFAULT].map(|name| extended.acl(name)).into_iter().flatten() {
            let named = |(class, id)| Some(((class, id), accounts.describe(class, id).name?));
            extended.names.extend(list.accounts().filter_map(named));
        }
        Ok(extended)
    }

    /// Returns whether there are no attributes.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the names and values of the attributes under `user.`.
    pub(super) fn of_users(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.values.iter().filter(|(name, _)| is_of_users(name)).map(|(name, value)| (&name[..], &value[..]))
    }

    /// Returns the access control list in the attribute `name`.
    pub(super) fn acl(&self, name: &[u8]) -> Option<Acl> {
        Acl::parse(self.values.get(name)?)
    }

    /// Returns the value of the attribute `name`, an access control list, with this machine's numbers.
    pub(super) fn local_acl(&self, name: &[u8], accounts: &mut Accounts) -> Option<Vec<u8>> {
        let account = |class, id| Account { id, name: self.names.get(&(class, id)).cloned() };
        Some(self.acl(name)?.renumbered(|class, id| accounts.resolve(class, &account(class, id))))
    }
}

/// Reads the attributes that are saved, by name.
pub(super) fn read_values(file: BorrowedFd<'_>) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let list = match fetch(|buffer| flistxattr(file, buffer)) {
        Err(Errno::NOTSUP | Errno::NOSYS) => Vec::new(),
        list => list?,
    };
    let is_saved = |name: &&[u8]| is_of_users(name) || [acl::ACCESS, acl::DEFAULT].contains(name);
    let (mut values, mut bytes) = (BTreeMap::new(), 0);
    for name in list.split(|byte| *byte == 0).filter(is_saved) {
        let value = match fetch(|buffer| fgetxattr(file, name, buffer)) {
            // The attribute was removed meanwhile, or the file system lists more than it serves.
            Err(Errno::NODATA | Errno::NOTSUP) => continue,
            value => value?,
        };
        bytes += name.len() + value.len();
        if bytes > BYTES_MAX {
            return Err(io::Error::other(format!("its extended attributes exceed {BYTES_MAX} bytes")));
        }
        values.insert(name.to_vec(), value);
    }
    Ok(values)
}

/// Returns whether an attribute is user data. Cairn's own attributes describe one load, not the content.
fn is_of_users(name: &[u8]) -> bool {
    name.starts_with(b"user.") && !name.starts_with(b"user.cairn.")
}

/// Returns the bytes that `read` puts into a sufficient buffer.
fn fetch(read: impl Fn(&mut [u8]) -> rustix::io::Result<usize>) -> rustix::io::Result<Vec<u8>> {
    let into = |size| {
        let mut buffer = vec![0; size];
        let length = read(&mut buffer)?;
        buffer.truncate(length);
        Ok(buffer)
    };
    match into(USUAL_BYTES) {
        Err(Errno::RANGE) => into(VALUE_BYTES_MAX),
        fetched => fetched,
    }
}
