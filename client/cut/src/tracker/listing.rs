//! The entries of a tracked directory as of its last cut. Their bytes stay in the program's files.
//!
//! An update forgets each *stale* path with all that is below it, and then looks it up again. Files are identified by
//! their inodes, so a rename changes no bytes. A file whose times have changed without a recorded change counts as
//! rewritten. That rule finds the writes that were made while there was no mount. `bypass` finds those below one.

mod bypass;
mod node;
mod unwatched;
mod write_back;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::{Bound, ControlFlow};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use cairn_client_files::tree::image::{Body, Placed};
use cairn_client_files::tree::sync::SYNCED_ALONE_MAX;
use cairn_client_files::tree::walk::{open_below, walk_at};
use cairn_client_files::tree::{Accounts, Found, Warnings};
use cairn_client_protocol::fault::{Fault, FileFault};
use rangemap::RangeSet;
use rustix::fs::{FileType, fstat};

use super::changes::{Changes, WHOLE};
use super::trace::Trace;
use crate::cut_files::{CutFiles, Entries, FileKey, ListedFiles, RevisedFiles, Revision};
use crate::source::{ENTRIES_MAX, Source};
use crate::stamp::{self, FileStamp, Inode, await_tick};
use bypass::Outside;
use node::Node;

pub use bypass::Bypass;

/// Maximum number of written files that stay open from an update to the end of its cut.
const OPENED_MAX: usize = 8;

/// The entries of a directory.
#[derive(Debug)]
pub struct Listing {
    source: Source,
    /// The directory below the mount.
    root: File,
    /// Relative paths, in the order of a walk. That of the root is empty.
    paths: BTreeMap<PathBuf, Inode>,
    nodes: HashMap<Inode, Node>,
    stale: BTreeSet<PathBuf>,
    /// The inodes with recorded changes that have not been read again yet.
    recorded: HashSet<Inode>,
    revision: Revision,
    /// The inodes that have changed since [`Listing::sync`], up to one more than are synced alone.
    unsynced: HashSet<Inode>,
    /// The files that have changed since that call or [`Listing::check_writes`].
    unchecked: HashSet<Inode>,
    /// Some files that the last update has opened. Its cut reads and checks them next.
    opened: BTreeMap<Inode, File>,
    outside: Outside,
    accounts: Accounts,
    warnings: Warnings,
}

impl Listing {
    /// Creates an empty listing of `source`, which is open as `root`. Its first update scans the directory.
    pub fn new(source: Source, root: File) -> Self {
        Self {
            source,
            root,
            paths: BTreeMap::new(),
            nodes: HashMap::new(),
            stale: [PathBuf::new()].into(),
            recorded: HashSet::new(),
            revision: Revision { is_whole: true, ..Revision::default() },
            unsynced: HashSet::new(),
            unchecked: HashSet::new(),
            opened: BTreeMap::new(),
            outside: Outside::default(),
            accounts: Accounts::default(),
            warnings: Warnings::default(),
        }
    }

    /// Makes the next update scan the whole directory, which is now open as `root`.
    pub fn rescan(&mut self, root: File) {
        self.root = root;
        self.stale.insert(PathBuf::new());
    }

    /// Returns the first path of an inode, relative to the root.
    pub fn path_of(&self, inode: Inode) -> Option<&Path> {
        Some(self.nodes.get(&inode)?.paths.first()?)
    }

    pub(super) fn root(&self) -> &File {
        &self.root
    }

