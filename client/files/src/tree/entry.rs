//! Parsing one entry of a tar stream. Every field is validated and has a size limit.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::Timespec;
use tar::{EntryType, Header, PaxExtensions};

use super::accounts::Account;
use super::attributes::Attributes;
use super::extended::Extended;
use super::{
    FILE_BYTES_MAX, PATH_BYTES_MAX, PAX_BYTES_MAX, PAX_MTIME, PAX_SPARSE_MAJOR, PAX_SPARSE_MINOR, PAX_SPARSE_SIZE,
    time,
};

/// The type of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    Folder,
    /// A regular file. `sparse` is its full size if it is sparse.
    File {
        sparse: Option<u64>,
    },
    /// A symbolic link with this target, which may point anywhere.
    Symlink(Vec<u8>),
    /// A hard link to an earlier entry.
    Link(Vec<u8>),
}

/// An entry, without its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// Path relative to the root. Empty for the root itself.
    pub(super) path: Vec<u8>,
    pub(super) what: What,
    /// The mode and owner. Extended attributes follow in the appendix.
    pub(super) attributes: Attributes,
    pub(super) modified: Timespec,
}

/// Metadata from extension entries, which applies to the next entry.
#[derive(Debug, Default)]
pub(super) struct Extras {
    path: Option<Vec<u8>>,
    target: Option<Vec<u8>>,
    modified: Option<Timespec>,
    sparse: Sparse,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Sparse {
    version: (Option<u64>, Option<u64>),
    size: Option<u64>,
}

impl Extras {
    /// Stores an extension entry for later, or returns the entry if it is a regular one.
    pub(super) fn take(&mut self, header: &Header, data: &mut impl Read) -> io::Result<Option<Entry>> {
        match header.entry_type() {
            EntryType::GNULongName => keep(&mut self.path, long_name(data)?)?,
            EntryType::GNULongLink => keep(&mut self.target, long_name(data)?)?,
            EntryType::XHeader => self.records(&bounded(data, PAX_BYTES_MAX)?)?,
            _ => return std::mem::take(self).entry(header).map(Some),
        }
        Ok(None)
    }

    /// Returns whether no extension data is waiting for its entry.
    pub(super) fn is_empty(&self) -> bool {
        let Self { path, target, modified, sparse } = self;
        path.is_none() && target.is_none() && modified.is_none() && *sparse == Sparse::default()
    }

    fn records(&mut self, bytes: &[u8]) -> io::Result<()> {
        for record in PaxExtensions::new(bytes) {
            let record = record?;
            let (key, value) = (record.key().map_err(io::Error::other)?, record.value().map_err(io::Error::other)?);
            let number = || value.parse().map_err(|_| bad(format!("a {key} record that is not a number")));
            match key {
                PAX_MTIME => {
                    self.modified =
                        Some(time::parse(value).ok_or_else(|| bad(format!("a {key} record that is not a time")))?)
                }
                PAX_SPARSE_MAJOR => self.sparse.version.0 = Some(number()?),
                PAX_SPARSE_MINOR => self.sparse.version.1 = Some(number()?),
                PAX_SPARSE_SIZE => self.sparse.size = Some(number()?),
                // An unknown record could change the meaning of the entry.
                _ => return Err(bad(format!("the unknown pax record {key:?}"))),
            }
        }
        Ok(())
    }

