//! Walks a directory tree through directory descriptors instead of paths, so that a symbolic link is followed only if
//! the selection asks for it.

use std::cmp::Ordering;
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::{Cause, Fault, FileFault};
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, fstat, openat, readlinkat, statat};
use rustix::io::Errno;

use super::DEPTH_MAX;
use super::entry::shown;
use super::selection::Selection;
use super::unpack::split;
use crate::annex::is_left_out;

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// Maximum number of links to directories that one walk follows. Even without a loop, each level of links can
/// multiply the number of paths.
const FOLLOWED_MAX: usize = 10_000;
const LINK_HINT: &str = "leave it out with --exclude, or omit --dereference";

/// An entry found by the walk.
pub struct Found<'a> {
    /// The parent directory.
    folder: &'a File,
    name: &'a CStr,
    /// Path relative to the root of the walk.
    pub path: &'a [u8],
    /// The entry's metadata, or that of its target if it is followed.
    pub stat: Stat,
    is_followed: bool,
    /// Number of `..` steps that stay inside the root, or inside the directory that the last followed link leads to.
    depth: usize,
}

impl Found<'_> {
    /// Returns the path relative to the root of the walk.
    pub fn relative(&self) -> &Path {
        shown(self.path)
    }

    /// Returns whether the entry is a symbolic link that stands for its target.
    pub fn is_followed(&self) -> bool {
        self.is_followed
    }

    /// Returns the entry's type. For a followed link, that is the type of its target.
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Opens a file or directory for reading. If it has been replaced, neither follows a new link nor blocks.
    pub fn open(&self) -> io::Result<File> {
        let mut flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        flags.set(OFlags::NOFOLLOW, !self.is_followed);
        flags.set(OFlags::DIRECTORY, self.kind() == FileType::Directory);
        Ok(openat(self.folder, self.name, flags, Mode::empty())?.into())
    }

    /// Returns the target of a symbolic link.
    pub fn target(&self) -> io::Result<Vec<u8>> {
        Ok(readlinkat(self.folder, self.name, Vec::new())?.into_bytes())
    }

    /// Returns whether a link here with this target may lead out of the tree, which an absolute one always does.
    pub fn leads_out(&self, target: &[u8]) -> bool {
        let (mut depth, mut at) = (self.depth, b".".to_vec());
        let steps: Vec<_> = target.split(|byte| *byte == b'/').filter(|step| !matches!(*step, b"" | b".")).collect();
        // After the last step up, only another link can lead out, and that is examined on its own.
        let count = steps.iter().rposition(|step| *step == b"..").map_or(0, |last| last + 1);
        target.starts_with(b"/")
            || steps.into_iter().take(count).any(|step| {
                at = [&at[..], step].join(&b'/');
                if step == b".." {
                    return depth.checked_sub(1).map(|above| depth = above).is_none();
                }
                depth += 1;
                // The depth of a link's target is unknown.
                let stat = statat(self.folder, &at[..], AtFlags::SYMLINK_NOFOLLOW);
                stat.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Symlink)
            })
    }

    /// Replaces a link that leads out by its target.
    fn follow(&mut self) -> Result<(), Unread> {
        if self.leads_out(&self.target().map_err(|error| Unread::new(self.path, error))?) {
            self.stat = statat(self.folder, self.name, AtFlags::empty()).map_err(|error| {
                let why = format!("is a link that cannot be followed: {}", Cause(&error.into()));
                Unread::refused(self.path, why, LINK_HINT)
            })?;
            self.is_followed = true;
        }
        Ok(())
    }
}

/// A path that could not be read.
#[derive(Debug)]
pub struct Unread {
    pub(super) path: Vec<u8>,
    pub(super) error: io::Error,
    /// A hint if the walk refuses the tree. The error then completes a sentence about the path.
    pub(super) hint: Option<&'static str>,
}

impl Unread {
    fn new(path: &[u8], error: impl Into<io::Error>) -> Self {
        Self { path: path.to_vec(), error: error.into(), hint: None }
    }

    fn refused(path: &[u8], why: String, hint: &'static str) -> Self {
        Self { hint: Some(hint), ..Self::new(path, io::Error::other(why)) }
    }

