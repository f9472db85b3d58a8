//! The entries that make up a state: a directory, or a single file with the side files of SQLite.

use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client_files::folder_of;
use cairn_client_files::sqlite::sidecars;
pub(super) use cairn_client_files::tree::ENTRIES_MAX;
use cairn_client_files::tree::extent::SPACE_BYTES;
use cairn_client_files::tree::walk::{followed, walk_names};
use cairn_client_files::tree::{Found, Selection, Unread, shown, size_above, walk_selected};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::limits::check_size;
use cairn_store::segment::{Kind, SIZE_MAX};

/// A state on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The absolute path.
    pub path: PathBuf,
    /// Whether the path is a file or a directory.
    pub kind: Kind,
    /// The entries of a directory that belong to the state.
    pub selection: Selection,
}

impl Source {
    /// Checks that the state is not too large for a version. Reads no file.
    pub fn check_size(&self) -> Result<(), Fault> {
        let size = match self.kind {
            Kind::Tree => size_above(&self.path, &self.selection, SIZE_MAX),
            Kind::File => self.path.symlink_metadata().ok().map(|file| file.len()),
        };
        Ok(check_size(self.path.display(), size.unwrap_or(0))?)
    }

    /// Returns the bytes of data in the state if they exceed `limit`. Holes do not count.
    pub fn data_above(&self, limit: u64) -> Option<u64> {
        if self.kind == Kind::Tree {
            return size_above(&self.path, &self.selection, limit);
        }
        let files = self.files().into_iter().filter_map(|path| path.symlink_metadata().ok());
        Some(files.map(|file| file.len().min(file.blocks() * SPACE_BYTES)).sum()).filter(|bytes| *bytes > limit)
    }

    /// Checks that the state has neither too many levels nor too many followed links. Reads no file.
    pub fn check_levels(&self) -> Result<(), Fault> {
        self.walk(&mut |_| ControlFlow::Continue(())).map_err(|unread| unread.into_fault(self.folder()))
    }

    /// Works like [`Source::check_levels`], and also checks that a cut can have all entries.
    pub fn check_entries(&self) -> Result<(), Fault> {
        let mut count = 1;
        let walked = self.walk(&mut |_| {
            count += 1;
            if count > ENTRIES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        walked.map_err(|unread| unread.into_fault(self.folder()))?;
        if count > ENTRIES_MAX { Err(self.too_many_entries()) } else { Ok(()) }
    }

    pub(super) fn too_many_entries(&self) -> Fault {
        FileFault::other(format!("{} has more than {ENTRIES_MAX} entries", self.path.display())).into()
    }

    /// Returns the directory to which the paths of entries are relative.
    pub(super) fn folder(&self) -> &Path {
        if self.kind == Kind::Tree { &self.path } else { folder_of(&self.path) }
    }

    /// Returns the full path of an entry. An empty path stands for the state itself.
    pub(super) fn path_of(&self, path: &[u8]) -> PathBuf {
        if path.is_empty() { self.path.clone() } else { self.folder().join(shown(path)) }
    }

    /// Returns the paths of a single file, its rollback journal and its write-ahead log.
    pub(super) fn files(&self) -> [PathBuf; 3] {
        let [journal, log, _index] = sidecars(&self.path);
        [self.path.clone(), journal, log]
    }

    /// Visits the entries in name order, without the directory itself, until `visit` breaks.
    pub(super) fn walk(&self, visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>) -> Result<(), Unread> {
        if self.kind == Kind::Tree {
            return walk_selected(&self.path, &self.selection, visit);
        }
        let files = self.files();
        walk_names(&followed(self.folder()), files.iter().filter_map(|path| path.file_name()), visit)
    }
}
