//! Packing a directory into a tar stream. Entries are written depth first in name order, so the same tree always
//! produces the same bytes.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Fault, FileFault};
use rustix::fs::{FileType, fstat};
use tar::EntryType;

use super::accounts::Accounts;
use super::attributes::Attributes;
use super::changes::{Comparison, Content, EntryStamp, PackedState, Records};
use super::entry::shown;
use super::extent::{self, Data};
use super::header::{Head, modified};
use super::selection::Selection;
use super::stream::TarStream;
use super::walk::{Found, Unread, followed, open_root, walk_selected};
use super::warnings::Warnings;
use crate::sqlite::Databases;
use crate::{BUFFER_BYTES, Report};

/// A callback that returns a snapshot of a database, open for reading, or `None` to pack the file as is.
pub type Snapshot<'a> = dyn FnMut(&Path, &File) -> Result<Option<File>, Fault> + 'a;

/// Packs the directory `root` into `target`. Fails if its contents change meanwhile, except by appending to a file.
pub fn pack(root: &Path, target: &File, target_path: &Path, report: &mut Report<'_>) -> Result<(), Fault> {
    pack_with(&followed(root), &Selection::default(), target, target_path, report, &mut |_, _| Ok(None)).map(drop)
}

/// Works like [`pack`] for the selected entries, and returns warnings for the user. Packs snapshots in place of
/// databases and omits their sidecars. These files may change meanwhile. `root` must not be a symbolic link.
#[doc(hidden)]
pub fn pack_with(
    root: &Path,
    selection: &Selection,
    target: &File,
    target_path: &Path,
    report: &mut Report<'_>,
    snapshot: &mut Snapshot<'_>,
) -> Result<Vec<String>, Fault> {
    let mut packer = Packer {
        root: Root(root),
        selection,
        target: target_path,
        stream: TarStream::new(target),
        report,
        snapshot,
        databases: Databases::default(),
        done: 0,
        links: HashMap::new(),
        accounts: Accounts::default(),
        records: Records::default(),
        warnings: Warnings::default(),
        buffer: vec![0; BUFFER_BYTES],
    };
    packer.folder(open_root(root), b"")?;
    packer.walk(Packer::entry)?;
    packer.walk(Packer::compare)?;
    if let Some(path) = packer.records.finish() {
        return Err(packer.root.changed(&path));
    }
    packer.stream.finish().map_err(|error| FileFault::new("write to", target_path, &error))?;
    Ok(packer.warnings.messages(root))
}

struct Packer<'a, 'r, 's> {
    root: Root<'a>,
    selection: &'a Selection,
    target: &'a Path,
    stream: TarStream<'a>,
    report: &'a mut Report<'r>,
    snapshot: &'a mut Snapshot<'s>,
    /// Databases that were packed as snapshots.
    databases: Databases,
    /// Bytes of file data packed so far.
    done: u64,
    /// For each hard-linked inode, its first path and the number of names not yet reached.
    links: HashMap<(u64, u64), (Vec<u8>, u64)>,
    accounts: Accounts,
    records: Records,
    warnings: Warnings,
    buffer: Vec<u8>,
}

