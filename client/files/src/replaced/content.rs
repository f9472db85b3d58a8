//! Moves the content of a directory that has an annex, because the directory itself cannot be renamed.
//!
//! ```text
//! PATH/* ──► .NAME.cairn-leaving ──► a replaced copy        a loaded directory/* ──► PATH
//! ```
//!
//! Both moves mark the path as torn, and leave it to their caller to remove the marker. After a kill, the next move out
//! continues with the same hidden directory, so that the previous content stays in one piece.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::Cause;

use super::relocate::{copy_metadata, relocate};
use super::{free_name, protected_name};
use crate::annex::{self, ANNEX, is_left_out};
use crate::tree::walk::open_root;
use crate::{rename_new, sibling, torn, tree};

/// The mode bits with which its owner can change a directory.
const OWNER_ALL: u32 = 0o700;

/// Returns whether [`move_out`] has anything to move.
pub(crate) fn is_there(path: &Path) -> bool {
    !annex::is_empty(path) || leaving_of(path).exists()
}

/// Works like [`move_out`] with the name that `choose` returns, and returns that name. An interrupted move ends in a
/// protected copy instead, because it may have been meant for one.
pub(crate) fn move_aside(path: &Path, choose: impl Fn(&Path) -> io::Result<PathBuf>) -> io::Result<PathBuf> {
    let aside = if leaving_of(path).exists() { protected_name(path)? } else { choose(path)? };
    move_out(path, &aside).map(|()| aside)
}

/// Durably moves the content of `path` to a directory with the unused name `to`. After an error, it is back in place.
pub(crate) fn move_out(path: &Path, to: &Path) -> io::Result<()> {
    let leaving = leaving_of(path);
    let is_resumed = torn::is_marked(path);
    if !is_resumed && leaving.exists() {
        return Err(io::Error::other(format!("{} is left from an interrupted load", leaving.display())));
    }
    let about = path.symlink_metadata()?;
    let names = names_in(path)?;
    mark(path)?;
    DirBuilder::new().recursive(true).mode(OWNER_ALL).create(&leaving)?;
    sync(&annex::folder_beside(path))?;
    // overlayfs moves a directory by a copy, so a kill can leave its name in both places.
    for earlier in names.iter().map(|name| leaving.join(name)).filter(|file| file.symlink_metadata().is_ok()) {
        rename_new(&earlier, &free_name(&earlier)?)?;
    }
    if let Err(error) = move_entries(path, &leaving, &names) {
        if !is_resumed && move_entries(&leaving, path, &names_in(&leaving)?).is_ok() {
            copy_metadata(path, path, &about);
            fs::remove_dir(&leaving)?;
            torn::unmark(path).map_err(io::Error::other)?;
        }
        return Err(error);
    }
    rename_new(&leaving, to)?;
    copy_metadata(path, to, &about);
    sync(&annex::folder_beside(path))
}

/// Durably gives the empty directory `path` the content and the metadata of `from`.
pub(crate) fn move_in(from: &Path, path: &Path) -> io::Result<()> {
    let (about, root) = (from.symlink_metadata()?, open_root(path)?);
    let mut names = names_in(from)?;
    // The version may come from a machine on which these entries were content.
    names.retain(|name| !is_left_out(&root, name) || name != ANNEX && !annex::is_empty(&from.join(name)));
    mark(path)?;
    move_entries(from, path, &names)?;
    copy_metadata(from, path, &about);
    sync(path)
}

fn leaving_of(path: &Path) -> PathBuf {
    sibling(path, ".", ".cairn-leaving")
}

fn mark(path: &Path) -> io::Result<()> {
    torn::mark(path).and_then(|()| sync(&annex::folder_beside(path)))
}

fn names_in(folder: &Path) -> io::Result<Vec<OsString>> {
    let root = open_root(folder)?;
    let mut names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !is_left_out(&root, name));
    Ok(names)
}

fn move_entries(from: &Path, to: &Path, names: &[OsString]) -> io::Result<()> {
    for folder in [from, to] {
        make_writable(folder, &folder.symlink_metadata()?)?;
    }
    for name in names {
        let failed = |error| io::Error::other(format!("cannot move {}: {}", name.display(), Cause(&error)));
        move_entry(from, to, name).map_err(failed)?;
    }
    sync(to).and_then(|()| sync(from))
}

/// A directory gets a new parent only if it is writable itself.
fn move_entry(from: &Path, to: &Path, name: &OsStr) -> io::Result<()> {
    let (old, new) = (from.join(name), to.join(name));
    let about = old.symlink_metadata()?;
    match relocate(&old, &new) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied && about.is_dir() => {
            make_writable(&old, &about)?;
            let moved = relocate(&old, &new);
            let restored = fs::set_permissions(if moved.is_ok() { &new } else { &old }, about.permissions());
            moved.and(restored)
        }
        moved => moved,
    }
}

fn make_writable(folder: &Path, about: &Metadata) -> io::Result<()> {
    match about.mode() & OWNER_ALL {
        OWNER_ALL => Ok(()),
        _ => fs::set_permissions(folder, Permissions::from_mode(about.mode() | OWNER_ALL)),
    }
}

fn sync(folder: &Path) -> io::Result<()> {
    tree::sync::sync(&File::open(folder)?)
}
