//! A new owner's knowledge of the version that it has loaded.
//!
//! The load has hashed each page while it verified it. The first cut therefore copies and sends only the pages that have
//! another hash. No file time is trusted for this: a wrong guess about a file only makes the cut copy it.

use std::collections::HashMap;

use cairn_client_files::page_hashes::PageHashes;
use cairn_client_files::tree::image::{Index, PAGE, Run};
use cairn_store::digest::Digest;
use rustix::fs::lstat;

use crate::source::Source;
use crate::stamp::{self, Inode};

/// Size of the smallest file whose unchanged pages stay out of the mirror, in bytes.
const FILE_BYTES_MIN: u64 = 256 << 10;

/// The pages of a loaded version, and the files that have received them.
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
#[derive(Debug)]
pub(crate) struct LoadedFile {
    /// Empty for a single file.
    pub(crate) path: Vec<u8>,
    pub(crate) runs: Vec<Run>,
}

impl LoadedPages {
    /// Finds the large files of the image with this `index`, or else the single file. Call this before the program starts.
    pub fn find(source: &Source, (digest, size): (Digest, u64), hashes: PageHashes, index: Option<&Index>) -> Self {
        let whole = [Run { page: 0, count: size.div_ceil(PAGE), at: 0 }];
        let single = index.is_none().then_some((&[][..], (size, &whole[..])));
        let entries = index.into_iter().flat_map(Index::entries);
        let all = entries.filter_map(|entry| Some((entry.path.as_slice(), entry.file()?))).chain(single);
        let files = all.filter(|(_, (size, _))| *size >= FILE_BYTES_MIN).filter_map(|(path, (_, runs))| {
            let inode = stamp::inode(&lstat(source.path_of(path)).ok()?);
            Some((inode, LoadedFile { path: path.into(), runs: runs.into() }))
        });
        Self { digest, size, hashes, files: files.collect() }
    }
}
