//! The entries of a mirror, and their changes since its last version.
//!
//! A scan finds them in the same order each time. It takes the old entries from the front of a queue, and puts the new
//! ones at its end.

use std::collections::VecDeque;

use cairn_client_files::tree::Attributes;
use cairn_client_files::tree::walk::walk_order;
use rustix::fs::{FileType, Stat};

use crate::cut_files::Revision;
use crate::source::ENTRIES_MAX;
use crate::stamp::{FileStamp, Inode};

/// A directory, file or link, with its path relative to [`Source::folder`](crate::Source::folder).
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MirrorEntry {
    pub(super) path: Box<[u8]>,
    pub(super) stamp: FileStamp,
    /// Whether its inode has several names.
    pub(super) has_names: bool,
    pub(super) is_followed: bool,
    /// Whether the inode was made durable after it had got this stamp.
    pub(super) is_synced: bool,
    pub(super) body: Body,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Body {
    Folder(Box<Attributes>),
    Link(Box<Link>),
    /// A regular file. Its content is that of its inode.
    File,
    /// A named pipe or a device, which holds no data and is not saved.
    Special(FileType),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) attributes: Attributes,
    pub(super) target: Vec<u8>,
    pub(super) leads_out: bool,
}

impl MirrorEntry {
    pub(super) fn new(path: &[u8], stat: &Stat, is_followed: bool, body: Body) -> Self {
        let has_names = stat.st_nlink > 1 && !matches!(body, Body::Folder(_));
        Self { path: path.into(), stamp: FileStamp::of(stat), has_names, is_followed, is_synced: false, body }
    }
}

/// The entries that the last scan found, in its order.
#[derive(Debug, Default)]
pub(super) struct MirrorEntries {
    queue: VecDeque<MirrorEntry>,
    /// The number of old entries that the scan in progress has not reached.
    unreached: usize,
    /// `None` while no version needs to know the changes, because it will take all entries and bytes.
    revision: Option<Revision>,
}

impl MirrorEntries {
    pub(super) fn len(&self) -> usize {
        self.queue.len() - self.unreached
    }

    pub(super) fn get(&self, at: usize) -> Option<&MirrorEntry> {
        self.queue.get(at)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &MirrorEntry> {
        self.queue.iter()
    }

    pub(super) fn begin_scan(&mut self) {
        self.unreached = self.queue.len();
    }

    /// Adds the next entry of a scan.
    pub(super) fn push(&mut self, mut new: MirrorEntry) {
        while let Some(old) = self.pop_old_if(|old| walk_order(&old.path, &new.path).is_le()) {
            new.is_synced = old.is_synced;
            if new == old {
                return self.queue.push_back(old);
            }
            self.set_gone(old);
        }
        self.set_changed(new.stamp.inode);
        self.queue.push_back(MirrorEntry { is_synced: false, ..new });
    }

    /// Ends a scan. An incomplete one keeps the entries that it has not reached.
    pub(super) fn end_scan(&mut self, is_complete: bool) {
        while let Some(old) = self.pop_old_if(|_| is_complete) {
            self.set_gone(old);
        }
        self.queue.rotate_left(std::mem::take(&mut self.unreached));
    }

    /// Gives the regular file at a position new metadata of the same inode.
    pub(super) fn set_stat(&mut self, at: usize, stat: &Stat) {
        let stamp = FileStamp::of(stat);
        if let Some(entry) = self.queue.get_mut(at).filter(|entry| entry.stamp != stamp) {
            *entry = MirrorEntry::new(&entry.path, stat, entry.is_followed, Body::File);
            self.set_changed(stamp.inode);
        }
    }

    pub(super) fn set_synced(&mut self, mut is_synced: impl FnMut(&MirrorEntry) -> bool) {
        self.queue.iter_mut().for_each(|entry| entry.is_synced |= is_synced(entry));
    }

    /// Records that the next version must take the entries of an inode again.
    pub(super) fn set_changed(&mut self, inode: Inode) {
        self.revision.take_if(|revision| revision.inodes.len().max(revision.paths.len()) > ENTRIES_MAX);
        if let Some(revision) = &mut self.revision {
            revision.inodes.insert(inode);
        }
    }

    /// Returns the changes since the last call, without their bytes. `None` if anything may have changed.
    pub(super) fn take_revision(&mut self) -> Option<Revision> {
        self.revision.replace(Revision::default())
    }

    fn set_gone(&mut self, entry: MirrorEntry) {
        self.set_changed(entry.stamp.inode);
        if let Some(revision) = &mut self.revision {
            revision.paths.insert(entry.path.into());
        }
    }

    fn pop_old_if(&mut self, is_due: impl FnOnce(&MirrorEntry) -> bool) -> Option<MirrorEntry> {
        self.queue.front().filter(|old| self.unreached > 0 && is_due(old))?;
        self.unreached -= 1;
        self.queue.pop_front()
    }
}
