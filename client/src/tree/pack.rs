//! Packing a directory into a tar stream. Entries are written depth first in name order, so the same tree always
//! produces the same bytes.

use std::collections::HashMap;
use std::ffi::{CString, OsStr};
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Stat, Timespec, openat, readlinkat, statat};
use tar::{Builder, EntryType, Header};

use super::extent::{self, Extent};
use super::walk::{below, names_of, open_file, walk};
use super::{
    DEPTH_MAX, FILE_BITS, FOLDER_BITS, PAX_MTIME, PAX_SPARSE_MAJOR, PAX_SPARSE_MINOR, PAX_SPARSE_SIZE, padding, time,
};
use crate::database::Databases;
use crate::fault::{Fault, FileFault};
use crate::files::{BUFFER_BYTES, Report};

/// Size of a header's name field, in bytes.
const FIELD_BYTES: usize = 100;
/// The unit in which a file's disk space is counted, in bytes.
const SPACE_BYTES: u64 = 512;

/// A callback that returns a snapshot of a database, open for reading, or `None` to pack the file as is.
pub type Snapshot<'a> = dyn FnMut(&Path, &File) -> Result<Option<File>, Fault> + 'a;

/// Packs the directory `root` into `target`. Fails if its contents change meanwhile.
pub fn pack(root: &Path, target: &File, target_path: &Path, report: &mut Report<'_>) -> Result<(), Fault> {
    pack_with(root, target, target_path, report, &mut |_, _| Ok(None))
}

/// Works like [`pack`], but packs snapshots in place of databases and omits their sidecars. These files may change
/// meanwhile.
#[doc(hidden)]
pub fn pack_with(
    root: &Path,
    target: &File,
    target_path: &Path,
    report: &mut Report<'_>,
    snapshot: &mut Snapshot<'_>,
) -> Result<(), Fault> {
    let stream = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, target));
    let mut packer = Packer {
        root,
        target: target_path,
        stream,
        report,
        snapshot,
        databases: Databases::default(),
        done: 0,
        links: HashMap::new(),
        stamps: Stamps::default(),
        buffer: vec![0; BUFFER_BYTES],
    };
    packer.walk()?;
    // Early entries may have changed while later ones were packed. The stream would then show a state that never
    // existed.
    if packer.restamp()? != packer.stamps {
        return Err(packer.changed(b"").into());
    }
    let flushed = packer.stream.into_inner().and_then(|mut stream| stream.flush());
    flushed.map_err(|error| FileFault::new("write to", target_path, &error).into())
}

struct Packer<'a, 'r, 's> {
    root: &'a Path,
    target: &'a Path,
    stream: Builder<BufWriter<&'a File>>,
    report: &'a mut Report<'r>,
    snapshot: &'a mut Snapshot<'s>,
    /// Databases that were packed as snapshots.
    databases: Databases,
    /// Bytes of file data packed so far.
    done: u64,
    /// For each hard-linked inode, its first path and the number of names not yet reached.
    links: HashMap<(u64, u64), (Vec<u8>, u64)>,
    stamps: Stamps,
    buffer: Vec<u8>,
}

/// Hash of the paths, inodes, sizes and modification times of all entries, in walk order.
#[derive(Default)]
struct Stamps(blake3::Hasher);

impl Stamps {
    #[allow(clippy::unnecessary_cast, reason = "the field types differ between architectures")]
    fn add(&mut self, path: &[u8], seen: &Stat, databases: &Databases) {
        let Stat { st_ino, st_size, st_mtime, st_mtime_nsec, .. } = *seen;
        let numbers = match FileType::from_raw_mode(seen.st_mode) {
            _ if databases.contains(path) => [0; 4],
            // Omit a directory's times: adding or removing an entry changes the hash anyway.
            FileType::Directory => [st_ino as i64, 0, 0, 0],
            _ => [st_ino as i64, st_size as i64, st_mtime as i64, st_mtime_nsec as i64],
        };
        for number in [path.len() as i64].into_iter().chain(numbers) {
            self.0.update(&number.to_le_bytes());
        }
        self.0.update(path);
    }
}

