//! An agent's knowledge of the version on which it starts: from the load of that version, or from its own last run.
//!
//! The first cut copies and sends only the pages that have another hash. After a load, it reads every file, and a wrong
//! guess about a file only makes it copy that one. After a stop, it also trusts the stamps as it does between two cuts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client_files::page_hashes::PageHashes;
use cairn_client_files::tree::Attributes;
use cairn_client_files::tree::extent::Extent;
use cairn_client_files::tree::image::{Index, PAGE, Run};
use cairn_store::digest::Digest;
use rustix::fs::lstat;
use serde::{Deserialize, Serialize};

use crate::content::Content;
use crate::pages::Pages;
use crate::source::Source;
use crate::stamp::{self, FileStamp, Inode};

/// The pages of a version, and the files that have them.
#[derive(Debug)]
pub struct LoadedPages {
    /// The version's digest.
    pub digest: Digest,
    /// Its size, in bytes.
    pub size: u64,
    pub(crate) hashes: PageHashes,
    pub(crate) files: HashMap<Inode, LoadedFile>,
}

/// The place of a file in that version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LoadedFile {
    /// Empty for a single file.
    pub(crate) path: Vec<u8>,
    pub(crate) size: u64,
    pub(crate) runs: Vec<Run>,
    /// `None` if the file must be read.
    pub(crate) proof: Option<Proof>,
    pub(crate) hides_changes: bool,
}

/// The evidence that a file has exactly its pages of the version.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Proof {
    /// The settled stamp from before the last read.
    pub(crate) stamp: FileStamp,
    /// The time of the last complete read, since 1970.
    pub(crate) audited_at: Duration,
}

impl LoadedPages {
    /// Finds the files of the image with this `index`, or else the single file. Call this before the program starts.
    pub fn find(source: &Source, version: (Digest, u64), hashes: PageHashes, index: Option<&Index>) -> Self {
        let (_, size) = version;
        let whole = [Run { page: 0, count: size.div_ceil(PAGE), at: 0 }];
        let single = index.is_none().then_some((&[][..], (size, &whole[..])));
        let entries = index.into_iter().flat_map(Index::entries);
        let all = entries.filter_map(|entry| Some((entry.path.as_slice(), entry.file()?))).chain(single);
        let files = all.map(|(path, (size, runs))| LoadedFile {
            path: path.into(),
            size,
            runs: runs.into(),
            proof: None,
            hides_changes: false,
        });
        Self::of_files(source, version, hashes, files)
    }

    pub(crate) fn of_files(
        source: &Source,
        (digest, size): (Digest, u64),
        hashes: PageHashes,
        files: impl Iterator<Item = LoadedFile>,
    ) -> Self {
        let files = files.filter_map(|file| Some((stamp::inode(&lstat(source.path_of(&file.path)).ok()?), file)));
        Self { digest, size, hashes, files: files.collect() }
    }

    /// Returns the content of a file before its first read, if the version has that file.
    pub(crate) fn content_of(&self, inode: Inode, attributes: &Arc<Attributes>) -> Option<Content> {
        let LoadedFile { size, ref runs, proof, hides_changes, .. } = *self.files.get(&inode)?;
        let data = runs.iter().map(|run| run.bytes(size));
        let mut content = Content::new(Arc::clone(attributes));
        content.extents = data.map(|bytes| Extent { offset: bytes.start, length: bytes.count() as u64 }).collect();
        content.pages = Pages::of_runs(size, runs, &self.hashes);
        content.hides_changes = hides_changes;
        if let Some(Proof { stamp, audited_at }) = proof
            && let Some(audited_at) =
                stamp::now().checked_sub(audited_at).and_then(|age| Instant::now().checked_sub(age))
        {
            // A device may get another number at a boot.
            content.stored_stamp = Some(FileStamp { inode: (inode.0, stamp.inode.1), ..stamp });
            content.read_whole_at = audited_at;
        }
        Some(content)
    }
}
