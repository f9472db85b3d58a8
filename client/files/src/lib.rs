//! Local files and directories. This file has the basic operations that the modules share.
//!
//! **Reading**
//! - [`source`]: a file that is checked for changes while it is read; [`tree`]: a directory as a tar stream or
//!   an image;
//! - [`writers`]: whether a file is open for writing; [`fcntl`]: the system calls for that;
//! - `shared_map`: a memory map, for probes of a file system;
//! - [`page_hashes`]: finds the pages that have changed;
//! - [`synced`]: recognises the state of an agent with `--sync`;
//! - [`given`]: checks the files that an operator gives as a state;
//! - [`sqlite`]: recognises databases and their side files.
//!
//! **Writing**, from the top layer down
//! - `atomic_file`: creates a file or a directory beside its destination, and then renames it;
//! - [`replaced`]: keeps the content that it replaces; [`excluded`]: carries the entries that no version has over to the
//!   new content;
//! - `temporary`: the names and the removal of temporary files; `torn`: marks a path whose content is incomplete;
//! - [`room`]: the free space that a copy may take;
//! - `sibling`: the names of such markers and copies; [`annex`]: their place if the parent is not writable;
//! - `write_behind`: keeps the disk's queue short.
//!
//! `blocking` runs such work on a thread that does not outlive its caller, and [`abandonable`] on one that may.

pub mod abandonable;
pub mod annex;
pub mod atomic_file;
pub mod blocking;
pub mod excluded;
pub mod fcntl;
pub mod given;
pub mod page_hashes;
pub mod replaced;
pub mod room;
pub mod shared_map;
pub mod sibling;
pub mod source;
pub mod sqlite;
pub mod synced;
pub mod temporary;
pub mod torn;
pub mod tree;
mod write_behind;
pub mod writers;

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Fault, FileFault};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

pub use sibling::sibling;

/// Size of the copy buffer, in bytes.
pub const BUFFER_BYTES: usize = 1 << 20;

/// A progress callback that receives the total number of bytes copied. Returning an error aborts the copy.
pub type Report<'a> = dyn FnMut(u64) -> io::Result<()> + 'a;

/// Divides `bytes` into parts of at most [`BUFFER_BYTES`].
pub fn parts(bytes: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    bytes.clone().step_by(BUFFER_BYTES).map(move |start| start..bytes.end.min(start + BUFFER_BYTES as u64))
}

/// Syncs the directory that contains `target`, or the annex that stands in for it.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_folder_of(target: &Path) -> Result<(), FileFault> {
    let folder = &annex::folder_beside(target);
    let synced = File::open(folder).and_then(|folder| tree::sync::sync(&folder));
    synced.map_err(|error| FileFault::new("sync", folder, &error))
}

/// Returns the error for a path that is in use.
pub fn taken(path: &Path) -> Fault {
    let hint = if fs::symlink_metadata(path).is_ok_and(|there| there.is_dir()) {
        // Strip a trailing slash.
        let name: PathBuf = path.components().collect();
        let kept = sibling(&name, "", ".replaced");
        format!("choose another path; with --force the directory is kept as {}", kept.display())
    } else {
        "choose another path; --force overwrites the file".to_owned()
    };
    Fault::invalid(format!("{} already exists", path.display()), hint)
}

/// Returns the directory that contains `path`.
pub fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Renames `from` to `to`, and fails if `to` exists.
pub fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems do not support the flag. Check first instead.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
            if fs::symlink_metadata(to).is_ok() {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            fs::rename(from, to)
        }
        done => Ok(done?),
    }
}