    fn entry(self, header: &Header) -> io::Result<Entry> {
        let (named, linked) = (header.path_bytes(), header.link_name_bytes().unwrap_or_default());
        let path = self.path.unwrap_or_else(|| named.into_owned());
        let target = self.target.unwrap_or_else(|| linked.into_owned());
        let shown = OsStr::from_bytes(&path).display().to_string();
        let folder = header.entry_type() == EntryType::Directory;
        let path = clean(&path, folder)
            .ok_or_else(|| bad(format!("the path {shown:?}, which may point outside the tree")))?;
        let what = match header.entry_type() {
            EntryType::Directory => What::Folder,
            EntryType::Regular => What::File { sparse: self.sparse.size_of_file()? },
            EntryType::Symlink if !target.is_empty() && !target.contains(&0) => What::Symlink(target),
            EntryType::Link => {
                let to = OsStr::from_bytes(&target).display().to_string();
                let target = clean(&target, false).filter(|target| !target.is_empty());
                What::Link(target.ok_or_else(|| bad(format!("a link to {to:?}, which may point outside the tree")))?)
            }
            EntryType::Symlink => return Err(bad(format!("{shown}, a link with an invalid target"))),
            EntryType::Fifo => return Err(bad(format!("{shown}, a pipe"))),
            EntryType::Char | EntryType::Block => return Err(bad(format!("{shown}, a device"))),
            _ => return Err(bad(format!("{shown}, an entry of unknown type"))),
        };
        if path.is_empty() && !folder {
            return Err(bad("a root that is not a directory"));
        }
        let seconds =
            i64::try_from(header.mtime()?).map_err(|_| bad(format!("{shown}, whose timestamp is out of range")))?;
        let modified = self.modified.unwrap_or(Timespec { tv_sec: seconds, tv_nsec: 0 });
        let attributes = Attributes { mode: header.mode()?, owner: owner(header), extended: Extended::default() };
        Ok(Entry { path, what, attributes, modified })
    }
}

/// Returns the user and the group of an entry. Release 0.1.0 saved none, and wrote zeros without names.
fn owner(header: &Header) -> Option<(Account, Account)> {
    let account = |id: io::Result<u64>, name: Option<&[u8]>| {
        let name = name.and_then(|name| std::str::from_utf8(name).ok()).filter(|name| !name.is_empty());
        Some(Account { id: id.ok()?.try_into().ok()?, name: name.map(str::to_owned) })
    };
    let owner = (account(header.uid(), header.username_bytes())?, account(header.gid(), header.groupname_bytes())?);
    let unset = Account { id: 0, name: None };
    (owner.0 != unset || owner.1 != unset).then_some(owner)
}

impl Sparse {
    fn size_of_file(self) -> io::Result<Option<u64>> {
        match self {
            Self { version: (None, None), size: None } => Ok(None),
            Self { version: (Some(1), Some(0)), size: Some(size) } if size <= FILE_BYTES_MAX => Ok(Some(size)),
            _ => Err(bad("a sparse file in an unknown format")),
        }
    }
}

/// Returns the path without a trailing slash, or `None` if it could leave the tree. The root is the empty path.
pub(super) fn clean(path: &[u8], folder: bool) -> Option<Vec<u8>> {
    if folder && path == b"./" {
        return Some(Vec::new());
    }
    let path = if folder { path.strip_suffix(b"/").unwrap_or(path) } else { path };
    let down = |name: &[u8]| !name.is_empty() && name != b"." && name != b".." && !name.contains(&0);
    path.split(|byte| *byte == b'/').all(down).then(|| path.to_vec())
}

fn keep(place: &mut Option<Vec<u8>>, name: Vec<u8>) -> io::Result<()> {
    match place.replace(name) {
        None => Ok(()),
        Some(_) => Err(bad("two names for one entry")),
    }
}

/// Reads a long name and strips its terminating zero, if any.
fn long_name(data: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut name = bounded(data, PATH_BYTES_MAX)?;
    if name.last() == Some(&0) {
        name.pop();
    }
    Ok(name)
}

fn bounded(data: &mut impl Read, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    data.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        return Err(bad(format!("a name or a record of more than {most} bytes")));
    }
    Ok(bytes)
}

/// Returns the error for a stream that contains `what`.
pub(super) fn bad(what: impl AsRef<str>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it contains {}", what.as_ref()))
}

/// Converts a path for use in messages.
pub fn shown(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}
