//! The marker of a *torn* path, whose content is incomplete.
//!
//! Two changes cannot be atomic: a patch in place, and the replacement of a directory that cannot be renamed. The
//! file `.NAME.cairn-torn` exists beside the path during both, and therefore outlives a kill. An agent moves a torn
//! path aside, a save refuses it, and a load that replaces the path removes the marker.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::FileFault;
use rustix::fs::Mode;
use rustix::process::geteuid;

use crate::{folder_of, sibling};

/// The end of the marker's name.
pub const TORN_SUFFIX: &str = ".cairn-torn";

/// Marks `path` as torn. The marker is durable only once its directory is synced.
pub fn mark(path: &Path) -> io::Result<()> {
    match File::create_new(marker(path)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Removes the marker of `path`, if there is one.
pub fn unmark(path: &Path) -> Result<(), FileFault> {
    let marker = marker(path);
    let removed = if is_marked(path) { fs::remove_file(&marker) } else { Ok(()) };
    removed.map_err(|error| FileFault::new("remove", &marker, &error))
}

/// Returns whether `path` is torn. In a sticky directory such as /tmp, the marker of a user who cannot replace the path
/// does not count.
pub fn is_marked(path: &Path) -> bool {
    let owner = |path: &Path| fs::symlink_metadata(path).ok().map(|about| about.uid());
    let Some(creator) = owner(&marker(path)) else { return false };
    let is_sticky = fs::metadata(folder_of(path)).is_ok_and(|about| about.mode() & Mode::SVTX.as_raw_mode() != 0);
    !is_sticky || [0, geteuid().as_raw()].contains(&creator) || owner(path) == Some(creator)
}

/// Fails if `path`, or the target of a link there, is torn.
pub fn check(path: &Path) -> Result<(), FileFault> {
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    // The annex may be that of another user.
    let [_, in_annex] = sibling::places(path, ".", TORN_SUFFIX);
    let found = if is_marked(path) { Some(marker(path)) } else { in_annex.exists().then_some(in_annex) };
    let Some(marker) = found else { return Ok(()) };
    let message = format!("{} is incomplete, because a load into it has not finished", path.display());
    let hint = format!("load it again with --force, or remove {} to use it as it is", marker.display());
    Err(FileFault::other(message).hint(hint))
}

fn marker(path: &Path) -> PathBuf {
    sibling(path, ".", TORN_SUFFIX)
}