impl PartialEq for Stamps {
    fn eq(&self, other: &Self) -> bool {
        self.0.finalize() == other.0.finalize()
    }
}

/// A directory that is being walked, and its remaining names.
struct Level {
    folder: File,
    was: Metadata,
    path: Vec<u8>,
    names: std::vec::IntoIter<CString>,
}

impl Packer<'_, '_, '_> {
    fn walk(&mut self) -> Result<(), Fault> {
        // The root may be a symbolic link, like a file that is saved. Links inside it are not followed.
        let folder = openat(CWD, self.root, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let mut levels = vec![self.enter(folder, Vec::new())?];
        while let Some(level) = levels.last_mut() {
            let Some(name) = level.names.next() else {
                // Creating and removing sidecars changes the directory's times.
                if !self.databases.lie_in(&level.path) {
                    self.same(&level.folder, &level.was, &level.path)?;
                }
                levels.pop();
                continue;
            };
            let path = below(&level.path, &name);
            if self.databases.own(&path) {
                continue;
            }
            if let Some(folder) = self.entry(&level.folder, &name, &path)? {
                if levels.len() == DEPTH_MAX {
                    let message =
                        format!("{} is nested more than {DEPTH_MAX} directories deep", self.shown(&path).display());
                    return Err(Fault::invalid(message, "save a subdirectory, or a tar file of the directory"));
                }
                levels.push(self.enter(Ok(folder), path)?);
            }
        }
        Ok(())
    }

    /// Walks the tree again and hashes only its metadata.
    fn restamp(&self) -> Result<Stamps, Fault> {
        let mut stamps = Stamps::default();
        let walked = walk(self.root, &mut |found| {
            if !self.databases.own(found.path) {
                stamps.add(found.path, found.stat, &self.databases);
            }
            ControlFlow::Continue(())
        });
        walked.map_err(|unread| self.failed("read", &unread.path, unread.error))?;
        Ok(stamps)
    }

    fn enter(&mut self, folder: rustix::io::Result<OwnedFd>, path: Vec<u8>) -> Result<Level, Fault> {
        let folder = File::from(folder.map_err(|error| self.failed("read", &path, error))?);
        let was = folder.metadata().map_err(|error| self.failed("read", &path, error))?;
        let names = names_of(&folder).map_err(|error| self.failed("read", &path, error))?;
        let mut named = if path.is_empty() { b".".to_vec() } else { path.clone() };
        named.push(b'/');
        self.header(EntryType::Directory, &named, &Facts::of(&was), 0, b"", &[])?;
        Ok(Level { folder, was, path, names: names.into_iter() })
    }

    /// Packs an entry. A directory is not packed here, but opened and returned.
    fn entry(&mut self, folder: &File, name: &CString, path: &[u8]) -> Result<Option<OwnedFd>, Fault> {
        let stat =
            statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).map_err(|error| self.failed("read", path, error))?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::RegularFile && !self.link(&stat, path)? {
            self.file(folder, name, path)?;
        }
        self.stamps.add(path, &stat, &self.databases);
        let what = match kind {
            FileType::RegularFile => return Ok(None),
            FileType::Directory => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let opened = openat(folder, name, flags, Mode::empty());
                return Ok(Some(opened.map_err(|error| self.failed("read", path, error))?));
            }
            FileType::Symlink => {
                if !self.link(&stat, path)? {
                    let to =
                        readlinkat(folder, name, Vec::new()).map_err(|error| self.failed("read", path, error))?;
                    self.header(EntryType::Symlink, path, &Facts::of_stat(&stat), 0, to.as_bytes(), &[])?;
                }
                return Ok(None);
            }
            FileType::Fifo => "a pipe",
            FileType::Socket => "a socket",
            _ => "a device",
        };
        let message =
            format!("{} is {what}: only directories, files and links can be saved", self.shown(path).display());
        Err(Fault::invalid(message, "remove it, or save a directory without it"))
    }

    /// Writes a hard link entry if the inode was already packed under another name. Returns whether it did.
    fn link(&mut self, stat: &Stat, path: &[u8]) -> Result<bool, Fault> {
        #[allow(clippy::useless_conversion, reason = "the field type differs between architectures")]
        let more = u64::from(stat.st_nlink).saturating_sub(1);
        if more == 0 {
            return Ok(false);
        }
        let inode = (stat.st_dev, stat.st_ino);
        let Some((first, left)) = self.links.get_mut(&inode) else {
            self.links.insert(inode, (path.to_vec(), more));
            return Ok(false);
        };
        let first = first.clone();
        *left = left.saturating_sub(1);
        if *left == 0 {
            self.links.remove(&inode);
        }
        self.header(EntryType::Link, path, &Facts::of_stat(stat), 0, &first, &[])?;
        Ok(true)
    }

    fn file(&mut self, folder: &File, name: &CString, path: &[u8]) -> Result<(), Fault> {
        let file = open_file(folder, name).map_err(|error| self.failed("read", path, error))?;
        let was = file.metadata().map_err(|error| self.failed("read", path, error))?;
        if !was.is_file() {
            return Err(self.changed(path).into());
        }
        let facts = Facts::of(&was);
        let shown = self.shown(path);
        if let Some(snapshot) = (self.snapshot)(&shown, &file)? {
            self.databases.insert(path);
            let copied = snapshot.metadata().map_err(|error| self.failed("read", path, error))?;
            return self.bytes(&snapshot, &copied, &facts, path);
        }
        self.bytes(&file, &was, &facts, path)?;
        self.same(&file, &was, path)
    }

    fn bytes(&mut self, file: &File, was: &Metadata, facts: &Facts, path: &[u8]) -> Result<(), Fault> {
        let size = was.len();
        let mut extents = vec![Extent { offset: 0, length: size }];
        let mut map = Vec::new();
        if was.blocks().saturating_mul(SPACE_BYTES) < size {
            extents = extent::find(file, size).map_err(|error| self.failed("read", path, error))?;
            // A file without holes is stored as a plain file, however few blocks it occupies.
            if !matches!(extents.as_slice(), [all] if all.length == size) {
                map = extent::write(&extents);
            }
        }
        let length = map.len() as u64 + extents.iter().map(|extent| extent.length).sum::<u64>();
        let whole = size.to_string();
        let sparse = [(PAX_SPARSE_MAJOR, "1"), (PAX_SPARSE_MINOR, "0"), (PAX_SPARSE_SIZE, &whole)];
        let records = if map.is_empty() { &[][..] } else { &sparse[..] };
        self.header(EntryType::Regular, path, facts, length, b"", records)?;
        self.write(&map)?;
        for extent in extents {
            self.data(file, extent, path)?;
        }
        self.write(&vec![0; usize::try_from(padding(length)).unwrap_or(0)])
    }

    fn data(&mut self, file: &File, extent: Extent, path: &[u8]) -> Result<(), Fault> {
        let (mut at, end) = (extent.offset, extent.offset + extent.length);
        let mut buffer = std::mem::take(&mut self.buffer);
        while at < end {
            let most = buffer.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
            let length = match file.read_at(buffer.get_mut(..most).unwrap_or_default(), at) {
                Ok(0) => return Err(self.changed(path).into()),
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.failed("read", path, error).into()),
            };
            self.write(buffer.get(..length).unwrap_or_default())?;
            at += length as u64;
            self.done += length as u64;
            (self.report)(self.done).map_err(|error| self.failed("read", path, error))?;
        }
        self.buffer = buffer;
        Ok(())
    }

    fn header(
        &mut self,
        kind: EntryType,
        path: &[u8],
        facts: &Facts,
        length: u64,
        target: &[u8],
        records: &[(&str, &str)],
    ) -> Result<(), Fault> {
        (self.report)(self.done).map_err(|error| self.failed("read", path, error))?;
        // GNU tar recognises this sparse format only after a POSIX header.
        let mut header = if records.is_empty() { Header::new_gnu() } else { Header::new_ustar() };
        header.set_entry_type(kind);
        // Normalise the owner so that the bytes do not depend on it, and drop the bits that run a program as another
        // user.
        header.set_mode(facts.mode & if kind == EntryType::Directory { FOLDER_BITS } else { FILE_BITS });
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(length);
        header.set_mtime(u64::try_from(facts.modified.tv_sec).unwrap_or(0));
        let exact = time::text(facts.modified);
        let mut all = records.to_vec();
        if facts.modified.tv_sec < 0 || facts.modified.tv_nsec != 0 {
            all.push((PAX_MTIME, &exact));
        }
        let mut write = |stream: &mut Builder<BufWriter<&File>>| {
            stream.append_pax_extensions(all.iter().map(|(key, value)| (*key, value.as_bytes())))?;
            long_name(stream, EntryType::GNULongName, path)?;
            long_name(stream, EntryType::GNULongLink, target)?;
            let fields = header.as_old_mut();
            fill(&mut fields.name, path);
            fill(&mut fields.linkname, target);
            header.set_cksum();
            stream.append(&header, io::empty())
        };
        write(&mut self.stream).map_err(|error| FileFault::new("write to", self.target, &error).into())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let written = self.stream.get_mut().write_all(bytes);
        written.map_err(|error| FileFault::new("write to", self.target, &error).into())
    }

    /// Checks that an open file's size and modification time are unchanged.
    fn same(&self, file: &File, was: &Metadata, path: &[u8]) -> Result<(), Fault> {
        let stamp = |seen: &Metadata| (seen.len(), seen.mtime(), seen.mtime_nsec());
        let now = file.metadata().map_err(|error| self.failed("read", path, error))?;
        if stamp(&now) == stamp(was) { Ok(()) } else { Err(self.changed(path).into()) }
    }

    fn changed(&self, path: &[u8]) -> FileFault {
        let message = format!("{} changed while it was read", self.shown(path).display());
        FileFault::other(message).hint("save it while nothing is writing to it")
    }

    fn failed(&self, doing: &str, path: &[u8], error: impl Into<io::Error>) -> FileFault {
        match error.into() {
            // The entry existed when its directory was listed.
            error if error.kind() == io::ErrorKind::NotFound && !path.is_empty() => self.changed(path),
            error => FileFault::new(doing, &self.shown(path), &error),
        }
    }

    /// Returns the full path for use in messages.
    fn shown(&self, path: &[u8]) -> PathBuf {
        if path.is_empty() { self.root.to_owned() } else { self.root.join(OsStr::from_bytes(path)) }
    }
}