    /// Converts the error of a walk from `root` into one for the user.
    pub fn into_fault(self, root: &Path) -> Fault {
        let path = if self.path.is_empty() { root.to_owned() } else { root.join(shown(&self.path)) };
        match self.hint {
            Some(hint) => Fault::invalid(format!("{} {}", path.display(), self.error), hint),
            None => FileFault::new("read", &path, &self.error).into(),
        }
    }
}

impl From<Unread> for io::Error {
    fn from(unread: Unread) -> Self {
        Self::other(format!("{}: {}", shown(&unread.path).display(), unread.error))
    }
}

/// A directory that is being walked, and its remaining names.
struct OpenDirectory {
    folder: File,
    inode: (u64, u64),
    path: Vec<u8>,
    names: std::vec::IntoIter<CString>,
    /// The [`Found::depth`] of its entries.
    depth: usize,
}

impl OpenDirectory {
    fn new(folder: io::Result<File>, path: &[u8], depth: usize) -> Result<Self, Unread> {
        let level = folder.and_then(|folder| {
            let (stat, names) = (fstat(&folder)?, names_of(&folder)?.into_iter());
            Ok(Self { folder, inode: (stat.st_dev, stat.st_ino), path: path.to_vec(), names, depth })
        });
        level.map_err(|error| Unread::new(path, error))
    }

    /// Returns the entry `name`, unless it has disappeared or is not selected.
    fn find<'a>(
        &'a self,
        name: &'a CStr,
        path: &'a [u8],
        selection: &Selection,
    ) -> Result<Option<Found<'a>>, Unread> {
        let stat = match statat(&self.folder, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(None),
            stat => stat.map_err(|error| Unread::new(path, error))?,
        };
        if self.path.is_empty() && is_left_out(&self.folder, OsStr::from_bytes(name.to_bytes())) {
            return Ok(None);
        }
        let mut found = Found { folder: &self.folder, name, path, stat, is_followed: false, depth: self.depth };
        if selection.dereference && found.kind() == FileType::Symlink && !selection.excludes(path, false) {
            found.follow()?;
        }
        let kind = found.kind();
        let is_selected = kind != FileType::Socket && !selection.excludes(path, kind == FileType::Directory);
        Ok(is_selected.then_some(found))
    }
}

/// Works like [`walk_selected`] with the default selection.
pub(crate) fn walk(root: &Path, visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>) -> Result<(), Unread> {
    walk_selected(root, &Selection::default(), visit)
}

/// Visits the selected entries below `root` in name order, until `visit` breaks. Skips sockets, which hold no data,
/// an annex, and entries that disappear before they are reached.
pub fn walk_selected(
    root: &Path,
    selection: &Selection,
    visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>,
) -> Result<(), Unread> {
    descend(OpenDirectory::new(open_root(root), b"", 0)?, selection, visit)
}

/// Works like [`walk_selected`] for the entry at `path` of an open tree, if there is one, and for those below it. The
/// empty path stands for all entries.
pub fn walk_at(
    root: &File,
    path: &[u8],
    selection: &Selection,
    visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>,
) -> Result<(), Unread> {
    if path.is_empty() {
        return descend(OpenDirectory::new(root.try_clone(), b"", 0)?, selection, visit);
    }
    let (parent, name) = split(path);
    let folder = open_below(root, shown(parent)).map_err(|error| Unread::new(parent, error))?;
    let names = Vec::from_iter(CString::new(name)).into_iter();
    let depth = shown(parent).iter().count();
    descend(OpenDirectory { folder, inode: (0, 0), path: parent.to_vec(), names, depth }, selection, visit)
}

/// Opens the file or directory at `path` of an open tree for reading. Neither follows a link nor blocks.
pub fn open_below(root: &File, path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let mut opened: Option<File> = None;
    for name in path {
        opened = Some(openat(opened.as_ref().unwrap_or(root), name, flags, Mode::empty())?.into());
    }
    opened.map_or_else(|| root.try_clone(), Ok)
}

