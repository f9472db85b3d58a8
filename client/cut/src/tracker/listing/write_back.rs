//! Makes the listed files durable, and finds the writes that the disk has lost.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use cairn_client_files::tree::image::Body;
use cairn_client_files::tree::sync::SYNCED_ALONE_MAX;
use cairn_store::disk::{FsType, take_write_error};
use rustix::fs::syncfs;

use super::Listing;
use super::node::Node;
use crate::stamp::Inode;

impl Listing {
    /// Makes the entries durable that have changed since the last call.
    pub fn sync(&mut self) -> io::Result<()> {
        self.close_files();
        let mut is_complete = self.unsynced.len() <= SYNCED_ALONE_MAX;
        let nodes = self.unsynced.iter().filter_map(|inode| self.nodes.get(inode));
        for path in nodes.filter(|node| !matches!(node.body, Body::Symlink(_))).filter_map(|node| node.paths.first())
        {
            match is_complete.then(|| self.open(path).map(|file| file.sync_all())) {
                // Some file systems cannot sync a directory.
                Some(Ok(Err(error))) if error.kind() != ErrorKind::InvalidInput => return Err(error),
                Some(Ok(_)) => {}
                // The program has renamed or removed the entry since the cut.
                _ => is_complete = false,
            }
        }
        if !is_complete {
            syncfs(&self.root)?;
        }
        self.unsynced.clear();
        self.unchecked = HashSet::new();
        Ok(())
    }

    /// Fails if the disk has lost a write to a changed file, so that a cut may have read other bytes. Unlike
    /// [`Listing::sync`], it does not wait for the disk, except on overlayfs, which passes errors only to an fsync.
    pub fn check_writes(&mut self) -> io::Result<()> {
        let is_overlay = FsType::of(&self.root)? == FsType::Overlay;
        let check = if is_overlay { File::sync_data } else { take_write_error };
        let mut opened = std::mem::take(&mut self.opened);
        for (inode, path) in self.unchecked.iter().filter_map(|inode| Some((inode, self.path_of(*inode)?))) {
            match opened.remove(inode).map_or_else(|| self.open(path), Ok) {
                Ok(file) => check(&file)?,
                Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => return Err(error),
                // The program has renamed the file since the cut. The next cut checks it at its new path.
                Err(_) => {}
            }
        }
        self.unchecked = HashSet::new();
        Ok(())
    }

    /// Records that a cut reads unchanged files too, so that [`Listing::check_writes`] covers them.
    pub fn set_read_whole(&mut self) {
        self.unchecked.extend(self.nodes.iter().filter(|(_, node)| node.is_recent_file()).map(|(inode, _)| inode));
    }

    /// Fails if the disk has lost a recent write to this file. The kernel forgets the error with the cached inode.
    pub(crate) fn check_recent_write(&self, path: &Path, inode: Inode) -> io::Result<()> {
        match self.nodes.get(&inode).is_some_and(Node::is_recent_file).then(|| self.open(path)) {
            Some(Ok(file)) => take_write_error(&file),
            _ => Ok(()),
        }
    }
}
