//! The places of a patched copy's bytes, for an application on the same machine that reads them without a copy.
//!
//! The file of patches only grows, and a node with such applications merges no patches into a base. The places therefore
//! stay valid while both files are open.

use std::io;
use std::path::PathBuf;

use serde::Serialize;

use super::layout::Source;
use crate::disk::ReadAt;
use crate::disk::layout::Disk;
use crate::id::CopyId;

/// Maximum number of extents. A copy with more is faster to read as a stream.
const EXTENTS_MAX: usize = 64 << 10;

/// The content of a copy, as ranges of files.
#[derive(Debug, Serialize)]
pub struct Extents {
    /// The base and the file of patches.
    files: [PathBuf; 2],
    /// The extents in order: the length in bytes, the index of the file or `None` for zeros, and the offset in the file.
    extents: Vec<(u64, Option<u8>, u64)>,
}

impl Disk {
    /// Returns the extents of a copy. `None` if it is plain, or has too many. Any process may call this.
    pub fn extents(&self, copy: CopyId) -> io::Result<Option<Extents>> {
        let Some((position, content)) = self.open_to_verify(copy)?.patched else { return Ok(None) };
        let mut extents: Vec<(u64, Option<u8>, u64)> = Vec::new();
        for (bytes, source) in content.layout.extents(0..content.size()) {
            let (file, offset) = match source {
                Source::Base => (Some(0), bytes.start),
                Source::Patches(offset) => (Some(1), offset),
                Source::Hole => (None, bytes.start),
            };
            let added = bytes.end - bytes.start;
            match extents.last_mut() {
                Some((length, last, start)) if *last == file && *start + *length == offset => *length += added,
                _ => extents.push((added, file, offset)),
            }
            if extents.len() > EXTENTS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(Extents { files: [self.base(position.stack), self.patches(position.stack)], extents }))
    }
}
