//! Finds the file below for the id in a request.
//!
//! A file without a cached descriptor is opened again by name: one component at a time, without following links, and
//! checked against its inode number. A file that loses its last name keeps a descriptor until the kernel forgets it.
//! It stays usable that way, and the file system below cannot give its number to another file.

use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::io::Result;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use cairn_client_cut::Inode;
use rustix::fs::{AtFlags, RenameFlags, renameat_with, statat, unlinkat};
use rustix::io::Errno;

use super::deletions::Deletions;
use super::descriptors::{Access, Descriptors, Slot, open_entry, reopen};
use super::nodes::{Id, Name, Nodes, ROOT};
use super::{caller, lock, locks, wait_until};

/// Longest wait for a file that a process below the mount has locked.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The files below one mount.
pub(super) struct Inodes {
    /// Held exclusively while a name in the table differs from the name below. Taken before `state`.
    naming: RwLock<()>,
    state: Mutex<State>,
    takes_locks: bool,
    pub(super) deletions: Deletions,
}

struct State {
    nodes: Nodes,
    descriptors: Descriptors,
    /// Number of open files of the application, for each node and access.
    open: HashMap<(Id, Access), u64>,
    /// The nodes that have changed below since the kernel cached their pages.
    outdated: HashSet<Id>,
}

/// An entry that is about to be removed or renamed.
struct Held {
    inode: Inode,
    file: Arc<File>,
}

/// Returns the identity of a file below.
pub(super) fn inode_of(metadata: &Metadata) -> Inode {
    (metadata.dev(), metadata.ino())
}

impl Inodes {
    /// Creates the table for a process that may have `limit` descriptors.
    pub(super) fn new(root: Arc<File>, limit: usize) -> Result<Self> {
        let nodes = Nodes::new(inode_of(&root.metadata()?));
        let takes_locks = locks::are_advisory(&root);
        let mut descriptors = Descriptors::new(limit);
        descriptors.insert(ROOT, Access::Path, root);
        let state = Mutex::new(State { nodes, descriptors, open: HashMap::new(), outdated: HashSet::new() });
        Ok(Self { naming: RwLock::default(), state, takes_locks, deletions: Deletions::default() })
    }

