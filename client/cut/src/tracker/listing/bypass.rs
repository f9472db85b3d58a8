//! Finds the changes that other processes make below the mount. Each such entry is read again, with all its bytes.
//!
//! | Evidence | Finds | When |
//! |---|---|---|
//! | the [`Watch`] | changes by system calls | before each cut |
//! | file leases | files that stay open or mapped | at the mount, and in each audit |
//! | a [`Trace`] | new times of a file that the program also writes | before each cut |
//! | the names in a changed directory | new, removed and replaced entries | without a watch, before each cut |
//! | file times | the rest | in the audit that reaches the file; without a watch, before each cut |

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_client_files::tree::Found;
use cairn_client_files::writers::{self, Writers};
use rustix::fs::{AtFlags, FileType, statat};

use super::Listing;
use crate::cut_files::ListedFiles;
use crate::stamp::{self, FileStamp, Inode};
use crate::tracker::changes::{Changes, WHOLE};
use crate::tracker::trace::Trace;
use crate::tracker::watch::{Evidence, Notices, Watch};

/// Changes that have bypassed the mount.
#[derive(Debug)]
pub struct Bypass {
    /// The relative path of the first one.
    pub path: PathBuf,
    /// The inodes that are changed or gone.
    pub inodes: HashSet<Inode>,
}

/// A listing's knowledge of other processes, during one mount.
#[derive(Debug, Default)]
pub(super) struct Outside {
    watch: Option<Arc<Watch>>,
    /// The reason why some entries are not watched.
    failure: Option<io::Error>,
    /// Whether the next scan precedes the mount, so that every writer is another process.
    pub(super) is_before_mount: bool,
    /// Whether the last update has succeeded, so that the listing has every entry of that moment.
    pub(super) is_listed: bool,
    /// The files that were reported since the last audit. Their writer may still have them open.
    suspected: HashSet<Inode>,
    /// The files with unexplained times. Unless the next events of the watch explain them, they are mapped.
    silent: HashSet<Inode>,
    /// The files that another writer still has open. It may have mapped them, so each cut reads them.
    held: HashSet<Inode>,
    found: Option<Bypass>,
    /// The first path of the next audit.
    audit_from: PathBuf,
}

impl Outside {
    /// Begins to watch an entry that a scan has found, before the scan reads it.
    pub(super) fn observe(&mut self, found: &Found<'_>) {
        let is_file = found.kind().is_file();
        // A file's other names may be outside the state.
        if found.kind() == FileType::Directory || is_file && found.stat.st_nlink > 1 {
            self.add(|| found.open());
        }
        if self.is_before_mount && is_file && found.open().is_ok_and(|file| writers::of(file) == Writers::Present) {
            self.held.insert(stamp::inode(&found.stat));
            self.report(found.relative(), stamp::inode(&found.stat));
        }
    }

    fn add(&mut self, open: impl FnOnce() -> io::Result<File>) {
        if let Some(watch) = &self.watch
            && let Err(error) = open().and_then(|file| watch.add(&file))
        {
            self.failure.get_or_insert(error);
        }
    }

    fn report(&mut self, path: &Path, inode: Inode) {
        self.suspected.insert(inode);
        self.found.get_or_insert_with(|| Bypass { path: path.into(), inodes: HashSet::new() }).inodes.insert(inode);
    }

    pub(super) fn take_notices(&self) -> Notices {
        self.watch.as_ref().map(|watch| watch.take()).unwrap_or_default()
    }
}

impl Listing {
    /// Begins to watch for other processes, from the next update on. Call this before each mount.
    pub fn watch(&mut self) -> Option<Arc<Watch>> {
        self.outside = Outside { is_before_mount: true, ..Outside::default() };
        match Watch::new() {
            Ok(watch) => self.outside.watch = Some(Arc::new(watch)),
            Err(error) => self.outside.failure = Some(error),
        }
        self.outside.add(|| self.root.try_clone());
        self.stale.insert(PathBuf::new());
        self.outside.watch.clone()
    }

    /// Stops watching, after an unmount.
    pub fn unwatch(&mut self) {
        self.outside = Outside::default();
        self.close_files();
    }

    /// Returns the reason why only audits find some bypasses, if that is so.
    pub fn watch_failure(&self) -> Option<&io::Error> {
        self.outside.failure.as_ref()
    }

