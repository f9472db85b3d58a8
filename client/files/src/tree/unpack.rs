//! Unpacking a tar stream into a directory. Each entry is created by its bare name in an open directory that the
//! unpacker created itself, so no stream can reach anything outside.
//!
//! The root gets its mode and owner last. If it is private until then, no other user can interfere, although the
//! entries in it may already belong to one.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Cause, FileFault};
use rustix::fs::{
    AtFlags, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, futimens, linkat, mkdirat, openat, symlinkat, utimensat,
};
use tar::Archive;

use super::attributes::{Attributes, Restorer};
use super::entry::{Entry, Extras, What, bad, shown};
use super::extent::{self, Extent};
use super::owner::Owner;
use super::{DEPTH_MAX, appendix};
use crate::BUFFER_BYTES;
use crate::write_behind::WriteBehind;

/// Unpacks `stream` into the empty directory `root`. `root_path` is used in error messages.
pub fn unpack(stream: &mut dyn Read, root: &OwnedFd, root_path: &Path) -> Result<(), FileFault> {
    unpack_as(stream, root, root_path, Owner::default())
}

/// Works like [`unpack`], and gives all entries to `owner`.
pub fn unpack_as(stream: &mut dyn Read, root: &OwnedFd, root_path: &Path, owner: Owner) -> Result<(), FileFault> {
    let root = root.try_clone().map_err(|error| FileFault::new("write to", root_path, &error))?;
    let mut ended = Ended { stream, ended: false };
    let mut archive = Archive::new(&mut ended);
    let mut unpacker = Unpacker {
        root: root_path,
        levels: Vec::new(),
        restorer: Restorer::new(owner),
        buffer: vec![0; BUFFER_BYTES],
        writes: WriteBehind::default(),
    };
    let (mut extras, mut root) = (Extras::default(), Some(root));
    for read in archive.entries().map_err(broken)?.raw(true) {
        let mut data = read.map_err(broken)?;
        let header = data.header().clone();
        let Some(entry) = extras.take(&header, &mut data).map_err(broken)? else { continue };
        match (root.take(), &entry.what) {
            (Some(folder), What::Folder) if entry.path.is_empty() => {
                unpacker.levels.push(FillingDirectory::new(folder, &entry))
            }
            (Some(_), _) => return Err(broken(bad("an entry before its root"))),
            (None, _) => {
                let size = data.size();
                unpacker.make(&entry, &mut data, size)?;
            }
        }
    }
    if ended.ended || root.is_some() || !extras.is_empty() {
        return Err(broken(io::ErrorKind::UnexpectedEof.into()));
    }
    unpacker.leave_to(b"")?;
    unpacker.extend(&mut BufReader::new(ended.stream))?;
    if let Some(root) = unpacker.levels.pop() {
        unpacker.leave(root)?;
    }
    for warning in unpacker.restorer.warnings() {
        tracing::warn!("{warning}");
    }
    Ok(())
}

struct Unpacker<'a> {
    root: &'a Path,
    /// The stack of open directories, from the root to the one that is being filled.
    levels: Vec<FillingDirectory>,
    restorer: Restorer,
    buffer: Vec<u8>,
    writes: WriteBehind,
}

/// A directory that is being filled. Its attributes and time are set once it is complete.
struct FillingDirectory {
    folder: OwnedFd,
    path: Vec<u8>,
    attributes: Attributes,
    modified: Timespec,
}

impl FillingDirectory {
    fn new(folder: OwnedFd, entry: &Entry) -> Self {
        Self { folder, path: entry.path.clone(), attributes: entry.attributes.clone(), modified: entry.modified }
    }
}

