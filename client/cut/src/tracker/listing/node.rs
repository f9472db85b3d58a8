//! One inode in a listing.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::tree::extent::{self, Extent};
use cairn_client_files::tree::image::{Body, Entry, FileData, PAGE, Placed};
use cairn_client_files::tree::{Accounts, Attributes, Found, modified};
use rangemap::RangeSet;
use rustix::fs::{FileType, Stat, Timespec, fstat};

use crate::content::pages_in;
use crate::cut_files::FileKey;
use crate::stamp::{self, FileStamp};
use crate::tracker::trace::Trace;

/// Time after a change by which the kernel has written it back. It begins after 30 s by default.
const WRITE_BACK_MAX: Duration = Duration::from_secs(10 * 60);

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
    /// Its space on the disk. A new hole lowers it.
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

    /// Returns whether these are some bytes of the file, and none of their pages is a hole.
    pub(super) fn has_data_at(&self, bytes: &RangeSet<u64>) -> bool {
        let has_data = |bytes: &Range<u64>| {
            let earlier = self.extents.get(..self.extents.partition_point(|extent| extent.offset <= bytes.start));
            earlier
                .and_then(<[Extent]>::last)
                .is_some_and(|extent| bytes.end <= (extent.offset + extent.length).next_multiple_of(PAGE))
        };
        !bytes.is_empty() && bytes.iter().all(has_data)
    }

    /// Takes the times of the open file, and returns the modification time. Returns `None` if anything else differs,
    /// or another process has written to it.
    pub(super) fn refresh_times(&mut self, file: &File, trace: &Trace, accounts: &mut Accounts) -> Option<Timespec> {
        let now = Self::new(&fstat(file).ok()?, Attributes::read(file, accounts).ok()?, Body::Folder);
        let shape = |node: &Self| (node.stamp.inode, node.stamp.size, node.links, node.blocks);
        (shape(&now) == shape(self) && now.attributes == self.attributes && trace.explains(&self.stamp, &now.stamp))
            .then(|| {
                self.stamp = now.stamp;
                self.modified = now.modified;
                now.modified
            })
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

    /// Returns the entry for one of its paths. All but the first are hard links.
    pub(super) fn entry(&self, path: &Path) -> Placed<FileKey> {
        let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
        let first = self.paths.first().filter(|first| *first != path && self.body != Body::Folder);
        let body = first.map_or_else(|| self.body.clone(), |first| Body::Link(bytes(first)));
        let entry = Entry { path: bytes(path), modified: self.modified, attributes: self.attributes.clone(), body };
        let data = entry.file().map(|_| FileData { key: (self.stamp.inode, 0), pages: pages_in(&self.extents) });
        (entry, data)
    }
}