    /// Applies `change`, and closes the surplus descriptors outside the lock: closing a deleted file can be slow.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        let State { nodes, descriptors, open, outdated } = &mut *state;
        let removed = nodes.take_removed();
        for id in &removed {
            outdated.remove(id);
        }
        let mut surplus: Vec<_> = removed.iter().filter_map(|id| descriptors.remove(*id)).collect();
        surplus.extend(descriptors.evict(|id, file| {
            nodes.name(id).is_some() && accesses(open, id).all(|access| is_permitted(file, access))
        }));
        drop(state);
        drop(surplus);
        removed.into_iter().for_each(|id| self.deletions.end(id));
        result
    }

    pub(super) fn inode(&self, id: Id) -> Result<Inode> {
        Ok(lock(&self.state).nodes.inode(id).ok_or(Errno::STALE)?)
    }

    pub(super) fn path(&self, id: Id) -> Option<PathBuf> {
        lock(&self.state).nodes.path(id)
    }

    /// Returns a descriptor that allows `access`.
    pub(super) fn file(&self, id: Id, access: Access) -> Result<Arc<File>> {
        if let Some(file) = lock(&self.state).descriptors.get(id, access) {
            return Ok(file);
        }
        let entry = self.resolve(id)?;
        if access == Access::Path {
            return Ok(entry);
        }
        // After a change that bypassed the mount, the number may belong to a FIFO or a device.
        if !entry.metadata().map(|metadata| metadata.is_file() || metadata.is_dir())? {
            return Err(Errno::STALE.into());
        }
        let open = |access: Access| reopen(&entry, access.flags()).map(|file| (access, Arc::new(file)));
        let (access, file) = match access {
            Access::Write => open(Access::ReadWrite).or_else(|_| open(access))?,
            _ => open(access)?,
        };
        if self.takes_locks && access.writes() {
            // An open file has lost its locks with its evicted descriptor.
            locks::acquire(&file);
        }
        self.update(|state| state.cache(id, access, file.clone()));
        Ok(file)
    }

    /// Opens the node, starting at its nearest ancestor that has a descriptor.
    fn resolve(&self, mut id: Id) -> Result<Arc<File>> {
        let _naming = self.naming.read().unwrap_or_else(PoisonError::into_inner);
        let mut state = lock(&self.state);
        let mut steps = Vec::new();
        let mut file = loop {
            if let Some(file) = state.descriptors.get(id, Access::Path) {
                break file;
            }
            // Renames that bypassed the mount can leave a cycle in the table.
            let name = state.nodes.name(id).filter(|_| steps.len() < state.nodes.count()).ok_or(Errno::STALE)?;
            steps.push((id, state.nodes.inode(id), name.name.to_owned()));
            id = name.parent;
        };
        drop(state);
        for (id, inode, name) in steps.into_iter().rev() {
            file = match open_entry(&file, &name) {
                Ok(entry) if Some(inode_of(&entry.metadata()?)) == inode => Arc::new(entry),
                Ok(_) | Err(Errno::NOENT | Errno::NOTDIR) => return Err(Errno::STALE.into()),
                Err(error) => return Err(error.into()),
            };
            self.update(|state| state.cache(id, Access::Path, file.clone()));
        }
        Ok(file)
    }

    /// Finds an entry, and counts one look-up by the kernel.
    pub(super) fn look_up(&self, name: Name<'_>) -> Result<(Id, Metadata)> {
        let dir = self.file(name.parent, Access::Path)?;
        let _naming = self.naming.read().unwrap_or_else(PoisonError::into_inner);
        self.remember(open_entry(dir, name.name)?, Access::Path, Some(name))
    }

    /// Counts one look-up of `file` by the kernel.
    pub(super) fn remember(&self, file: File, access: Access, name: Option<Name<'_>>) -> Result<(Id, Metadata)> {
        let metadata = file.metadata()?;
        self.update(|state| {
            if metadata.is_file() && metadata.nlink() <= 1 {
                state.retire_unless_named(inode_of(&metadata), name);
            }
            let id = state.nodes.remember(inode_of(&metadata), name);
            state.cache(id, access, Arc::new(file));
            Ok((id, metadata))
        })
    }

    pub(super) fn forget(&self, id: Id, count: u64) {
        self.update(|state| state.nodes.forget(id, count));
    }

    /// Fails if the descriptors that cannot be evicted have reached their limit.
    pub(super) fn check_room(&self) -> Result<()> {
        if lock(&self.state).descriptors.is_full() { Err(Errno::NFILE.into()) } else { Ok(()) }
    }

    /// Counts an open file of the application, and locks the file below for a writer.
    pub(super) fn open(&self, id: Id, access: Access) -> Result<()> {
        if self.file(id, access)?.metadata()?.nlink() == 0 {
            let _naming = self.naming.read().unwrap_or_else(PoisonError::into_inner);
            if self.path(id).is_some() {
                // It was deleted or replaced below the mount. After this error, the kernel looks its name up again.
                return Err(Errno::STALE.into());
            }
        }
        // Counting precedes locking, or a concurrent release could close the locked descriptor.
        *lock(&self.state).open.entry((id, access)).or_default() += 1;
        let acquire = || self.file(id, access).is_ok_and(|file| locks::acquire(&file));
        if self.takes_locks && access.writes() && !wait_until(LOCK_TIMEOUT, acquire) {
            let path = self.path(id).unwrap_or_default();
            tracing::warn!(?path, "refused to open a file that a process has locked below the mount");
            self.release(id, access);
            return Err(Errno::BUSY.into());
        }
        Ok(())
    }

    /// Reverses [`Self::open`]. A file that the application has closed does not stay open for writing below.
    pub(super) fn release(&self, id: Id, access: Access) {
        self.update(|state| {
            if let Some(count @ 2..) = state.open.remove(&(id, access)) {
                state.open.insert((id, access), count - 1);
            }
            self.note_if_deleted(state, Some(id));
            state.remove_if_unused(id)
        });
    }

    /// Returns a descriptor of the node, after restoring those that its open files need. Call this before a change of
    /// permissions, which may prevent an ordinary user from opening the file again.
    pub(super) fn file_as_opened(&self, id: Id) -> Result<Arc<File>> {
        let needed: Vec<_> = accesses(&lock(&self.state).open, id).collect();
        needed.into_iter().try_fold(self.file(id, Access::Path)?, |_, access| self.file(id, access))
    }

    pub(super) fn is_open_for_writing(&self, id: Id) -> bool {
        accesses(&lock(&self.state).open, id).any(|access| access != Access::Read)
    }

    pub(super) fn mappable(&self) -> Vec<Inode> {
        let state = lock(&self.state);
        let open = state.open.keys().filter(|(_, access)| *access == Access::ReadWrite);
        open.filter_map(|(id, _)| state.nodes.inode(*id)).collect()
    }

    /// Returns whether this process has the file below open for writing.
    pub(super) fn has_writer(&self, inode: Inode) -> bool {
        let mut state = lock(&self.state);
        state.nodes.find(inode).is_some_and(|id| state.descriptors.get(id, Access::Write).is_some())
    }

    /// Records that an inode has changed below, and may have lost its name. Returns its id if the kernel knows it.
    pub(super) fn set_outdated(&self, inode: Inode) -> Option<Id> {
        let mut state = lock(&self.state);
        let id = state.nodes.find(inode)?;
        state.outdated.insert(id);
        let unused = state.remove_if_unused(id);
        drop(state);
        drop(unused);
        Some(id)
    }

    /// Returns whether the node has changed below since the last call.
    pub(super) fn take_outdated(&self, id: Id) -> bool {
        lock(&self.state).outdated.remove(&id)
    }

    /// Returns the paths at which the application has a file open for writing that is no longer there, because another
    /// process has removed or replaced it below. Skips the files for which `is_listed` holds.
    pub(super) fn displaced(&self, is_listed: impl Fn(Inode) -> bool) -> Vec<PathBuf> {
        let _naming = self.naming.read().unwrap_or_else(PoisonError::into_inner);
        let mut state = lock(&self.state);
        let Some(root) = state.descriptors.get(ROOT, Access::Path) else { return Vec::new() };
        let written = state.open.keys().filter(|(_, access)| access.writes());
        let unlisted: Vec<_> = written
            .filter_map(|(id, _)| {
                Some((state.nodes.inode(*id).filter(|inode| !is_listed(*inode))?, state.nodes.path(*id)?))
            })
            .collect();
        drop(state);
        let is_displaced = |(inode, path): &(Inode, PathBuf)| match statat(&root, path, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => (stat.st_dev, stat.st_ino) != *inode,
            Err(error) => matches!(error, Errno::NOENT | Errno::NOTDIR),
        };
        unlisted.into_iter().filter(is_displaced).map(|(_, path)| path).collect()
    }

    /// Removes an entry below and in the table.
    pub(super) fn unlink(&self, name: Name<'_>, flags: AtFlags) -> Result<()> {
        let dir = self.file(name.parent, Access::Path)?;
        let removed = self.hold(&dir, name)?;
        let _naming = self.naming.write().unwrap_or_else(PoisonError::into_inner);
        unlinkat(&dir, name.name, flags)?;
        self.update(|state| {
            state.rename(&removed, name, None);
            self.note_if_deleted(state, state.nodes.find(removed.inode));
        });
        Ok(())
    }

    /// Renames an entry below and in the table.
    pub(super) fn rename(&self, from: Name<'_>, to: Name<'_>, flags: RenameFlags) -> Result<()> {
        let from_dir = self.file(from.parent, Access::Path)?;
        let to_dir = self.file(to.parent, Access::Path)?;
        let moved = self.hold(&from_dir, from)?;
        let replaced = match self.hold(&to_dir, to) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            held => Some(held?),
        };
        let _naming = self.naming.write().unwrap_or_else(PoisonError::into_inner);
        renameat_with(&from_dir, from.name, &to_dir, to.name, flags)?;
        self.update(|state| {
            if let Some(replaced) = &replaced {
                state.rename(replaced, to, flags.contains(RenameFlags::EXCHANGE).then_some(from));
                self.note_if_deleted(state, state.nodes.find(replaced.inode));
            }
            state.rename(&moved, from, Some(to));
        });
        Ok(())
    }

    fn note_if_deleted(&self, state: &State, id: Option<Id>) {
        if let Some(id) = id.filter(|id| state.nodes.inode(*id).is_some() && state.nodes.name(*id).is_none()) {
            self.deletions.begin(id);
        }
    }

    fn hold(&self, dir: &File, name: Name<'_>) -> Result<Held> {
        self.check_room()?;
        let file = Arc::new(open_entry(dir, name.name)?);
        Ok(Held { inode: inode_of(&file.metadata()?), file })
    }

    /// Closes all files below. An outside process can keep the serving threads alive after the unmount.
    pub(super) fn close_descriptors(&self) {
        let mut state = lock(&self.state);
        state.descriptors = Descriptors::new(0);
        state.open.clear();
    }
}