fn descend(
    first: OpenDirectory,
    selection: &Selection,
    visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>,
) -> Result<(), Unread> {
    let mut levels = vec![first];
    let mut followed = 0;
    while let Some(level) = levels.last_mut() {
        let Some(name) = level.names.next() else {
            levels.pop();
            continue;
        };
        let path = below(&level.path, &name);
        let Some(found) = level.find(&name, &path, selection)? else { continue };
        if visit(&found).is_break() {
            return Ok(());
        }
        if found.kind() == FileType::Directory {
            followed += usize::from(found.is_followed);
            let next =
                match OpenDirectory::new(found.open(), &path, if found.is_followed { 0 } else { found.depth + 1 }) {
                    Err(unread) if unread.error.kind() == io::ErrorKind::NotFound => continue,
                    next => next?,
                };
            check_bounds(&levels, &next, followed)?;
            levels.push(next);
        }
    }
    Ok(())
}

/// Visits the entries of `folder` that have these names, until `visit` breaks. Enters no directory.
pub fn walk_names<'a>(
    folder: &Path,
    names: impl Iterator<Item = &'a OsStr>,
    visit: &mut dyn FnMut(&Found<'_>) -> ControlFlow<()>,
) -> Result<(), Unread> {
    let folder = open_root(folder).map_err(|error| Unread::new(b"", error))?;
    let level = OpenDirectory { folder, inode: (0, 0), path: Vec::new(), names: Vec::new().into_iter(), depth: 0 };
    for name in names.filter_map(|name| CString::new(name.as_bytes()).ok()) {
        if level.find(&name, name.as_bytes(), &Selection::default())?.is_some_and(|found| visit(&found).is_break()) {
            break;
        }
    }
    Ok(())
}

/// Checks that the walk may enter `next`. `followed` counts the links to directories that it has followed.
fn check_bounds(levels: &[OpenDirectory], next: &OpenDirectory, followed: usize) -> Result<(), Unread> {
    if levels.len().max(next.depth) >= DEPTH_MAX {
        let why = format!("is nested more than {DEPTH_MAX} directories deep");
        return Err(Unread::refused(&next.path, why, "save a subdirectory, or a tar file of the directory"));
    }
    if followed > FOLLOWED_MAX {
        let why = format!("exceeds the limit of {FOLLOWED_MAX} followed links to directories");
        return Err(Unread::refused(&next.path, why, LINK_HINT));
    }
    // Only the root and the targets of links have depth 0.
    let link = levels.iter().skip(1).chain([next]).rfind(|level| level.depth == 0);
    match link.filter(|_| levels.iter().any(|level| level.inode == next.inode)) {
        Some(link) => Err(Unread::refused(&link.path, "is a link to a directory that contains it".into(), LINK_HINT)),
        None => Ok(()),
    }
}

/// Opens the root of a tree. A symbolic link is followed only if the path ends with a slash: the user of an application
/// could otherwise replace its state by a link to any directory that the agent can read.
pub fn open_root(root: &Path) -> io::Result<File> {
    Ok(openat(CWD, root, FOLDER | OFlags::NOFOLLOW, Mode::empty())?.into())
}

/// Returns the path under which [`open_root`] opens a directory that the user has named, even through a link.
pub fn followed(root: &Path) -> PathBuf {
    if root.is_symlink() { root.join("") } else { root.into() }
}

/// Compares two relative paths in the order of a walk.
pub fn walk_order(one: &[u8], other: &[u8]) -> Ordering {
    // A directory's entries precede its longer siblings.
    let rank = |byte: &u8| Some(*byte).filter(|byte| *byte != b'/');
    match one.iter().zip(other).find(|(one, other)| one != other) {
        Some((one, other)) => rank(one).cmp(&rank(other)),
        None => one.len().cmp(&other.len()),
    }
}

/// Returns the sorted names in a directory.
fn names_of(folder: &File) -> rustix::io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.as_bytes(), b"." | b"..") {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn below(path: &[u8], name: &CStr) -> Vec<u8> {
    let above = if path.is_empty() { &[][..] } else { b"/" };
    [path, above, name.to_bytes()].concat()
}
