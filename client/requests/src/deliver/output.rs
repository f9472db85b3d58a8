//! The destination of a load, and the checks that it can take a version.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use cairn_client_files::annex::{folder_beside, is_empty};
use cairn_client_files::taken;
use cairn_client_files::tree::check_unmounted;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::segment::Kind;
use rustix::fs::{Access, AtFlags, CWD, accessat};

/// The destination of a load.
#[derive(Clone)]
pub enum Output {
    /// A file, or a directory if the segment is a tree. It appears atomically.
    File {
        /// The destination path.
        path: PathBuf,
        /// Replace what is at `path`. A file is overwritten, and a symbolic link is replaced, not followed. A tree
        /// also replaces a directory, which is kept as `PATH.replaced` unless it is the unmodified result of an
        /// earlier load. An empty directory is replaced even without `force`.
        force: bool,
        /// Create a hard link to the node's read-only copy instead of copying it. Not supported for trees.
        link: bool,
    },
    /// A stream. It receives only verified bytes, but may have received some when an error occurs.
    Stream(Arc<Mutex<dyn Write + Send>>),
}

impl Output {
    /// Creates an output that writes to `stream`.
    pub fn stream(stream: impl Write + Send + 'static) -> Self {
        Self::Stream(Arc::new(Mutex::new(stream)))
    }

    /// Returns whether the output is a hard link to the node's copy.
    pub(crate) fn is_link(&self) -> bool {
        matches!(self, Self::File { link: true, .. })
    }

    /// Checks that the output is writable, as far as that is possible in advance.
    pub(crate) fn check(&self, ranged: bool) -> Result<(), Fault> {
        let Self::File { path, force, link } = self else { return Ok(()) };
        if *link && ranged {
            return Err(Fault::invalid(
                "a link cannot be combined with a range",
                "omit either the link or the range",
            ));
        }
        let folder = &folder_beside(path);
        let hint = "create the directory first, or choose another path";
        match fs::metadata(folder) {
            Ok(there) if there.is_dir() => {
                let may = accessat(CWD, folder, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS);
                may.map_err(|error| FileFault::new("write to", folder, &error.into()))?;
            }
            Ok(_) => {
                return Err(FileFault::other(format!("{} is not a directory", folder.display())).hint(hint).into());
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(FileFault::new("write to", folder, &error).hint(hint).into());
            }
            Err(error) => return Err(FileFault::new("write to", folder, &error).into()),
        }
        match fs::symlink_metadata(path) {
            Ok(there) if !(*force || there.is_dir() && is_empty(path)) => Err(taken(path)),
            Ok(there) if !there.is_file() && !there.is_symlink() && !there.is_dir() => {
                let message = format!("{} is not a regular file and is not replaced", path.display());
                Err(Fault::invalid(message, "choose another path"))
            }
            Ok(_) => check_unmounted(path).map_err(|error| {
                let hint = "choose a path next to the mount point or inside it; a mount point cannot be replaced";
                FileFault::new("replace", path, &error).hint(hint).into()
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(FileFault::new("write to", path, &error).into()),
        }
    }

    /// Returns whether the validity of the output depends on the segment's kind.
    pub(crate) fn needs_kind(&self, ranged: bool) -> bool {
        matches!(self, Self::File { path, link, .. } if *link || ranged || is_folder(path))
    }

    /// Checks that a segment of this kind can be written to the output.
    pub(crate) fn check_kind(&self, kind: Kind, ranged: bool) -> Result<(), Fault> {
        let Self::File { path, link, .. } = self else { return Ok(()) };
        match kind {
            Kind::Tree if *link => {
                Err(Fault::invalid("a tree cannot be loaded as a link", "omit --link to load it as a directory"))
            }
            Kind::Tree if ranged => {
                let hint = "omit --range to load it as a directory, or use --out - to get a range of its tar stream";
                Err(Fault::invalid("a range of a tree cannot be loaded into a directory", hint))
            }
            Kind::File if is_folder(path) => {
                let message = format!("{} is a directory, but the segment is a file", path.display());
                Err(Fault::invalid(message, "choose another path"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether `path` is a directory or ends with a slash.
fn is_folder(path: &Path) -> bool {
    path.as_os_str().as_bytes().ends_with(b"/") || fs::symlink_metadata(path).is_ok_and(|there| there.is_dir())
}