    /// Returns whether an update may find a bypass.
    pub fn suspects_bypass(&self) -> bool {
        self.has_stale() || self.outside.watch.as_ref().is_some_and(|watch| watch.has_notices())
    }

    /// Takes the bypasses that were found since the last call.
    pub fn take_bypass(&mut self) -> Option<Bypass> {
        self.outside.found.take()
    }

    /// Makes the entries stale that other processes may have changed. Returns whether `notices` concern any.
    pub(super) fn mark_noticed(&mut self, notices: &Notices) -> bool {
        self.hold_mapped(notices);
        let noticed = self.noticed(notices);
        for (path, inode, evidence) in &noticed {
            if *evidence == Evidence::Certain
                || !self.recorded.contains(inode) && self.is_rewritten(path) == Some(true)
            {
                self.outside.report(path, *inode);
            }
            if path.file_name().is_some_and(|name| notices.closed.contains(name)) && self.outside.held.remove(inode) {
                self.outside.suspected.insert(*inode);
            }
            self.distrust(path);
        }
        let held = self.outside.held.iter().filter_map(|inode| Some(self.path_of(*inode)?.to_owned()));
        for path in Vec::from_iter(held) {
            self.distrust(&path);
        }
        self.stale.extend(notices.needs_scan.then(PathBuf::new));
        !noticed.is_empty() || notices.needs_scan || notices.has_overflowed
    }

    /// Without a watch, makes the paths stale at which other processes may have put another entry, and returns them.
    pub(super) fn mark_foreign(&mut self, own: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
        if self.outside.failure.is_none() || !self.outside.is_listed {
            return Vec::new();
        }
        let Ok(foreign) = self.unexplained_names(own) else {
            self.stale.insert(PathBuf::new());
            return Vec::new();
        };
        self.report_listed(&foreign);
        self.stale.extend(foreign.iter().cloned());
        foreign
    }

    /// Reports a bypass for each of `paths` that is listed.
    pub(super) fn report_listed(&mut self, paths: &[PathBuf]) {
        for path in paths {
            if let Some(inode) = self.inode_at(path) {
                self.outside.report(path, inode);
            }
        }
    }

    /// Holds the files that have changed without an event. Only the first store into a mapped page sets the times, but
    /// the watch reports the end of the map.
    fn hold_mapped(&mut self, notices: &Notices) {
        for inode in std::mem::take(&mut self.outside.silent) {
            if self.is_unnoticed(inode, notices) {
                self.outside.held.insert(inode);
            }
        }
    }

    /// Returns whether a file is watched under all its names, and `notices` have no event of it.
    fn is_unnoticed(&self, inode: Inode, notices: &Notices) -> bool {
        let is_watched = self.outside.watch.is_some() && self.outside.failure.is_none() && !notices.has_overflowed;
        let node = self.nodes.get(&inode).filter(|node| is_watched && !node.has_unlisted_names());
        node.is_some_and(|node| {
            node.paths.iter().filter_map(|path| path.file_name()).all(|name| !notices.names.contains_key(name))
        })
    }

    /// Reports the entries that other processes have created, once a scan has listed them.
    pub(super) fn report_created(&mut self, notices: &Notices) {
        for (path, inode, evidence) in self.noticed(notices) {
            if evidence == Evidence::Certain {
                self.outside.report(&path, inode);
            }
        }
    }

    fn noticed(&self, notices: &Notices) -> Vec<(PathBuf, Inode, Evidence)> {
        if notices.names.is_empty() {
            return Vec::new();
        }
        let may_be_link = notices.names.keys().any(|name| self.source.selection.includes_file(name.as_ref()));
        let noticed = self.paths.iter().filter_map(|(path, inode)| {
            let by_link =
                || (may_be_link && self.nodes.get(inode)?.has_unlisted_names()).then_some(Evidence::Possible);
            let evidence = notices.names.get(path.file_name()?).copied().or_else(by_link)?;
            Some((path.clone(), *inode, evidence))
        });
        noticed.collect()
    }

    /// Returns the files that `changes` rewrite in part, each with its stamp before the update.
    pub(super) fn traced(&self, changes: &Changes) -> Vec<(Inode, Trace, Option<FileStamp>)> {
        let partial = changes.traces.iter().filter(|(inode, _)| !changes.is_whole(**inode));
        let listed = partial.filter(|(inode, _)| self.nodes.contains_key(inode));
        listed.map(|(&inode, &trace)| (inode, trace, self.current_stamp(inode))).collect()
    }

