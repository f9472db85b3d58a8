//! Warnings about a tree that was packed.

use std::path::{Path, PathBuf};

use rustix::fs::FileType;

/// Maximum number of paths that one warning names.
const NAMED_MAX: usize = 10;

/// The entries whose saved form may surprise the user.
#[derive(Debug, Default)]
pub struct Warnings {
    /// Links that lead out of the tree.
    pub outside: Paths,
    /// Files that grew while the tree was packed.
    pub(crate) appended: Paths,
    /// Named pipes that a cut leaves out.
    pub(crate) pipes: Paths,
    /// Links that lead out of a mount.
    pub untracked: Paths,
    /// Devices that a cut leaves out.
    pub(crate) devices: Paths,
    /// SQLite databases that a cut has without their log or journal.
    pub without_log: Paths,
}

impl Warnings {
    /// Records a named pipe or a device.
    pub fn add_special(&mut self, kind: FileType, path: &Path) {
        if kind == FileType::Fifo { &mut self.pipes } else { &mut self.devices }.add(path);
    }

    /// Returns the messages about the tree at `root`.
    pub fn messages(&self, root: &Path) -> Vec<String> {
        let root = root.display();
        let outside = self.outside.list().map(|list| {
            format!(
                "the targets of links that lead out of {root} are not saved: {list}; use --dereference to save them"
            )
        });
        let appended = self.appended.list().map(|list| {
            format!("files in {root} grew while they were saved, and the appended bytes are left out: {list}")
        });
        let pipes = self.pipes.list().map(|list| format!("the named pipes in {root} are not saved: {list}"));
        let untracked = self.untracked.list().map(|list| {
            format!("writes through links that lead out of {root} are lost with this machine: {list}; move their targets into it")
        });
        let devices = self.devices.list().map(|list| format!("the devices in {root} are not saved: {list}"));
        let without_log = self.without_log.list().map(|list| {
            format!("--exclude leaves out the log of a database in {root}, so its versions may lack rows or be corrupt: {list}")
        });
        [outside, appended, pipes, untracked, devices, without_log].into_iter().flatten().collect()
    }
}

/// The first paths of a series, and the number of the others.
#[derive(Debug, Default)]
pub struct Paths {
    named: Vec<PathBuf>,
    more: u64,
}

impl Paths {
    pub fn add(&mut self, path: &Path) {
        if self.named.len() < NAMED_MAX {
            self.named.push(path.to_owned());
        } else {
            self.more += 1;
        }
    }

    fn list(&self) -> Option<String> {
        let named: Vec<_> = self.named.iter().map(|path| format!("{path:?}")).collect();
        let more = if self.more > 0 { format!(" and {} more", self.more) } else { String::new() };
        (!named.is_empty()).then(|| named.join(", ") + &more)
    }
}
