//! Prepares a state on overlayfs for a mount.
//!
//! The first change to a file of a lower layer copies it up. If the file has several names, the changed name becomes a
//! file of its own, with another inode number. The mount has one node for all those names, so it could change the
//! wrong one. Such files are therefore copied up beforehand.

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_client_files::tree::{Found, Selection, open_root, walk_selected};
use cairn_store::disk::FsType;
use cairn_store::proc::descriptor_path;
use rustix::fs::OFlags;

use super::descriptors::reopen;

/// Copies up the files with several names in the directory `path`, if that is on overlayfs.
pub fn copy_up_links(path: &Path, selection: &Selection) -> io::Result<()> {
    if FsType::of(open_root(path)?)? != FsType::Overlay {
        return Ok(());
    }
    let mut copied = Ok(());
    walk_selected(path, selection, &mut |found: &Found<'_>| {
        if let Some(Ok(file)) = found.kind().is_file().then(|| found.open()) {
            copied = copy_up_if_linked(&file);
        }
        if copied.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    copied
}

fn copy_up_if_linked(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    // Opening leaves the times as they are, so the file does not count as changed.
    if metadata.nlink() == 1 || reopen(file, OFlags::WRONLY | OFlags::NONBLOCK).is_ok() {
        return Ok(());
    }
    match fs::set_permissions(descriptor_path(file), metadata.permissions()) {
        // The mount cannot change this file either.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        copied => copied,
    }
}
