//! Cuts in the middle of an SQLite commit over attached databases.
//!
//! During such a commit, each database's journal ends in the absolute path of a *super-journal*. SQLite rolls the journals
//! back while that file exists, and deletes it to commit. At another path it would miss the file, and keep half of the
//! transaction. While a cut has the super-journal, its version therefore has a zero in place of each journal's last byte.
//! That spoils the reference, and leaves an ordinary journal, which is rolled back at any path.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use cairn_client_files::sqlite::{JOURNAL, database_of_super_journal, super_journal_in};
use cairn_client_files::tree::image::Entry;

use super::cut_files::CutFiles;
use super::stamp::Inode;

/// Number of bytes at the end of a journal that hold the longest path and the fields after it.
const TAIL_BYTES: u64 = 8192;

/// The files of a directory that are named like journals.
#[derive(Debug, Default)]
pub(super) struct Journals {
    /// The size of each rollback journal, in bytes.
    sizes: BTreeMap<Inode, u64>,
    /// The file name of each super-journal. SQLite makes it unique with a random number.
    supers: BTreeMap<Inode, Vec<u8>>,
}

impl Journals {
    /// Adds an entry, if it is a journal.
    pub(super) fn add(&mut self, entry: &Entry, inode: Inode) {
        let Some((size, _)) = entry.file() else { return };
        if entry.path.ends_with(JOURNAL.as_bytes()) {
            self.sizes.insert(inode, size);
        } else if database_of_super_journal(&entry.path).is_some() {
            self.supers.insert(inode, file_name(&entry.path).to_vec());
        }
    }

    pub(super) fn remove(&mut self, inode: Inode) {
        self.sizes.remove(&inode);
        self.supers.remove(&inode);
    }

    /// Returns the journals whose super-journal exists.
    pub(super) fn uncommitted(&self, files: &dyn CutFiles) -> io::Result<BTreeSet<Inode>> {
        let mut found = BTreeSet::new();
        for (inode, size) in self.sizes.iter().filter(|(_, size)| **size > 0 && !self.supers.is_empty()) {
            let mut tail = vec![0; TAIL_BYTES.min(*size) as usize];
            match files.read(*inode, &mut tail, size.saturating_sub(TAIL_BYTES)) {
                // Only a listing that is not frozen can be outdated, and that is no cut.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => continue,
                read => read?,
            }
            if super_journal_in(&tail).is_some_and(|path| self.supers.values().any(|name| name == file_name(path))) {
                found.insert(*inode);
            }
        }
        Ok(found)
    }
}

fn file_name(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or(path)
}
