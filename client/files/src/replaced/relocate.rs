//! Moves a directory that cannot be renamed.
//!
//! overlayfs refuses to rename a directory that comes from a container's image. Such a directory is rebuilt from hard
//! links under the new name, and removed only when that copy is complete and durable.

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Cause, FileFault};
use cairn_store::disk::open_regular;
use cairn_store::proc::descriptor_path;
use rustix::fs::{Access, AtFlags, CWD, XattrFlags, accessat, lgetxattr, llistxattr, lsetxattr};
use rustix::process::geteuid;

use crate::temporary::Folder;
use crate::tree::sync::sync_tree;
use crate::tree::walk::open_root;
use crate::tree::{Fingerprint, remove};
use crate::{rename_new, sync_folder_of, torn};

/// Maximum nesting depth of directories.
const DEPTH_MAX: u32 = 256;
/// The kernel's limit on an extended attribute and on the list of their names, in bytes.
const ATTRIBUTE_BYTES_MAX: usize = 1 << 16;

/// Moves `from` to the unused name `to` on the same file system.
///
/// If the process is killed, the content is complete under one of the names. A part of it may then remain at `from`,
/// which is marked as torn.
pub(crate) fn relocate(from: &Path, to: &Path) -> io::Result<()> {
    match rename_new(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices && fs::symlink_metadata(from)?.is_dir() => {}
        renamed => return renamed,
    }
    let before = Fingerprint::of(from)?;
    let copy = Folder::create(to)?;
    rebuild(from, &path_through(copy.opened()), DEPTH_MAX)?;
    sync_tree(copy.path(), copy.opened())?;
    if Fingerprint::of(from)? != before {
        return Err(io::Error::other("it cannot be renamed, and changed while it was copied"));
    }
    rename_new(copy.path(), to)?;
    let failed = |fault: FileFault| io::Error::other(fault.message);
    torn::mark(from)?;
    sync_folder_of(to).map_err(failed)?;
    remove(from).map_err(|error| {
        io::Error::new(error.kind(), format!("{}; its complete content is at {}", Cause(&error), to.display()))
    })?;
    sync_folder_of(from).and_then(|()| torn::unmark(from)).map_err(failed)
}

/// Returns a path to an open directory that stays valid if another user replaces the directory by a link.
pub(crate) fn path_through(folder: &File) -> PathBuf {
    descriptor_path(folder).join(".")
}

/// Fills the empty directory `to` with the content of `from`, which has at most `depth` levels.
fn rebuild(from: &Path, to: &Path, depth: u32) -> io::Result<()> {
    let opened = open_root(from)?;
    let from = &path_through(&opened);
    let about = opened.metadata()?;
    for entry in fs::read_dir(from)? {
        // Fail now, while the original is complete, if it cannot be removed later. The removal makes a user's own
        // directories writable, but not those of root, who may lack capabilities in a container.
        if about.uid() != geteuid().as_raw() || geteuid().is_root() {
            accessat(CWD, from, Access::WRITE_OK, AtFlags::EACCESS)?;
        }
        let entry = entry?;
        let new = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            let depth = depth.checked_sub(1);
            let too_deep = || io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep"));
            DirBuilder::new().mode(0o700).create(&new)?;
            rebuild(&entry.path(), &new, depth.ok_or_else(too_deep)?)?;
        } else {
            link_or_copy(&entry.path(), &new)?;
        }
    }
    copy_metadata(from, to, &about);
    Ok(())
}

/// Creates a hard link, or a copy if that is refused, as it usually is for a file of another user.
fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let Err(refused) = fs::hard_link(from, to) else { return Ok(()) };
    let about = fs::symlink_metadata(from)?;
    if about.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if !about.is_file() {
        return Err(refused);
    }
    // Another user may have replaced the file meanwhile. The copy gets the owner of the one that is read.
    let mut file = open_regular(from)?;
    let about = file.metadata()?;
    io::copy(&mut file, &mut File::options().write(true).create_new(true).mode(0o600).open(to)?)?;
    copy_metadata(from, to, &about);
    Ok(())
}

/// Copies the time, owner, extended attributes and mode, as far as this user may set them.
pub(crate) fn copy_metadata(from: &Path, to: &Path, about: &Metadata) {
    let _ = File::open(to).and_then(|file| file.set_modified(about.modified()?));
    let _ = lchown(to, None, Some(about.gid()));
    let is_same_owner = lchown(to, Some(about.uid()), None).is_ok();
    let mut names = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = llistxattr(from, names.as_mut_slice()).unwrap_or(0);
    names.truncate(length);
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        if let Ok(length) = lgetxattr(from, name, value.as_mut_slice()) {
            value.truncate(length);
            let _ = lsetxattr(to, name, &value, XattrFlags::empty());
        }
    }
    // A set-user-id program must not start to run as this user.
    let bits = if is_same_owner { 0o7777 } else { 0o1777 };
    let _ = fs::set_permissions(to, fs::Permissions::from_mode(about.mode() & bits));
}