impl State {
    /// Retires the node of a closed file, unless it has the file's only `name`. Its own name was then removed below the
    /// mount, and the kernel's cache of that name must not lead to this file.
    fn retire_unless_named(&mut self, inode: Inode, name: Option<Name<'_>>) {
        if let Some(id) = self.nodes.find(inode)
            && self.nodes.name(id).is_some_and(|known| Some(known) != name)
            && accesses(&self.open, id).next().is_none()
        {
            self.nodes.retire(id);
        }
    }

    /// Removes the descriptors of a node that the application has not open, and that can be found again by its name.
    fn remove_if_unused(&mut self, id: Id) -> Option<Slot> {
        let is_unused = accesses(&self.open, id).next().is_none() && self.nodes.name(id).is_some();
        is_unused.then(|| self.descriptors.remove(id))?
    }

    fn cache(&mut self, id: Id, access: Access, file: Arc<File>) {
        if self.nodes.inode(id).is_some() {
            self.descriptors.insert(id, access, file);
        }
    }

    fn rename(&mut self, held: &Held, from: Name<'_>, to: Option<Name<'_>>) {
        let Some(id) = self.nodes.find(held.inode) else { return };
        self.nodes.remove_name(id, from);
        match to {
            Some(to) => self.nodes.add_name(id, to),
            None => self.cache(id, Access::Path, held.file.clone()),
        }
    }
}