impl Unpacker<'_> {
    fn make(&mut self, entry: &Entry, data: &mut impl Read, size: u64) -> Result<(), FileFault> {
        let (parent, name) = split(&entry.path);
        self.leave_to(parent)?;
        let path = self.shown(&entry.path);
        let failed = |error: io::Error| FileFault::new("write to", &path, &error);
        let Some(level) = self.levels.last().filter(|level| level.path == parent) else {
            let path = shown(&entry.path).display();
            return Err(broken(bad(format!("{path}, whose parent is not a directory or is out of order"))));
        };
        let (folder, name) = (level.folder.as_fd(), c_string(name).map_err(failed)?);
        match &entry.what {
            What::Folder => {
                if self.levels.len() == DEPTH_MAX {
                    return Err(broken(bad(format!("directories nested more than {DEPTH_MAX} deep"))));
                }
                mkdirat(folder, &name, Mode::RWXU).map_err(|error| failed(error.into()))?;
                let made = open_folder(folder, &name).map_err(failed)?;
                self.levels.push(FillingDirectory::new(made, entry));
            }
            What::File { sparse } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file =
                    openat(folder, &name, flags, Mode::RUSR | Mode::WUSR).map_err(|error| failed(error.into()))?;
                let file = File::from(file);
                self.fill(&file, entry, *sparse, data, size)?;
                self.set_metadata(file.as_fd(), &entry.path, &entry.attributes, entry.modified)?;
            }
            What::Symlink(target) => {
                let target = c_string(target).map_err(failed)?;
                let made = symlinkat(&target, folder, &name)
                    .and_then(|()| utimensat(folder, &name, &times(entry.modified), AtFlags::SYMLINK_NOFOLLOW));
                made.map_err(|error| failed(error.into()))?;
                self.restorer.apply_to_link(folder, &name, &path, &entry.attributes).map_err(failed)?;
            }
            What::Link(target) => self.link(target, folder, &name).map_err(failed)?,
        }
        Ok(())
    }

    /// Creates a hard link to `target` in this tree. Does not follow `target` if it is a symbolic link.
    fn link(&self, target: &[u8], folder: BorrowedFd<'_>, name: &CString) -> io::Result<()> {
        let (parent, last) = self.parent_of(target)?;
        Ok(linkat(&parent, &last, folder, name, AtFlags::empty())?)
    }

    /// Opens the directory that contains an earlier entry, and returns it with the entry's name.
    fn parent_of(&self, path: &[u8]) -> io::Result<(OwnedFd, CString)> {
        let root = self.levels.first().ok_or(io::ErrorKind::NotFound)?;
        let (parent, last) = split(path);
        let mut at = root.folder.try_clone()?;
        for part in parent.split(|byte| *byte == b'/').filter(|part| !part.is_empty()) {
            at = open_folder(at.as_fd(), &c_string(part)?)?;
        }
        Ok((at, c_string(last)?))
    }

    /// Applies the extended attributes in the appendix, if there is one. Those of the root wait until it is left.
    fn extend(&mut self, stream: &mut impl Read) -> Result<(), FileFault> {
        if !appendix::find(stream).map_err(broken)? {
            return Ok(());
        }
        while let Some((path, extended)) = appendix::next(stream).map_err(broken)? {
            if let Some(root) = self.levels.first_mut().filter(|_| path.is_empty()) {
                root.attributes.extended = extended;
                continue;
            }
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let opened = self.parent_of(&path).and_then(|(at, name)| Ok(openat(&at, &name, flags, Mode::empty())?));
            let shown = self.shown(&path);
            self.restorer.extend(opened, &shown, &extended).map_err(|error| self.failed(&path, &error))?;
        }
        Ok(())
    }

    fn fill(
        &mut self,
        file: &File,
        entry: &Entry,
        sparse: Option<u64>,
        data: &mut impl Read,
        size: u64,
    ) -> Result<(), FileFault> {
        let (extents, before) = match sparse {
            Some(whole) => extent::read(data, whole).map_err(broken)?,
            None => (vec![Extent { offset: 0, length: size }], 0),
        };
        let length = extents.iter().fold(before, |sum, extent| sum.saturating_add(extent.length));
        if length != size {
            return Err(broken(bad(format!(
                "{}, whose extents do not match its size",
                shown(&entry.path).display()
            ))));
        }
        if let Some(whole) = sparse {
            file.set_len(whole).map_err(|error| self.failed(&entry.path, &error))?;
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        for Extent { offset, length } in extents {
            let (mut at, end) = (offset, offset + length);
            while at < end {
                let most = buffer.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
                let length = match data.read(buffer.get_mut(..most).unwrap_or_default()) {
                    Ok(0) => return Err(broken(io::ErrorKind::UnexpectedEof.into())),
                    Ok(length) => length,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) => return Err(broken(error)),
                };
                let written = self.writes.write(file, buffer.get(..length).unwrap_or_default(), at);
                written.map_err(|error| self.failed(&entry.path, &error))?;
                at += length as u64;
            }
        }
        self.buffer = buffer;
        Ok(())
    }

    /// Finishes the open directories below `path`, or all below the root if `path` is not open. Setting its mode may
    /// revoke our own access, so a directory is never re-entered.
    fn leave_to(&mut self, path: &[u8]) -> Result<(), FileFault> {
        while let Some(level) = self.levels.pop_if(|level| level.path != path && !level.path.is_empty()) {
            self.leave(level)?;
        }
        Ok(())
    }

    /// Finishes a directory after its last entry.
    fn leave(&mut self, level: FillingDirectory) -> Result<(), FileFault> {
        self.set_metadata(level.folder.as_fd(), &level.path, &level.attributes, level.modified)
    }

    fn set_metadata(
        &mut self,
        made: BorrowedFd<'_>,
        path: &[u8],
        attributes: &Attributes,
        modified: Timespec,
    ) -> Result<(), FileFault> {
        let path = self.shown(path);
        futimens(made, &times(modified)).map_err(|error| FileFault::new("write to", &path, &error.into()))?;
        let applied = self.restorer.apply(made, &path, attributes);
        applied.map_err(|error| FileFault::new("set the mode or owner of", &path, &error))
    }

    fn failed(&self, path: &[u8], error: &io::Error) -> FileFault {
        FileFault::new("write to", &self.shown(path), error)
    }

    /// Returns the full path for use in messages.
    fn shown(&self, path: &[u8]) -> PathBuf {
        if path.is_empty() { self.root.to_owned() } else { self.root.join(shown(path)) }
    }
}

/// A reader that records whether it reached EOF. A complete tar stream has an end marker before EOF.
struct Ended<'a> {
    stream: &'a mut dyn Read,
    ended: bool,
}

impl Read for Ended<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        self.ended |= length == 0 && !buffer.is_empty();
        Ok(length)
    }
}

pub(super) fn open_folder(at: BorrowedFd<'_>, name: &CString) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(at, name, flags, Mode::empty())?)
}

/// Splits a path into its parent and its last component.
pub(super) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (path.get(..slash).unwrap_or_default(), path.get(slash + 1..).unwrap_or_default()),
        None => (&[], path),
    }
}

pub(super) fn c_string(name: &[u8]) -> io::Result<CString> {
    Ok(CString::new(name)?)
}

pub(super) fn times(modified: Timespec) -> Timestamps {
    Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification: modified }
}

pub(super) fn broken(error: io::Error) -> FileFault {
    let why = match error.kind() {
        io::ErrorKind::UnexpectedEof => "it is truncated".into(),
        _ => Cause(&error).to_string(),
    };
    FileFault::other(format!("the tree cannot be unpacked: {why}"))
}
