//! One inode in a listing.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::tree::extent::{self, Extent};
use cairn_client_files::tree::image::{Body, Entry, FileData, PAGE, Placed};
use cairn_client_files::tree::{Accounts, Attributes, EXTENTS_MAX, Found, modified};
use rangemap::RangeSet;
use rustix::fs::{FileType, Stat, Timespec, fstat};

use crate::content::pages_in;
use crate::cut_files::{FileKey, Written};
use crate::stamp::{self, FileStamp};
use crate::tracker::trace::Trace;

/// Time after a change by which the kernel has written it back. It begins after 30 s by default.
const WRITE_BACK_MAX: Duration = Duration::from_mins(10);

/// A directory, regular file or symbolic link.
#[derive(Debug)]
pub(super) struct Node {
    /// Its names, in the order of a walk.
    pub(super) paths: Vec<PathBuf>,
    /// The number of its names in the whole file system.
    pub(super) links: usize,
    pub(super) stamp: FileStamp,
    pub(super) modified: Timespec,
    pub(super) attributes: Attributes,
    /// A file has no runs here.
    pub(super) body: Body,
    pub(super) extents: Vec<Extent>,
    /// Its space on the disk.
    pub(super) blocks: u64,
}

impl Node {
    pub(super) fn read(found: &Found<'_>, accounts: &mut Accounts) -> io::Result<Self> {
        let stat = &found.stat;
        if found.kind() == FileType::Symlink {
            return Ok(Self::new(stat, Attributes::of(stat, accounts), Body::Symlink(found.target()?)));
        }
        let file = match found.open() {
            // Some lock files have the mode 0.
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied && found.kind().is_file() && stat.st_size == 0 =>
            {
                return Ok(Self::new(stat, Attributes::of(stat, accounts), Body::File { size: 0, runs: Vec::new() }));
            }
            opened => opened?,
        };
        let node = Self::new(stat, Attributes::read(&file, accounts)?, Body::Folder);
        let size = node.stamp.size;
        Ok(match found.kind() {
            FileType::Directory => node,
            _ => Self { body: Body::File { size, runs: Vec::new() }, extents: extent::of(&file, size), ..node },
        })
    }

    pub(super) fn of_folder(folder: &File, accounts: &mut Accounts) -> io::Result<Self> {
        Ok(Self::new(&fstat(folder)?, Attributes::read(folder, accounts)?, Body::Folder))
    }

    fn new(stat: &Stat, attributes: Attributes, body: Body) -> Self {
        let (stamp, modified) = (FileStamp::of(stat), modified(stat));
        Self {
            paths: Vec::new(),
            links: stat.st_nlink as usize,
            stamp,
            modified,
            attributes,
            body,
            extents: Vec::new(),
            blocks: u64::try_from(stat.st_blocks).unwrap_or(0),
        }
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self.body, Body::File { .. })
    }

    /// Takes the size and the times of the open file, in which these bytes were written. Returns `None` if anything else
    /// differs, or another process has written to it. The file must then be read again.
    pub(super) fn follow_writes(
        &mut self,
        file: &File,
        (bytes, trace): (&RangeSet<u64>, &Trace),
        accounts: &mut Accounts,
    ) -> Option<Written> {
        let now = Self::new(&fstat(file).ok()?, Attributes::read(file, accounts).ok()?, Body::Folder);
        let size = now.stamp.size;
        let is_explained = (now.stamp.inode, now.links, &now.attributes)
            == (self.stamp.inode, self.links, &self.attributes)
            && trace.explains(&self.stamp, &now.stamp)
            && size >= self.stamp.size
            && bytes.last()?.end <= size.next_multiple_of(PAGE)
            && (size == self.stamp.size || bytes.last()?.end >= size);
        if !is_explained {
            return None;
        }
        let mut has_grown = size > self.stamp.size;
        for bytes in bytes.iter() {
            has_grown |= self.add_data(bytes.start..bytes.end.min(size));
        }
        if has_grown && self.extents.len() >= EXTENTS_MAX || !has_grown && now.blocks != self.blocks {
            return None;
        }
        self.blocks = now.blocks;
        self.stamp = now.stamp;
        self.modified = now.modified;
        self.body = Body::File { size, runs: Vec::new() };
        let pages = bytes.iter().map(|bytes| bytes.start / PAGE..bytes.end.div_ceil(PAGE)).collect();
        Some(Written { entry: self.describe(self.paths.first()?), pages, has_grown })
    }

    /// Joins these bytes with the extents that they touch. Returns whether some of them were in none.
    fn add_data(&mut self, bytes: Range<u64>) -> bool {
        let end_of = |extent: &Extent| extent.offset + extent.length;
        let first = self.extents.partition_point(|extent| end_of(extent) < bytes.start);
        let places = first..self.extents.partition_point(|extent| extent.offset <= bytes.end);
        let touched = self.extents.get(places.clone()).unwrap_or_default();
        let offset = touched.iter().map(|extent| extent.offset).fold(bytes.start, u64::min);
        let joined = [Extent { offset, length: touched.iter().map(end_of).fold(bytes.end, u64::max) - offset }];
        !self.extents.splice(places, joined).eq(joined)
    }

    /// Returns whether this is a file whose write-back may still fail.
    pub(super) fn is_recent_file(&self) -> bool {
        self.is_file() && stamp::now().saturating_sub(self.stamp.changed) < WRITE_BACK_MAX
    }

    pub(super) fn has_unlisted_names(&self) -> bool {
        self.is_file() && self.links > self.paths.len()
    }

    pub(super) fn add_path(&mut self, path: &Path) {
        if let Err(at) = self.find(path) {
            self.paths.insert(at, path.to_owned());
        }
    }

    pub(super) fn remove_path(&mut self, path: &Path) {
        if let Ok(at) = self.find(path) {
            self.paths.remove(at);
        }
    }

    fn find(&self, path: &Path) -> Result<usize, usize> {
        self.paths.binary_search_by(|known| known.as_path().cmp(path))
    }

    /// Returns the entry for one of its paths, with its data.
    pub(super) fn entry(&self, path: &Path) -> Placed<FileKey> {
        let entry = self.describe(path);
        let data = entry.file().map(|_| FileData { key: (self.stamp.inode, 0), pages: pages_in(&self.extents) });
        (entry, data)
    }

    /// Returns the entry for one of its paths. All but the first are hard links.
    fn describe(&self, path: &Path) -> Entry {
        let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
        let first = self.paths.first().filter(|first| *first != path && self.body != Body::Folder);
        let body = first.map_or_else(|| self.body.clone(), |first| Body::Link(bytes(first)));
        Entry { path: bytes(path), modified: self.modified, attributes: self.attributes.clone(), body }
    }
}
