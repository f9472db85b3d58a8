//! POSIX access control lists, in the form in which Linux stores them in extended attributes: a version, then a tag,
//! permissions and an id for each entry, all little-endian.

use super::accounts::Class;

/// Name of the attribute that controls access to a file or directory.
pub(super) const ACCESS: &[u8] = b"system.posix_acl_access";
/// Name of the attribute that new entries of a directory inherit.
pub(super) const DEFAULT: &[u8] = b"system.posix_acl_default";

const VERSION: [u8; 4] = 2_u32.to_le_bytes();
const ENTRY_BYTES: usize = 8;
const NAMED_USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;

/// An access control list.
pub(super) struct Acl(Vec<AclEntry>);

/// The fields are in the order by which a list is sorted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AclEntry {
    tag: u16,
    id: u32,
    permissions: u16,
}

impl AclEntry {
    fn class(self) -> Option<Class> {
        match self.tag {
            NAMED_USER => Some(Class::User),
            NAMED_GROUP => Some(Class::Group),
            _ => None,
        }
    }
}

impl Acl {
    /// Parses the value of an attribute. The kernel validates the entries when the list is set.
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let (entries, rest) = value.strip_prefix(&VERSION)?.as_chunks::<ENTRY_BYTES>();
        let entry = |&[t0, t1, p0, p1, id @ ..]: &[u8; ENTRY_BYTES]| AclEntry {
            tag: u16::from_le_bytes([t0, t1]),
            id: u32::from_le_bytes(id),
            permissions: u16::from_le_bytes([p0, p1]),
        };
        rest.is_empty().then(|| Self(entries.iter().map(entry).collect()))
    }

    /// Returns the users and groups that the list names.
    pub(super) fn accounts(&self) -> impl Iterator<Item = (Class, u32)> {
        self.0.iter().filter_map(|entry| Some((entry.class()?, entry.id)))
    }

    /// Returns the mode bits that would give somebody more than the list does, if the list were not set.
    pub(super) fn denied_bits(&self) -> u32 {
        let denied = |entry: &AclEntry| 0o7 & !u32::from(entry.permissions);
        let bits = self.0.iter().map(|entry| match entry.tag {
            // With a list, the mode's group bits are the limit for all entries, not the group's permissions.
            OWNING_GROUP => denied(entry) << 3,
            NAMED_USER => denied(entry) << 3 | denied(entry),
            NAMED_GROUP => denied(entry),
            _ => 0,
        });
        bits.fold(0, |all, bits| all | bits)
    }

    /// Returns the value of the attribute, with other numbers for the named users and groups. Entries that get the
    /// same number keep only the permissions that they share.
    pub(super) fn renumbered(mut self, mut number: impl FnMut(Class, u32) -> u32) -> Vec<u8> {
        for entry in &mut self.0 {
            if let Some(class) = entry.class() {
                entry.id = number(class, entry.id);
            }
        }
        self.0.sort_unstable();
        self.0.dedup_by(|later, earlier| {
            let is_same = (later.tag, later.id) == (earlier.tag, earlier.id);
            if is_same {
                earlier.permissions &= later.permissions;
            }
            is_same
        });
        let mut value = VERSION.to_vec();
        for entry in self.0 {
            value.extend(entry.tag.to_le_bytes());
            value.extend(entry.permissions.to_le_bytes());
            value.extend(entry.id.to_le_bytes());
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_without_its_list_gives_nobody_more() {
        let denied = |entries: &[(u16, u16)]| {
            Acl(entries.iter().map(|&(tag, permissions)| AclEntry { tag, id: 7, permissions }).collect())
                .denied_bits()
        };
        assert_eq!(denied(&[(OWNING_GROUP, 4), (NAMED_USER, 7)]), 0o030);
        assert_eq!(denied(&[(OWNING_GROUP, 7), (NAMED_USER, 0)]), 0o077);
        assert_eq!(denied(&[(OWNING_GROUP, 7), (NAMED_GROUP, 4)]), 0o003);
    }
}
