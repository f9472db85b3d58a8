//! The interfaces through which a version reads a cut, whether that comes from a mirror or from a tracker.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::path::Path;

use cairn_client_files::tree::image::{Entry, Placed};
use rangemap::RangeSet;

use crate::stamp::Inode;

/// A file's inode, and the number of earlier entries that have followed a link to it.
pub(crate) type FileKey = (Inode, u32);

/// The content of the files of a cut.
pub trait CutFiles {
    /// Fills `buffer` from this offset of a file.
    fn read(&self, file: Inode, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

/// Entries of a directory. Files have no runs yet.
pub(crate) type Entries<'a> = Box<dyn Iterator<Item = Placed<FileKey>> + 'a>;

/// A directory that knows which of its entries have changed.
pub trait RevisedFiles: CutFiles {
    /// Returns the differences since the last call.
    fn take_revision(&mut self) -> Revision;

    /// Returns all entries.
    fn entries(&self) -> Entries<'_>;

    /// Returns the entries of these inodes.
    fn entries_of(&self, inodes: &BTreeSet<Inode>) -> Vec<Placed<FileKey>>;
}

/// Such a directory whose bytes are only in the program's files.
pub trait ListedFiles: RevisedFiles {
    /// Returns the inode at a path relative to the root.
    fn inode_at(&self, path: &Path) -> Option<Inode>;

    /// Records that the files are durable, and have the bytes of the newest version.
    fn set_bytes_saved(&mut self);
}

/// The differences between two cuts of a directory.
#[derive(Debug, Default)]
pub struct Revision {
    /// Whether any entry may differ.
    pub(crate) is_whole: bool,
    /// Whether any byte may differ too.
    pub(crate) is_rewritten: bool,
    /// The paths that may be gone.
    pub(crate) paths: HashSet<Vec<u8>>,
    /// The inodes that are new, gone or changed.
    pub(crate) inodes: BTreeSet<Inode>,
    /// The files that were only written, unless they are also in `inodes`.
    pub(crate) written: HashMap<Inode, Written>,
    pub(crate) bytes: HashMap<Inode, RangeSet<u64>>,
}

/// A file with one name, in which pages were overwritten or added.
#[derive(Debug)]
pub(crate) struct Written {
    /// Its new entry, without runs.
    pub(crate) entry: Entry,
    pub(crate) pages: RangeSet<u64>,
    /// Whether it has become longer, or has new pages.
    pub(crate) has_grown: bool,
}
