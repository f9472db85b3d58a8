//! Finds the entries that other processes create, remove or replace, where no watch reports them.
//!
//! The command's own change of a directory explains its new times. Its names are therefore compared with the listing.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::Dir;

use super::{Body, Listing, subtree};

impl Listing {
    /// Returns the paths in the changed directories that differ from the listing, outside the command's `own` paths.
    /// Excluded entries are among them, because they are never listed.
    pub(super) fn unexplained_names(&self, own: &BTreeSet<PathBuf>) -> io::Result<Vec<PathBuf>> {
        let is_own = |path: &Path| path.ancestors().any(|above| own.contains(above));
        let changed = self.recorded.iter().filter_map(|inode| self.nodes.get(inode));
        let folders = changed.filter(|node| node.body == Body::Folder).filter_map(|node| node.paths.first());
        let mut unexplained = Vec::new();
        for folder in folders.filter(|folder| !is_own(folder)) {
            let entries = self.children(folder)?;
            unexplained.extend(entries.into_iter().filter(|path| !is_own(path) && !self.is_listed_entry(path)));
        }
        Ok(unexplained)
    }

    /// Returns the direct entries that a directory has on the disk or in the listing.
    fn children(&self, folder: &Path) -> io::Result<BTreeSet<PathBuf>> {
        let mut paths: BTreeSet<PathBuf> =
            subtree(&self.paths, folder).into_iter().filter(|path| path.parent() == Some(folder)).collect();
        for entry in Dir::read_from(self.open(folder)?)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            paths.extend((name != "." && name != "..").then(|| folder.join(name)));
        }
        Ok(paths)
    }

    /// Returns whether the entry at `path` is the listed one. overlayfs can give that another number.
    fn is_listed_entry(&self, path: &Path) -> bool {
        self.stamps(path).is_some_and(|(listed, now)| now.inode == listed.inode || now.changed == listed.changed)
    }
}
