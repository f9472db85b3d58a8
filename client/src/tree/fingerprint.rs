//! Detects whether a directory is unmodified since it was loaded.
//!
//! A directory's fingerprint is stored in an extended attribute before it is published. As long as the fingerprint
//! matches, the directory holds only a saved version and can be removed without losing data.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{FileType, Stat, XattrFlags, fsetxattr, lgetxattr};

use super::walk::walk;

/// Name of the extended attribute.
const ATTRIBUTE: &str = "user.cairn.loaded";
/// Maximum number of entries in a directory that can be fingerprinted.
const ENTRIES_MAX: usize = 1_000_000;

/// Hash of the paths, types, sizes and modification times of all entries in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// Computes the fingerprint of a directory tree. Never follows links.
    #[allow(clippy::unnecessary_cast, reason = "the field types differ between architectures")]
    pub(crate) fn of(root: &Path) -> io::Result<Self> {
        if !fs::symlink_metadata(root)?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let mut hasher = blake3::Hasher::new();
        let mut count = 0_usize;
        let walked = walk(root, &mut |found| {
            let Stat { st_mode, st_size, st_mtime, st_mtime_nsec, .. } = *found.stat;
            let kind = FileType::from_raw_mode(st_mode);
            hasher.update(&found.path.len().to_le_bytes()).update(found.path);
            hasher.update(&kind.as_raw_mode().to_le_bytes());
            if kind != FileType::Directory {
                for number in [st_size as i64, st_mtime as i64, st_mtime_nsec as i64] {
                    hasher.update(&number.to_le_bytes());
                }
            }
            count += 1;
            if count > ENTRIES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        walked.map_err(|unread| unread.error)?;
        if count > ENTRIES_MAX {
            return Err(io::Error::other("the directory has too many entries"));
        }
        Ok(Self(hasher.finalize().into()))
    }

    /// Stores the fingerprint on the directory. Fails if the file system has no extended attributes.
    pub(crate) fn store(&self, folder: &OwnedFd) -> io::Result<()> {
        Ok(fsetxattr(folder, ATTRIBUTE, &self.0, XattrFlags::empty())?)
    }

    /// Reads the fingerprint stored on a directory.
    pub(crate) fn stored(folder: &Path) -> Option<Self> {
        let mut hash = [0; 32];
        let length = lgetxattr(folder, ATTRIBUTE, &mut hash).ok()?;
        (length == hash.len()).then_some(Self(hash))
    }
}
