//! Detects whether a directory is unmodified since it was loaded.
//!
//! A directory's fingerprint is stored in an extended attribute before it is published. As long as the fingerprint
//! matches, the directory holds only a saved version and can be removed without losing data.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{FileType, Stat, XattrFlags, fsetxattr, lgetxattr};

use super::ENTRIES_MAX;
use super::extended::read_values;
use super::selection::Selection;
use super::walk::{Found, walk_selected};

/// Name of the extended attribute.
const ATTRIBUTE: &str = "user.cairn.loaded";

/// Hash of the paths, modes, owners, extended attributes, sizes and modification times of all entries in a directory.
/// Like a saved version, it ignores sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// Computes the fingerprint of a directory tree. Never follows links.
    pub(crate) fn of(root: &Path) -> io::Result<Self> {
        Self::of_selected(root, &Selection::default())
    }

    /// Returns whether a directory has this fingerprint, with or without the entries that `selection` excludes.
    pub(crate) fn describes(self, root: &Path, selection: &Selection) -> bool {
        let matches = |selection: &Selection| Self::of_selected(root, selection).is_ok_and(|now| now == self);
        !selection.exclude.is_empty() && matches(&selection.without_links()) || matches(&Selection::default())
    }

    fn of_selected(root: &Path, selection: &Selection) -> io::Result<Self> {
        if !fs::symlink_metadata(root)?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let mut hasher = blake3::Hasher::new();
        let mut count = 0_usize;
        let walked = walk_selected(root, selection, &mut |found| {
            add(&mut hasher, found);
            count += 1;
            if count > ENTRIES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        walked.map_err(|unread| unread.error)?;
        if count > ENTRIES_MAX {
            return Err(io::Error::other("the directory has too many entries"));
        }
        Ok(Self(hasher.finalize().into()))
    }

    /// Computes the fingerprint of a directory that was just loaded, and stores it there if the file system has extended
    /// attributes. `opened` is that directory.
    pub fn record(folder: &Path, opened: &OwnedFd) -> Option<Self> {
        let fingerprint = Self::of(folder).ok()?;
        if let Err(error) = fsetxattr(opened, ATTRIBUTE, &fingerprint.0, XattrFlags::empty()) {
            tracing::debug!(%error, "cannot store the fingerprint in an extended attribute");
        }
        Some(fingerprint)
    }

    /// Reads the fingerprint stored on a directory.
    pub(crate) fn stored(folder: &Path) -> Option<Self> {
        let mut hash = [0; 32];
        let length = lgetxattr(folder, ATTRIBUTE, &mut hash).ok()?;
        (length == hash.len()).then_some(Self(hash))
    }
}

/// Returns whether a directory was loaded, and has since gained at most entries that `selection` excludes. Returns
/// false on a file system without extended attributes.
pub fn is_as_loaded(folder: &Path, selection: &Selection) -> bool {
    Fingerprint::stored(folder).is_some_and(|stored| stored.describes(folder, selection))
}

#[allow(clippy::unnecessary_cast, reason = "the field types differ between architectures")]
fn add(hasher: &mut blake3::Hasher, found: &Found<'_>) {
    let Stat { st_mode, st_uid, st_gid, st_size, st_mtime, st_mtime_nsec, .. } = found.stat;
    hasher.update(&found.path.len().to_le_bytes()).update(found.path);
    for number in [st_mode, st_uid, st_gid] {
        hasher.update(&number.to_le_bytes());
    }
    if found.kind() != FileType::Directory {
        for number in [st_size as i64, st_mtime as i64, st_mtime_nsec as i64] {
            hasher.update(&number.to_le_bytes());
        }
    }
    // An entry that cannot be read counts as having no extended attributes.
    let values = match found.kind() {
        FileType::Directory | FileType::RegularFile => found.open().and_then(|file| read_values(file.as_fd())).ok(),
        _ => None,
    };
    let values = values.unwrap_or_default();
    hasher.update(&values.len().to_le_bytes());
    for bytes in values.iter().flat_map(|(name, value)| [name, value]) {
        hasher.update(&bytes.len().to_le_bytes()).update(bytes);
    }
}
