//! Users and groups. Their numbers differ between machines, so they are restored by name where the name is known.

use std::collections::HashMap;
use std::hash::Hash;

use nix::unistd::{Group, User};
use serde::{Deserialize, Serialize};

/// Maximum number of look-ups whose result is cached, in each direction.
const CACHED_MAX: usize = 4096;
/// Maximum length of a name that is looked up, in bytes. It is the limit of Linux.
const NAME_BYTES_MAX: usize = 256;
/// The number that system calls use for "no user" or "no group".
pub(super) const NO_ID: u32 = u32::MAX;

/// Whether an account is a user or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Class {
    User,
    Group,
}

/// A user or a group of the machine that saved a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The number on that machine.
    pub id: u32,
    /// The name. `None` if that machine had none for the number.
    pub name: Option<String>,
}

/// The users and groups of this machine. Look-ups are cached, because each may ask a directory server. A failed
/// look-up counts as an unknown account.
#[derive(Debug, Default)]
pub struct Accounts {
    names: HashMap<(Class, u32), Option<String>>,
    ids: HashMap<(Class, String), Option<u32>>,
    keeps_numbers: bool,
}

impl Accounts {
    /// Creates the accounts for a load. With `keeps_numbers`, [`Accounts::resolve`] ignores the saved names.
    pub(super) fn for_load(keeps_numbers: bool) -> Self {
        Self { keeps_numbers, ..Self::default() }
    }

    /// Returns the account that has this number here.
    pub(super) fn describe(&mut self, class: Class, id: u32) -> Account {
        let name = cached(&mut self.names, (class, id), || match class {
            Class::User => Some(User::from_uid(id.into()).ok()??.name),
            Class::Group => Some(Group::from_gid(id.into()).ok()??.name),
        });
        Account { id, name }
    }

    /// Returns the number that a name has here.
    pub(super) fn find(&mut self, class: Class, name: &str) -> Option<u32> {
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        cached(&mut self.ids, (class, name.to_owned()), || match class {
            Class::User => Some(User::from_name(name).ok()??.uid.as_raw()),
            Class::Group => Some(Group::from_name(name).ok()??.gid.as_raw()),
        })
    }

    /// Returns the number that the account's name has here, or else the number that it had when it was saved.
    pub(super) fn resolve(&mut self, class: Class, account: &Account) -> u32 {
        let name = account.name.as_ref().filter(|_| !self.keeps_numbers);
        name.and_then(|name| self.find(class, name)).unwrap_or(account.id)
    }
}

fn cached<K: Eq + Hash, V: Clone>(cache: &mut HashMap<K, V>, key: K, look_up: impl FnOnce() -> V) -> V {
    if let Some(known) = cache.get(&key) {
        return known.clone();
    }
    let found = look_up();
    if cache.len() < CACHED_MAX {
        cache.insert(key, found.clone());
    }
    found
}
