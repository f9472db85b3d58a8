//! Carries the excluded entries of a directory over its replacement. No version has them, so they are the only copy.
//!
//! ```text
//! PATH ──take_out──► .NAME.cairn-excluded ──put_back──► the new PATH
//! ```
//!
//! Each entry moves by a rename, so a kill leaves it complete in one of the two places. A load never sees the entries,
//! and the directories that hold them keep their modification times.

#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::FileFault;
use cairn_store::disk::open_regular;
use rustix::fs::FileType;
use rustix::process::geteuid;

use crate::annex::is_left_out;
use crate::replaced::{copy_metadata, keep_as_copy, path_through, relocate};
use crate::tree::sync::sync;
use crate::tree::walk::open_below;
use crate::tree::{DEPTH_MAX, Selection, open_root, remove, walk_selected};
use crate::{folder_of, sibling, sqlite};

/// The excluded entries of one directory. All methods block, and no program may use the directory meanwhile.
#[derive(Clone, Debug)]
pub struct Excluded {
    path: PathBuf,
    selection: Selection,
    /// The hidden directory in which the entries wait, below copies of their parents.
    holder: PathBuf,
}

/// The excluded names in one directory, whose path is relative.
#[derive(Debug)]
pub struct Group {
    parent: PathBuf,
    names: Vec<OsString>,
}

/// The moment at which the entries return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The directory was just loaded. An entry replaces the version's of the same path, and waits if its parent is missing.
    Loaded,
    /// A load has failed. The directory's files may be newer than the entries, so none is replaced.
    NotLoaded,
    /// The program is about to start. No file is replaced, and missing parents are created.
    Start,
}

impl Excluded {
    /// Describes the entries at `path` that `selection` leaves out.
    pub fn new(path: &Path, selection: &Selection) -> Self {
        Self {
            path: path.into(),
            selection: selection.without_links(),
            holder: sibling(path, ".", ".cairn-excluded"),
        }
    }

    /// Finds the topmost excluded entries. The side files of an SQLite database share its fate, whatever the patterns say of them.
    pub fn find(&self) -> io::Result<Vec<Group>> {
        if self.selection.is_default() || !self.path.symlink_metadata().is_ok_and(|there| there.is_dir()) {
            return Ok(Vec::new());
        }
        let mut groups = Ok(Vec::from_iter(self.group(Path::new(""), open_root(&self.path))?));
        walk_selected(&self.path, &self.selection, &mut |found| {
            if let (FileType::Directory, Ok(earlier)) = (found.kind(), &mut groups) {
                match self.group(found.relative(), found.open()) {
                    Ok(group) => earlier.extend(group),
                    Err(error) => groups = Err(error),
                }
            }
            if groups.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        groups
    }

    fn group(&self, parent: &Path, opened: io::Result<File>) -> io::Result<Option<Group>> {
        let folder = opened?;
        let is_carried = |(name, is_folder): &(OsString, bool)| {
            if parent.as_os_str().is_empty() && is_left_out(&folder, name) {
                return false;
            }
            let database =
                database_of(name).filter(|file| !is_folder && is_database(&path_through(&folder).join(file)));
            self.selection.excludes(parent.join(database.unwrap_or(name)).as_os_str().as_bytes(), *is_folder)
        };
        // A database goes last, so that the next agent still recognises its side files after a kill.
        let names: Vec<_> = entries_of(&folder)?.into_iter().rev().filter(is_carried).map(|(name, _)| name).collect();
        Ok((!names.is_empty()).then(|| Group { parent: parent.into(), names }))
    }

    /// Durably moves these entries out of the directory. One stays if another of the same path is already waiting.
    pub fn take_out(&self, groups: &[Group]) -> io::Result<()> {
        let root = open_root(&self.path)?;
        create_folder(&self.holder, &File::open(folder_of(&self.holder))?)?;
        let holder = self.open_holder()?;
        for Group { parent, names } in groups {
            let (mut from, mut to) = (root.try_clone()?, holder.try_clone()?);
            for name in parent {
                from = open_below(&from, name.as_ref())?;
                let copy = path_through(&to).join(name);
                if create_folder(&copy, &to)? {
                    copy_metadata(&path_through(&from), &copy, &from.metadata()?);
                }
                to = open_root(&copy)?;
            }
            let move_one = |name| match relocate(&path_through(&from).join(name), &path_through(&to).join(name)) {
                Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => Ok(()),
                moved => moved,
            };
            keeping_time(&from, || names.iter().try_for_each(move_one))?;
            sync(&to)?;
        }
        Ok(())
    }

    /// Moves the waiting entries into the directory, and returns their relative paths.
    pub fn put_back(&self, occasion: Occasion) -> io::Result<Vec<PathBuf>> {
        let mut merge = Merge { selection: &self.selection, occasion, moved: Vec::new() };
        if self.is_waiting() && self.path.symlink_metadata().is_ok_and(|there| there.is_dir()) {
            merge.folder(&self.open_holder()?, &open_root(&self.path)?, Path::new(""), false)?;
            // This call removes only an empty directory.
            let _ = fs::remove_dir(&self.holder);
        }
        Ok(merge.moved)
    }

    /// Turns the entries that are still waiting into a protected copy of the path, and returns its name.
    pub fn keep_rest(&self) -> Result<Option<PathBuf>, FileFault> {
        let keep = || keep_as_copy(&self.holder, &self.path);
        let kept = self.is_waiting().then(keep).transpose();
        kept.map_err(|error| FileFault::new("put aside", &self.holder, &error))
    }

    /// Deletes the entries that wait for the directory at `path`.
    pub fn discard(path: &Path) -> io::Result<()> {
        let excluded = Self::new(path, &Selection::default());
        if excluded.is_waiting() { remove(&excluded.holder) } else { Ok(()) }
    }

    fn is_waiting(&self) -> bool {
        self.open_holder().is_ok()
    }

    /// Refuses the directory of another user, who could otherwise add files to the state.
    fn open_holder(&self) -> io::Result<File> {
        let holder = open_root(&self.holder)?;
        match holder.metadata()?.uid() == geteuid().as_raw() {
            true => Ok(holder),
            false => Err(io::Error::other(format!("{} belongs to another user", self.holder.display()))),
        }
    }
}

/// One return of the waiting entries.
struct Merge<'a> {
    selection: &'a Selection,
    occasion: Occasion,
    moved: Vec<PathBuf>,
}

impl Merge<'_> {
    /// Moves the entries of `from` into `to`, the directory at the relative `path`.
    fn folder(&mut self, from: &File, to: &File, path: &Path, is_excluded: bool) -> io::Result<()> {
        if path.iter().count() > DEPTH_MAX {
            return Ok(());
        }
        let before = self.moved.len();
        keeping_time(to, || {
            entries_of(from)?.into_iter().try_for_each(|(name, is_folder)| {
                let (old, new) = (path_through(from).join(&name), path_through(to).join(&name));
                self.entry((&old, is_folder), &new, path.join(name), is_excluded)
            })
        })?;
        if self.moved.len() > before { sync(to) } else { Ok(()) }
    }