impl Packer<'_, '_, '_> {
    /// Calls `visit` for each selected entry that is not the sidecar of a database.
    fn walk(&mut self, visit: fn(&mut Self, &Found<'_>) -> Result<(), Fault>) -> Result<(), Fault> {
        let (root, selection, mut visited) = (self.root, self.selection, Ok(()));
        let walked = walk_selected(root.0, selection, &mut |found| {
            if found.kind() == FileType::Directory || !self.databases.own(found.path) {
                visited = visit(self, found);
            }
            if visited.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.map_err(|unread| root.unread(unread))?;
        visited
    }

    /// Packs an entry, and records its state.
    fn entry(&mut self, found: &Found<'_>) -> Result<(), Fault> {
        let state = match found.kind() {
            FileType::Directory => self.folder(found.open(), found.path)?,
            FileType::RegularFile | FileType::Symlink if self.hard_link(found)? => {
                PackedState::Inode(found.stat.st_ino)
            }
            FileType::RegularFile => self.file(found)?,
            FileType::Symlink => self.symlink(found)?,
            kind => return Err(unsupported(&self.root.join(found.path), kind)),
        };
        self.records.add(found, state);
        Ok(())
    }

    /// Checks that an entry is still as it was packed.
    fn compare(&mut self, found: &Found<'_>) -> Result<(), Fault> {
        let change = self.records.compare(found, self.databases.contains(found.path), &mut self.buffer);
        match change.map_err(self.root.failed(found.path))? {
            Comparison::None => {}
            Comparison::Appended => self.warnings.appended.add(found.relative()),
            Comparison::Other(path) => return Err(self.root.changed(&path)),
        }
        Ok(())
    }

    fn folder(&mut self, opened: io::Result<File>, path: &[u8]) -> Result<PackedState, Fault> {
        let failed = self.root.failed(path);
        let folder = opened.map_err(&failed)?;
        let stat = fstat(&folder).map_err(|error| failed(error.into()))?;
        let attributes = Attributes::read(&folder, &mut self.accounts).map_err(&failed)?;
        self.write(path, |stream| stream.folder(path, modified(&stat), &attributes))?;
        Ok(PackedState::Inode(stat.st_ino))
    }

    fn symlink(&mut self, found: &Found<'_>) -> Result<PackedState, Fault> {
        let target = found.target().map_err(self.root.failed(found.path))?;
        if found.leads_out(&target) {
            self.warnings.outside.add(found.relative());
        }
        self.link(EntryType::Symlink, found, &target)?;
        Ok(PackedState::Link(EntryStamp::of(&found.stat)))
    }

    /// Writes a hard link entry if the inode was already packed under another name. Returns whether it did.
    fn hard_link(&mut self, found: &Found<'_>) -> Result<bool, Fault> {
        #[allow(clippy::useless_conversion, reason = "the field type differs between architectures")]
        let more = u64::from(found.stat.st_nlink).saturating_sub(1);
        // A followed link is not one of the inode's names.
        if more == 0 || found.is_followed() {
            return Ok(false);
        }
        let inode = (found.stat.st_dev, found.stat.st_ino);
        let Some((first, left)) = self.links.get_mut(&inode) else {
            self.links.insert(inode, (found.path.to_vec(), more));
            return Ok(false);
        };
        let first = first.clone();
        *left = left.saturating_sub(1);
        if *left == 0 {
            self.links.remove(&inode);
        }
        self.link(EntryType::Link, found, &first)?;
        Ok(true)
    }

    fn link(&mut self, kind: EntryType, found: &Found<'_>, target: &[u8]) -> Result<(), Fault> {
        let attributes = Attributes::of(&found.stat, &mut self.accounts);
        self.write(found.path, |stream| stream.link(kind, found.path, modified(&found.stat), &attributes, target))
    }

    fn file(&mut self, found: &Found<'_>) -> Result<PackedState, Fault> {
        let (path, failed) = (found.path, self.root.failed(found.path));
        let file = found.open().map_err(&failed)?;
        let stat = fstat(&file).map_err(|error| failed(error.into()))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(self.root.changed(path));
        }
        let attributes = Attributes::read(&file, &mut self.accounts).map_err(&failed)?;
        let head = Head::new(EntryType::Regular, path, modified(&stat), &attributes);
        if let Some(snapshot) = (self.snapshot)(&self.root.join(path), &file)? {
            self.databases.insert(path);
            self.bytes(&snapshot, snapshot.metadata().map_err(&failed)?.len(), head)?;
            return Ok(PackedState::Snapshot);
        }
        let content = self.bytes(&file, u64::try_from(stat.st_size).unwrap_or(0), head)?;
        Ok(PackedState::File(EntryStamp::of(&stat), content))
    }

    /// Writes the header and the first `size` bytes of a file.
    fn bytes(&mut self, file: &File, size: u64, head: Head<'_>) -> Result<Content, Fault> {
        let (path, failed) = (head.path, self.root.failed(head.path));
        let extents = extent::of(file, size);
        let is_sparse = extent::has_holes(&extents, size);
        self.write(path, |stream| stream.begin_file(head, size, &extents))?;
        let (mut data, mut buffer) = (Data::new(file, extents), std::mem::take(&mut self.buffer));
        while let bytes @ [_, ..] = data.next(&mut buffer).map_err(&failed)? {
            self.done += bytes.len() as u64;
            self.write(path, |stream| stream.write(bytes))?;
        }
        self.buffer = buffer;
        self.stream.end_file().map_err(|error| FileFault::new("write to", self.target, &error))?;
        Ok(Content { hash: data.hash(), is_sparse })
    }

    /// Writes a part of the entry at `path`, and reports the progress.
    fn write(&mut self, path: &[u8], write: impl FnOnce(&mut TarStream<'_>) -> io::Result<()>) -> Result<(), Fault> {
        write(&mut self.stream).map_err(|error| FileFault::new("write to", self.target, &error))?;
        (self.report)(self.done).map_err(self.root.failed(path))
    }
}

/// Returns the error for an entry that is neither a directory, a file nor a link.
fn unsupported(path: &Path, kind: FileType) -> Fault {
    let what = if kind == FileType::Fifo { "pipe" } else { "device" };
    let message = format!("{} is a {what}: only directories, files and links can be saved", path.display());
    Fault::invalid(message, "remove it, or leave it out with --exclude")
}

/// The path of the directory, from which errors about its entries are made.
#[derive(Clone, Copy)]
struct Root<'a>(&'a Path);

impl Root<'_> {
    fn join(self, path: &[u8]) -> PathBuf {
        if path.is_empty() { self.0.to_owned() } else { self.0.join(shown(path)) }
    }

    fn changed(self, path: &[u8]) -> Fault {
        let message = format!("{} changed while it was read", self.join(path).display());
        FileFault::other(message)
            .hint("save it while nothing is writing to it, or leave it out with --exclude")
            .into()
    }

    /// Returns a function that converts an error from reading `path`.
    fn failed(self, path: &[u8]) -> impl Fn(io::Error) -> Fault {
        move |error| match error.kind() {
            // The entry existed when its directory was listed, or the file was longer when it was opened.
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof if !path.is_empty() => self.changed(path),
            _ => FileFault::new("read", &self.join(path), &error).into(),
        }
    }

    fn unread(self, unread: Unread) -> Fault {
        match unread.hint {
            Some(_) => unread.into_fault(self.0),
            None => self.failed(&unread.path)(unread.error),
        }
    }
}
