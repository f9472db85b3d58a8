//! Finds Cairn's mounts in the kernel's table, without sending a request to any of them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cairn_store::proc::{self, descriptor_path};
use rustix::fs::{Mode, OFlags};

/// File system type of Cairn's mounts.
pub(super) const TYPE: &str = "fuse.cairn";

/// One of Cairn's mounts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    id: u64,
    /// Minor device number, which is also the number of the FUSE connection.
    pub(super) connection: u32,
    pub(super) point: PathBuf,
    pub(super) source: String,
    /// The user who serves it.
    pub(super) user: u32,
}

/// Returns all of Cairn's mounts.
pub(super) fn entries() -> io::Result<Vec<Entry>> {
    Ok(proc::mounts()?.into_iter().filter_map(recognise).collect())
}

/// Returns the topmost mount at `path` and a descriptor of its root, if that mount is Cairn's.
pub(super) fn at(path: &Path) -> Option<(Entry, File)> {
    // A trailing `/.` would make the kernel request the root's permissions.
    let path: PathBuf = path.components().collect();
    let root = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?);
    let id = proc::mount_id(&root).ok()??;
    let point = fs::read_link(descriptor_path(&root)).ok()?;
    let entry = entries().ok()?.into_iter().find(|entry| entry.id == id && entry.point == point)?;
    Some((entry, root))
}

/// Returns whether the topmost mount at `path` is not Cairn's.
pub fn has_foreign_mount(path: &Path) -> bool {
    let is_foreign = || {
        let root = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?);
        let (id, point) = (proc::mount_id(&root).ok()??, fs::read_link(descriptor_path(&root)).ok()?);
        Some(proc::mounts().ok()?.iter().any(|mount| mount.id == id && mount.point == point && mount.kind != TYPE))
    };
    is_foreign() == Some(true)
}

fn recognise(mount: proc::Mount) -> Option<Entry> {
    let proc::Mount { id, device: (0, connection), point, kind, source, options, .. } = mount else { return None };
    let user = options.split(',').find_map(|option| option.strip_prefix("user_id="))?.parse().ok()?;
    (kind == TYPE).then_some(Entry { id, connection, point, source, user })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_type_identifies_a_mount_of_cairn() {
        let mount = |kind: &str| proc::Mount {
            id: 51,
            device: (0, 45),
            root: "/".into(),
            point: "/a".into(),
            kind: kind.into(),
            source: TYPE.into(),
            options: "rw,user_id=7".into(),
        };
        assert_eq!(recognise(mount(TYPE)).map(|entry| (entry.connection, entry.user)), Some((45, 7)));
        assert_eq!(recognise(mount("fuse.sshfs")), None);
    }
}