/// The inode metadata that a header stores.
struct Facts {
    mode: u32,
    modified: Timespec,
}

impl Facts {
    fn of(seen: &Metadata) -> Self {
        let modified = Timespec { tv_sec: seen.mtime(), tv_nsec: seen.mtime_nsec() };
        Self { mode: seen.mode(), modified }
    }

    #[allow(clippy::useless_conversion, reason = "the field types differ between architectures")]
    fn of_stat(seen: &Stat) -> Self {
        let nanos = i64::try_from(seen.st_mtime_nsec).unwrap_or(0);
        let modified = Timespec { tv_sec: seen.st_mtime.into(), tv_nsec: nanos };
        Self { mode: seen.st_mode, modified }
    }
}

/// Writes an extension entry for a name that does not fit into the header.
fn long_name(stream: &mut Builder<BufWriter<&File>>, kind: EntryType, name: &[u8]) -> io::Result<()> {
    if name.len() < FIELD_BYTES {
        return Ok(());
    }
    let mut header = Header::new_gnu();
    fill(&mut header.as_old_mut().name, b"././@LongLink");
    header.set_entry_type(kind);
    header.set_size(name.len() as u64 + 1);
    header.set_cksum();
    stream.append(&header, &*[name, b"\0"].concat())
}

fn fill(field: &mut [u8; FIELD_BYTES], name: &[u8]) {
    field.fill(0);
    field.iter_mut().zip(name).take(FIELD_BYTES - 1).for_each(|(place, byte)| *place = *byte);
}