    /// Takes the warnings about the entries that were found since the last call.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings).messages(&self.source.path)
    }

    /// Reads the changed entries again. The directory must hold still. After an error, the next update scans it.
    /// Calls `on_unrecorded` if other processes may have changed an entry.
    pub(super) fn update(&mut self, mut changes: Changes, on_unrecorded: impl FnOnce()) -> Result<(), Fault> {
        self.close_files();
        let notices = self.outside.take_notices();
        changes.has_overflowed |= notices.has_overflowed;
        let traced = self.traced(&changes);
        let own = self.mark_stale(changes);
        let foreign = self.mark_foreign(&own);
        if self.mark_noticed(&notices) {
            on_unrecorded();
        }
        let mut stale = Vec::from_iter(std::mem::take(&mut self.stale));
        stale.dedup_by(|path, earlier| path.starts_with(earlier));
        stale.iter().for_each(|path| self.forget(path));
        let read = stale.iter().try_for_each(|path| self.look_up(path)).and_then(|()| self.read_recorded());
        self.report_created(&notices);
        self.report_listed(&foreign);
        self.check_traces(traced, &notices);
        self.outside.is_before_mount = false;
        self.outside.is_listed = read.is_ok();
        if read.is_err() {
            self.stale.insert(PathBuf::new());
        }
        if self.revision.paths.len() > ENTRIES_MAX {
            self.drop_nameless();
            self.revision = Revision { is_whole: true, bytes: self.take_revision().bytes, ..Revision::default() };
        }
        // After an error, the scan may find the nameless inodes again.
        read.inspect(|()| self.drop_nameless())
    }

    fn drop_nameless(&mut self) {
        for inode in &self.revision.inodes {
            if self.nodes.get(inode).is_some_and(|node| node.paths.is_empty()) {
                self.nodes.remove(inode);
                self.unchecked.remove(inode);
                self.revision.bytes.remove(inode);
            }
        }
    }

    /// Turns the changes into stale paths. Returns those at which the command may have put another entry.
    fn mark_stale(&mut self, mut changes: Changes) -> BTreeSet<PathBuf> {
        let mut own = BTreeSet::new();
        if changes.has_overflowed {
            self.nodes.clear();
            self.stale.insert(PathBuf::new());
        }
        for (folder, name) in changes.names.drain() {
            let Some(path) = self.path_of(folder).map(|folder| folder.join(name)) else { continue };
            // The times of an inode also change when it loses a name.
            self.recorded.extend(self.inode_at(&path));
            own.insert(path.clone());
            self.stale.insert(path);
        }
        let is_renamed = |inode, path: &Path| {
            self.nodes.contains_key(inode) && path.ancestors().any(|above| self.stale.contains(above))
        };
        let is_unknown =
            |(inode, path): &(_, &PathBuf)| self.inode_at(path).as_ref() != Some(*inode) && !is_renamed(*inode, path);
        for (_, path) in Vec::from_iter(changes.paths.iter().filter(is_unknown)) {
            own.insert(path.clone());
            self.distrust(path);
        }
        for (inode, bytes) in std::mem::take(&mut changes.inodes) {
            if changes.plain_writes(inode).and_then(|trace| self.follow_writes(inode, &bytes, trace)).is_some() {
                continue;
            }
            let Some(node) = self.nodes.get(&inode) else { continue };
            self.recorded.insert(inode);
            self.revision.bytes.entry(inode).or_default().extend(bytes);
            self.stale.extend(node.paths.first().filter(|_| node.body != Body::Folder).cloned());
        }
        own
    }

    /// Updates a file that was only written, without a search for its holes.
    fn follow_writes(&mut self, inode: Inode, bytes: &RangeSet<u64>, trace: &Trace) -> Option<()> {
        let node = self.nodes.get_mut(&inode).filter(|node| node.is_file() && !self.recorded.contains(&inode))?;
        let [path] = node.paths.as_slice() else { return None };
        let file = open_below(&self.root, path).ok()?;
        let mut written = node.follow_writes(&file, (bytes, trace), &mut self.accounts)?;
        if let Some(earlier) = self.revision.written.remove(&inode) {
            written.pages.extend(earlier.pages);
            written.has_grown |= earlier.has_grown;
        }
        self.revision.written.insert(inode, written);
        if self.opened.len() < OPENED_MAX {
            self.opened.insert(inode, file);
        }
        self.revision.bytes.entry(inode).or_default().extend(bytes.iter().cloned());
        self.unchecked.insert(inode);
        self.set_unsynced(inode);
        Some(())
    }

    /// Makes the next update read the entry at `path` again, with all its bytes and names. It need not be listed.
    fn distrust(&mut self, path: &Path) {
        if let Some(node) = self.inode_at(path).and_then(|inode| self.nodes.get(&inode)) {
            self.recorded.insert(node.stamp.inode);
            self.revision.bytes.entry(node.stamp.inode).or_default().insert(WHOLE);
            self.stale.extend(node.paths.iter().cloned());
        }
        // A look-up must not begin inside an excluded directory.
        let top = path.ancestors().find(|path| path.parent().is_none_or(|folder| self.paths.contains_key(folder)));
        self.stale.extend(top.map(Path::to_owned));
    }

    fn forget(&mut self, stale: &Path) {
        for path in subtree(&self.paths, stale) {
            let Some(inode) = self.paths.remove(&path) else { continue };
            self.nodes.entry(inode).and_modify(|node| node.remove_path(&path));
            self.revision.inodes.insert(inode);
            self.revision.paths.insert(path.into_os_string().into_vec());
        }
    }

    /// Adds the entry at `path`, if there is one, and those below it.
    fn look_up(&mut self, path: &Path) -> Result<(), Fault> {
        let is_root = path.as_os_str().is_empty();
        if is_root {
            self.read_folder(path)?;
        }
        let root = self.root.try_clone().map_err(|error| self.failed(path, &error))?;
        let mut added = Ok(());
        let walked = walk_at(&root, path.as_os_str().as_bytes(), &self.source.selection.clone(), &mut |found| {
            added = self.add(found).map_err(|error| self.failed(found.relative(), &error));
            if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.map_err(|unread| unread.into_fault(&self.source.path))?;
        if is_root {
            // A later write must get other times than the scan has found.
            await_tick(stamp::now());
        }
        added
    }

    fn add(&mut self, found: &Found<'_>) -> io::Result<()> {
        let (path, stamp) = (found.relative(), FileStamp::of(&found.stat));
        if self.paths.len() >= ENTRIES_MAX {
            return Err(io::Error::other(format!("the state has more than {ENTRIES_MAX} entries")));
        }
        match found.kind() {
            FileType::RegularFile | FileType::Directory | FileType::Symlink => {}
            kind => {
                self.warnings.add_special(kind, path);
                return Ok(());
            }
        }
        self.outside.observe(found);
        let known = self.nodes.get(&stamp.inode).map(|node| node.stamp);
        let is_recorded = known.is_some() && self.recorded.contains(&stamp.inode);
        if is_recorded || known != Some(stamp) {
            let node = Node::read(found, &mut self.accounts)?;
            match &node.body {
                Body::Symlink(target) if found.leads_out(target) => self.warnings.untracked.add(path),
                Body::File { .. } if !is_recorded => {
                    self.revision.bytes.entry(stamp.inode).or_default().insert(WHOLE)
                }
                _ => {}
            }
            self.set_node(node);
        }
        self.add_path(stamp.inode, path);
        Ok(())
    }

    /// Reads the remaining inodes with recorded changes: directories, and files that have lost one of several names.
    fn read_recorded(&mut self) -> Result<(), Fault> {
        for inode in Vec::from_iter(self.recorded.iter().copied()) {
            let node = self.nodes.get(&inode);
            match node.and_then(|node| Some((node.paths.first()?.clone(), node.body == Body::Folder))) {
                Some((path, true)) => self.read_folder(&path)?,
                Some((path, false)) => {
                    self.forget(&path);
                    self.look_up(&path)?;
                }
                None => {}
            }
        }
        self.recorded = HashSet::new();
        Ok(())
    }

    fn read_folder(&mut self, path: &Path) -> Result<(), Fault> {
        let node = self.open(path).and_then(|folder| Node::of_folder(&folder, &mut self.accounts));
        let node = node.map_err(|error| self.failed(path, &error))?;
        let inode = node.stamp.inode;
        self.set_node(node);
        self.add_path(inode, path);
        Ok(())
    }

    fn set_node(&mut self, node: Node) {
        let inode = node.stamp.inode;
        self.unchecked.extend(node.is_file().then_some(inode));
        let paths = self.nodes.remove(&inode).map(|node| node.paths).unwrap_or_default();
        self.nodes.insert(inode, Node { paths, ..node });
        self.recorded.remove(&inode);
        self.set_unsynced(inode);
    }

    fn set_unsynced(&mut self, inode: Inode) {
        if self.unsynced.len() <= SYNCED_ALONE_MAX {
            self.unsynced.insert(inode);
        }
    }

    fn add_path(&mut self, inode: Inode, path: &Path) {
        self.paths.insert(path.to_owned(), inode);
        self.nodes.entry(inode).and_modify(|node| node.add_path(path));
        self.revision.inodes.insert(inode);
    }

    /// Returns whether the next update reads an entry although no change is recorded.
    pub(super) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Closes the files of the last update. They would keep their disk space after a removal.
    pub(super) fn close_files(&mut self) {
        self.opened.clear();
    }

    /// Opens an entry, unless another inode has replaced the listed one.
    fn open(&self, path: &Path) -> io::Result<File> {
        let file = open_below(&self.root, path)?;
        let opened = stamp::inode(&fstat(&file)?);
        if self.inode_at(path).is_none_or(|listed| listed == opened) {
            Ok(file)
        } else {
            Err(ErrorKind::NotFound.into())
        }
    }

    fn failed(&self, path: &Path, error: &io::Error) -> Fault {
        FileFault::new("read", &self.source.path.join(path), error).into()
    }
}

impl ListedFiles for Listing {
    fn inode_at(&self, path: &Path) -> Option<Inode> {
        self.paths.get(path).copied()
    }

    fn set_bytes_saved(&mut self) {
        self.revision.bytes.clear();
        self.unsynced.clear();
        self.unchecked = HashSet::new();
    }
}

impl RevisedFiles for Listing {
    fn take_revision(&mut self) -> Revision {
        std::mem::take(&mut self.revision)
    }

    fn entries(&self) -> Entries<'_> {
        Box::new(self.paths.iter().filter_map(|(path, inode)| Some(self.nodes.get(inode)?.entry(path))))
    }

    fn entries_of(&self, inodes: &BTreeSet<Inode>) -> Vec<Placed<FileKey>> {
        let nodes = inodes.iter().filter_map(|inode| self.nodes.get(inode));
        nodes.flat_map(|node| node.paths.iter().map(|path| node.entry(path))).collect()
    }
}

impl CutFiles for Listing {
    fn read(&self, file: Inode, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.opened.get(&file) {
            Some(opened) => opened.read_exact_at(buffer, offset),
            None => self.open(self.path_of(file).ok_or(ErrorKind::NotFound)?)?.read_exact_at(buffer, offset),
        }
    }
}

/// Returns `top` and the paths below it, as far as they are in `map`.
pub(super) fn subtree<T>(map: &BTreeMap<PathBuf, T>, top: &Path) -> Vec<PathBuf> {
    let later = map.range::<Path, _>((Bound::Included(top), Bound::Unbounded)).map(|(path, _)| path);
    later.take_while(|path| path.starts_with(top)).cloned().collect()
}