    fn entry(
        &mut self,
        (old, is_folder): (&Path, bool),
        new: &Path,
        path: PathBuf,
        is_below: bool,
    ) -> io::Result<()> {
        let excludes =
            |path: &Path, is_folder| is_below || self.selection.excludes(path.as_os_str().as_bytes(), is_folder);
        let database = path.file_name().and_then(database_of).filter(|_| !is_folder);
        let deciding = match database.filter(|file| is_database(&new.with_file_name(file))) {
            // The version's database must not get this log, and neither must one whose return was refused.
            Some(file) if old.with_file_name(file).exists() || !excludes(&path.with_file_name(file), false) => {
                return Ok(());
            }
            Some(file) => &path.with_file_name(file),
            None => &path,
        };
        let is_excluded = |is_folder| excludes(deciding, is_folder);
        let may_replace = self.occasion == Occasion::Loaded;
        match new.symlink_metadata().ok().map(|there| there.is_dir()) {
            Some(true) if is_folder => {
                self.folder(&open_root(old)?, &open_root(new)?, &path, is_excluded(true))?;
                // This call removes only an empty directory.
                let _ = fs::remove_dir(old);
                return Ok(());
            }
            Some(is_folder) if is_excluded(is_folder) && may_replace => remove(new)?,
            None if is_excluded(is_folder) || self.occasion == Occasion::Start => {}
            _ => return Ok(()),
        }
        if is_database(old) {
            let foreign: Vec<_> = sqlite::sidecars(new).into_iter().filter(|file| file.is_file()).collect();
            if !foreign.is_empty() && !may_replace {
                return Ok(());
            }
            foreign.iter().try_for_each(fs::remove_file)?;
        }
        relocate(old, new).map(|()| self.moved.push(path))
    }
}

/// Returns the name of the database that would have a side file of this name.
fn database_of(name: &OsStr) -> Option<&OsStr> {
    sqlite::SIDECARS.iter().find_map(|end| name.as_bytes().strip_suffix(end.as_bytes())).map(OsStr::from_bytes)
}

fn is_database(path: &Path) -> bool {
    let is_file = path.symlink_metadata().is_ok_and(|there| there.is_file());
    is_file && open_regular(path).is_ok_and(|file| sqlite::is_database(path, &file))
}

/// Returns the names in a directory, each with whether it is a directory too. A database precedes its side files.
fn entries_of(folder: &File) -> io::Result<Vec<(OsString, bool)>> {
    let describe = |entry: fs::DirEntry| Ok((entry.file_name(), entry.file_type()?.is_dir()));
    let mut entries =
        fs::read_dir(path_through(folder))?.map(|entry| describe(entry?)).collect::<io::Result<Vec<_>>>()?;
    entries.sort_unstable();
    Ok(entries)
}

/// Durably creates a private directory in `parent`. Returns false if it exists.
fn create_folder(path: &Path, parent: &File) -> io::Result<bool> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        created => created.and_then(|()| sync(parent)).map(|()| true),
    }
}

fn keeping_time(folder: &File, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let modified = folder.metadata()?.modified()?;
    let changed = change();
    // Only the owner may set the time. Without it, the next load is whole instead of a patch.
    let _ = folder.set_modified(modified);
    changed
}