    /// Counts all bytes of those files as changed, unless the mount's writes explain their stamps after the update.
    pub(super) fn check_traces(&mut self, traced: Vec<(Inode, Trace, Option<FileStamp>)>, notices: &Notices) {
        for (inode, trace, before) in traced {
            let Some(node) = self.nodes.get(&inode).filter(|node| node.is_file()) else { continue };
            match (before.zip(self.current_stamp(inode)), node.paths.first()) {
                (Some((before, after)), _) if trace.explains(&before, &after) => continue,
                (Some(_), Some(path)) => {
                    self.outside.report(path, inode);
                    if self.is_unnoticed(inode, notices) {
                        self.outside.silent.insert(inode);
                    }
                }
                _ => {}
            }
            self.revision.bytes.entry(inode).or_default().insert(WHOLE);
        }
    }

    /// Returns the stamp of an inode, unless an update has yet to read it again.
    fn current_stamp(&self, inode: Inode) -> Option<FileStamp> {
        self.nodes.get(&inode).filter(|_| !self.recorded.contains(&inode)).map(|node| node.stamp)
    }

    /// Returns whether the size or the modification time of a listed entry has changed, or `None` if it is gone.
    fn is_rewritten(&self, path: &Path) -> Option<bool> {
        let (listed, now) = self.stamps(path)?;
        (now.inode == listed.inode).then_some(now.is_written_since(&listed))
    }

    /// Returns the stamps that the listing and the disk have for `path`.
    pub(super) fn stamps(&self, path: &Path) -> Option<(FileStamp, FileStamp)> {
        let listed = self.nodes.get(&self.inode_at(path)?)?.stamp;
        let now = statat(&self.root, path, AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH).ok()?;
        Some((listed, FileStamp::of(&now)))
    }

    /// Returns the next `count` entries of a round through all of them.
    pub(crate) fn next_audited(&mut self, count: usize) -> Vec<(PathBuf, Inode)> {
        let from =
            if count < self.paths.len() { std::mem::take(&mut self.outside.audit_from) } else { PathBuf::new() };
        let mut entries = self.paths.range(from..);
        let next = entries.by_ref().take(count).map(|(path, inode)| (path.clone(), *inode)).collect();
        self.outside.audit_from = entries.next().map(|(path, _)| path.clone()).unwrap_or_default();
        next
    }

    /// Compares an entry with the disk. A missing or replaced one is a change of its directory.
    pub(crate) fn audit(&mut self, path: &Path, inode: Inode, is_pending: impl Fn() -> bool) {
        let Some((listed, now)) = self.stamps(path).filter(|(listed, now)| now.inode == listed.inode) else { return };
        let is_written = now.is_written_since(&listed);
        // A new change time alone is no proof of a bypass: the command may have renamed the file.
        if (is_written || now != listed && self.watch_failure().is_some()) && !is_pending() {
            self.distrust(path);
            // The times of a directory also change with its excluded entries.
            if is_written && self.nodes.get(&inode).is_some_and(|node| node.is_file()) {
                self.outside.report(path, inode);
                self.outside.silent.insert(inode);
            }
        }
    }

    /// Finds the files that another process still has open for writing. A lease cannot show that for a file which the
    /// mount has open too, so the earlier finding stands.
    pub(crate) fn audit_held(&mut self, is_open_in_mount: impl Fn(Inode) -> bool) {
        let held = std::mem::take(&mut self.outside.held);
        for &inode in std::mem::take(&mut self.outside.suspected).union(&held) {
            let Some(path) = self.path_of(inode).map(Path::to_owned) else { continue };
            let was_held = held.contains(&inode);
            let is_foreign = || was_held || !is_open_in_mount(inode);
            // The mount may open or close the file during the attempt.
            let is_held = is_foreign()
                && self.open(&path).is_ok_and(|file| writers::of(file) == Writers::Present)
                && is_foreign();
            if is_held {
                self.outside.held.insert(inode);
                self.outside.report(&path, inode);
            }
            if is_held || was_held {
                self.distrust(&path);
            }
        }
    }
}