/// Returns the ways in which the application has opened the node.
fn accesses(open: &HashMap<(Id, Access), u64>, id: Id) -> impl Iterator<Item = Access> {
    [Access::ReadWrite, Access::Write, Access::Read]
        .into_iter()
        .filter(move |access| open.contains_key(&(id, *access)))
}

/// Returns whether the mode of `file` would let the agent open it again.
fn is_permitted(file: &File, access: Access) -> bool {
    let needed = if access == Access::Read { 0o400 } else { 0o600 };
    caller::can_switch_users() || file.metadata().is_ok_and(|metadata| metadata.mode() & needed == needed)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{FileExt, symlink};

    use tempfile::TempDir;

    use super::*;

    const LIMIT: usize = 32;

    fn name(parent: Id, name: &str) -> Name<'_> {
        Name { parent, name: name.as_ref() }
    }

    /// Returns a directory with the files `dir/a` and `dir/b`, its table, and the ids of the three entries.
    fn example() -> (TempDir, Inodes, [Id; 3]) {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("dir")).unwrap();
        let inodes = Inodes::new(Arc::new(File::open(root.path()).unwrap()), LIMIT).unwrap();
        let dir = inodes.look_up(name(ROOT, "dir")).unwrap().0;
        let [a, b] = ["a", "b"].map(|file| {
            fs::write(root.path().join("dir").join(file), file).unwrap();
            inodes.look_up(name(dir, file)).unwrap().0
        });
        (root, inodes, [dir, a, b])
    }

    /// Opens more files than the limit allows, which evicts the earlier ones.
    fn open_many(root: &TempDir, inodes: &Inodes) {
        for file in (0..LIMIT).map(|number| number.to_string()) {
            fs::write(root.path().join(&file), "").unwrap();
            inodes.open(inodes.look_up(name(ROOT, &file)).unwrap().0, Access::Read).unwrap();
            assert!(inodes.check_room().is_ok());
        }
    }

    fn content(inodes: &Inodes, id: Id) -> char {
        let mut byte = [0];
        inodes.file(id, Access::Read).unwrap().read_exact_at(&mut byte, 0).unwrap();
        byte[0].into()
    }

    #[test]
    fn evicted_files_are_found_after_renames() {
        let (root, inodes, [dir, a, b]) = example();
        inodes.rename(name(dir, "a"), name(dir, "b"), RenameFlags::EXCHANGE).unwrap();
        inodes.rename(name(ROOT, "dir"), name(ROOT, "moved"), RenameFlags::empty()).unwrap();
        open_many(&root, &inodes);
        assert_eq!([a, b].map(|id| content(&inodes, id)), ['a', 'b']);
    }

    #[test]
    fn deleted_and_replaced_files_stay_until_they_are_forgotten() {
        let (root, inodes, [dir, a, b]) = example();
        inodes.rename(name(dir, "a"), name(dir, "b"), RenameFlags::empty()).unwrap();
        inodes.unlink(name(dir, "b"), AtFlags::empty()).unwrap();
        open_many(&root, &inodes);
        assert_eq!([a, b].map(|id| content(&inodes, id)), ['a', 'b']);
        let descriptor = Arc::downgrade(&inodes.file(a, Access::Read).unwrap());
        inodes.forget(a, 1);
        assert!(descriptor.upgrade().is_none());
    }

    #[test]
    fn a_link_in_place_of_a_directory_is_not_followed() {
        let (root, inodes, [_, a, _]) = example();
        open_many(&root, &inodes);
        fs::rename(root.path().join("dir"), root.path().join("elsewhere")).unwrap();
        symlink("elsewhere", root.path().join("dir")).unwrap();
        assert_eq!(inodes.file(a, Access::Write).unwrap_err().raw_os_error(), Some(libc::ESTALE));
    }

    #[test]
    fn a_name_that_is_gone_below_does_not_lead_to_the_next_file_with_its_number() {
        let (root, inodes, [dir, a, _]) = example();
        fs::rename(root.path().join("dir/a"), root.path().join("dir/c")).unwrap();
        let c = inodes.look_up(name(dir, "c")).unwrap().0;
        assert_eq!(inodes.open(a, Access::Write).unwrap_err().raw_os_error(), Some(libc::ESTALE));
        inodes.forget(a, 1);
        assert_eq!((inodes.look_up(name(dir, "c")).unwrap().0, content(&inodes, c)), (c, 'a'));
    }

    #[test]
    fn a_writer_and_a_lock_below_exclude_each_other() {
        let (root, inodes, [_, a, _]) = example();
        let below = File::options().write(true).open(root.path().join("dir/a")).unwrap();
        inodes.open(a, Access::Write).unwrap();
        open_many(&root, &inodes);
        assert!(below.try_lock_shared().is_err());
        assert!(rustix::fs::fcntl_lock(&below, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_err());
        inodes.release(a, Access::Write);

        below.try_lock_shared().unwrap();
        assert_eq!(inodes.open(a, Access::ReadWrite).unwrap_err().raw_os_error(), Some(libc::EBUSY));
        assert!(inodes.mappable().is_empty() && inodes.open(a, Access::Read).is_ok());
    }

    #[test]
    fn a_file_is_mappable_while_it_is_open_for_reading_and_writing() {
        let (_root, inodes, [_, a, b]) = example();
        for (id, access) in [(a, Access::ReadWrite), (a, Access::ReadWrite), (a, Access::Read), (b, Access::Write)] {
            inodes.open(id, access).unwrap();
        }
        inodes.release(a, Access::ReadWrite);
        assert_eq!(inodes.mappable(), [inodes.inode(a).unwrap()]);
        inodes.release(a, Access::ReadWrite);
        assert!(inodes.mappable().is_empty());
    }
}
