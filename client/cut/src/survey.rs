//! The files of a state that are being written, and the test for a checkpoint in progress.

mod recheck;

use std::cell::LazyCell;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::{Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_agent::machine::{self, Open};
use cairn_client_files::sqlite::{Databases, INDEX, is_database};
use cairn_client_files::tree::Found;
use cairn_client_files::tree::extent::{self, Extent};
use cairn_client_files::tree::walk::walk_order;
use cairn_store::disk::open_regular;
use cairn_store::segment::Kind;
use rustix::fs::FileType;

pub use self::recheck::Recheck;
use super::handles::{Handles, Use, WritingProcess};
use super::source::{ENTRIES_MAX, Source};
use super::stamp::{FileStamp, Inode};
use super::times::Times;

/// The regular files of a state at one time.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// In the order of a walk. Successive surveys share the files that have not changed.
    files: Vec<Arc<Surveyed>>,
    databases: Databases,
    /// Whether some entries could not be examined.
    is_partial: bool,
}

#[derive(Clone, Debug)]
struct Surveyed {
    path: Box<[u8]>,
    stamp: FileStamp,
    used: Use,
    /// Whether the file is an SQLite database or belongs to one.
    is_sqlite: bool,
}

impl Survey {
    /// Examines every file. That opens and closes them, which releases this process's POSIX locks on them.
    pub fn of(source: &Source, handles: &Handles) -> Self {
        Self::default().again(source, handles, false)
    }

    /// Works like [`Survey::of`], and shares memory with this survey. With `skips_idle`, it does not open an ordinary file
    /// that was closed and has not changed since. It then misses that another process than the program's has opened one.
    pub fn again(&self, source: &Source, handles: &Handles, skips_idle: bool) -> Self {
        let mut survey = Self::default();
        let walked = source.walk(&mut |found| {
            let stamp = FileStamp::of(&found.stat);
            let was = self.get(found.path, survey.files.len()).filter(|_| skips_idle && source.kind == Kind::Tree);
            match was.filter(|was| was.stamp == stamp && was.is_idle()) {
                Some(was) => {
                    survey.add(source, self, found.path, (stamp, handles.use_after(stamp.inode, was.used), false))
                }
                None => survey.examine(source, self, found, handles),
            }
            if survey.files.len() < ENTRIES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        survey.is_partial |= walked.is_err() || survey.files.len() >= ENTRIES_MAX;
        survey
    }

    /// Opens an entry and adds it, if it is a regular file.
    fn examine(&mut self, source: &Source, earlier: &Self, found: &Found<'_>, handles: &Handles) {
        if found.kind() != FileType::RegularFile || self.is_index(found.path) {
            return;
        }
        match found.open() {
            Ok(file) => {
                let is_database = is_database(&source.folder().join(found.relative()), &file);
                let used = handles.use_of(&found.stat, &file);
                self.add(source, earlier, found.path, (FileStamp::of(&found.stat), used, is_database));
            }
            Err(_) => self.is_partial = true,
        }
    }

    /// Adds or replaces a file. A database must precede its side files.
    pub(super) fn add(
        &mut self,
        source: &Source,
        earlier: &Self,
        path: &[u8],
        (stamp, used, is_database): (FileStamp, Use, bool),
    ) {
        if is_database {
            self.databases.insert(path);
        }
        let is_sqlite = is_database || self.databases.own(path);
        if !is_sqlite && source.kind == Kind::File && source.path.file_name() != Some(OsStr::from_bytes(path)) {
            return;
        }
        let file = match earlier.get(path, self.files.len()) {
            Some(was) if (was.stamp, was.used, was.is_sqlite) == (stamp, used, is_sqlite) => Arc::clone(was),
            _ => Arc::new(Surveyed { path: path.into(), stamp, used, is_sqlite }),
        };
        if self.files.last().is_none_or(|last| walk_order(&last.path, path).is_lt()) {
            return self.files.push(file);
        }
        self.files.splice(self.search(path).map_or_else(|at| at..at, |at| at..at + 1), [file]);
    }

    /// Returns the file at `path`. That needs no search if it has the position `guess`.
    fn get(&self, path: &[u8], guess: usize) -> Option<&Arc<Surveyed>> {
        self.files.get(guess).filter(|file| *file.path == *path).or_else(|| self.files.get(self.search(path).ok()?))
    }

    fn search(&self, path: &[u8]) -> Result<usize, usize> {
        self.files.binary_search_by(|file| walk_order(&file.path, path))
    }

    /// Returns whether `path` is the shared-memory index of a database, which holds no data of its own.
    pub(super) fn is_index(&self, path: &[u8]) -> bool {
        path.strip_suffix(INDEX.as_bytes()).is_some_and(|database| self.has_database_at(database))
    }

    pub(super) fn has_database_at(&self, path: &[u8]) -> bool {
        self.databases.contains(path)
    }

    /// Returns the same files, as if all of them were closed.
    pub fn closed(mut self) -> Self {
        self.files
            .iter_mut()
            .filter(|file| file.used != Use::CLOSED)
            .for_each(|file| Arc::make_mut(file).used = Use::CLOSED);
        self
    }

    /// Returns whether a file other than a database is open for writing.
    pub fn writer(&self) -> machine::Writer {
        let has = |wanted: fn(WritingProcess) -> bool| self.ordinary().any(|file| wanted(file.used.writer));
        if has(|writer| matches!(writer, WritingProcess::Program { .. } | WritingProcess::Other)) {
            machine::Writer::Open
        } else if self.is_partial || has(|writer| writer != WritingProcess::None) {
            machine::Writer::Unknown
        } else {
            machine::Writer::None
        }
    }

    /// Returns whether the program's own processes have a file open for writing, other than a log.
    pub fn is_written_by(&self, handles: &Handles) -> bool {
        let written = handles.data_files();
        let is_data = |file: &&Arc<Surveyed>| file.used.writer == WritingProcess::Program { appends: false };
        self.files.iter().filter(is_data).any(|file| written.contains(&file.stamp.inode))
    }

    /// Returns whether some entries could not be examined.
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Returns whether there is an SQLite database.
    pub fn has_database(&self) -> bool {
        self.files.iter().any(|file| file.is_sqlite)
    }

    /// Returns whether there are SQLite databases and no other files.
    pub fn has_only_databases(&self) -> bool {
        !self.is_partial && self.has_database() && self.ordinary().next().is_none()
    }

    /// Returns whether a file may change without a change of its times.
    pub fn may_hide_changes(&self) -> bool {
        self.mapped().next().is_some() || self.files.iter().any(|file| file.used.times == Times::Unreliable)
    }

    /// Returns whether every change after the time `at` gives a file other times. The last sync of the state has followed
    /// the time `synced_at`. Both count from 1970.
    pub fn is_settled(&self, at: Duration, synced_at: Duration) -> bool {
        let since = |file: &Surveyed| if file.used.times == Times::Exact || file.is_sqlite { at } else { synced_at };
        !self.may_hide_changes() && self.files.iter().all(|file| file.stamp.is_settled(since(file), false))
    }

    /// Reads the files that may change without a change of their times, and returns their paths and hashes.
    pub fn hash_mapped(&self, source: &Source) -> Vec<(PathBuf, Option<blake3::Hash>)> {
        Self::hash(source, self.mapped())
    }

    /// Works like [`Survey::hash_mapped`] for the files that are open for writing.
    pub(super) fn hash_open(&self, source: &Source) -> Vec<(PathBuf, Option<blake3::Hash>)> {
        Self::hash(source, self.ordinary().filter(|file| file.used.is_open()).map(|file| &*file.path))
    }

    fn hash<'a>(source: &Source, paths: impl Iterator<Item = &'a [u8]>) -> Vec<(PathBuf, Option<blake3::Hash>)> {
        let hash = |path: &Path| {
            let file = open_regular(&path.canonicalize().ok()?).ok()?;
            let size = file.metadata().ok()?.len();
            // Holes may be far larger than any version.
            let mut hasher = blake3::Hasher::new();
            for Extent { offset, length } in extent::of(&file, size) {
                (&file).seek(SeekFrom::Start(offset)).ok()?;
                hasher.update(&offset.to_le_bytes()).update_reader((&file).take(length)).ok()?;
            }
            Some(hasher.finalize())
        };
        let paths = paths.map(|path| source.folder().join(OsStr::from_bytes(path)));
        paths.map(|path| (path.clone(), hash(&path))).collect()
    }

    fn mapped(&self) -> impl Iterator<Item = &[u8]> {
        // SQLite does not write through maps.
        self.ordinary()
            .filter(|file| file.used.may_be_mapped || file.used.times.hide_changes(false))
            .map(|file| &*file.path)
    }

    /// Returns the relative path of a file other than a database that was changed, added or removed since `before`.
    pub fn changed_since(&self, before: &Self) -> Option<PathBuf> {
        let differs = |one: &Self, other: &Self| {
            let is_same = |file: &Surveyed| other.get(&file.path, 0).is_some_and(|other| other.stamp == file.stamp);
            let path = &one.ordinary().find(|file| !is_same(file))?.path;
            Some(Path::new(OsStr::from_bytes(path)).to_owned())
        };
        differs(self, before).or_else(|| differs(before, self))
    }

    /// Classifies the open files by comparing them with the files of the newest version.
    ///
    /// A checkpoint is being written if an open file was closed and longer in that version, or if all open files are
    /// new and that version had only closed ones. Neither a database nor a new log is a checkpoint.
    pub fn open(&self, newest: &Self) -> Open {
        let open = || self.files.iter().filter(|file| file.used.is_open());
        if open().next().is_none() {
            return Open::Nothing;
        }
        let inodes = LazyCell::new(|| self.files.iter().map(|file| file.stamp.inode).collect::<HashSet<Inode>>());
        // If the earlier file now has another name, it was rotated and not overwritten.
        let earlier = |file: &Surveyed| {
            newest
                .get(&file.path, 0)
                .filter(|was| was.stamp.inode == file.stamp.inode || !inodes.contains(&was.stamp.inode))
        };
        let is_rewritten = open().any(|file| {
            let is_shorter = |was: &Arc<Surveyed>| !was.used.is_open() && was.stamp.size > file.stamp.size;
            file.may_be_checkpoint() && earlier(file).is_some_and(is_shorter)
        });
        let was_closed = !newest.files.is_empty() && newest.files.iter().all(|file| !file.used.is_open());
        let are_new = open().all(|file| {
            let is_log = file.used.writer == WritingProcess::Program { appends: true };
            file.may_be_checkpoint() && !is_log && newest.search(&file.path).is_err()
        });
        if is_rewritten || was_closed && are_new { Open::Checkpoint } else { Open::Files }
    }

    /// Returns the relative path, the stamp and the writer of each file.
    pub(super) fn files(&self) -> impl Iterator<Item = (&[u8], FileStamp, WritingProcess)> {
        self.files.iter().map(|file| (&*file.path, file.stamp, file.used.writer))
    }

    fn ordinary(&self) -> impl Iterator<Item = &Arc<Surveyed>> {
        self.files.iter().filter(|file| !file.is_sqlite)
    }
}

impl Surveyed {
    fn is_idle(&self) -> bool {
        !self.used.is_open() && !self.is_sqlite
    }

    fn may_be_checkpoint(&self) -> bool {
        !self.is_sqlite && self.used.writer != WritingProcess::Hidden
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses files of the form `NAME:INODE:SIZE`, followed by `:w` if open, or `:a` if open for appending.
    fn survey(files: &str) -> Survey {
        let source = Source { path: "/state".into(), kind: Kind::Tree, selection: Default::default() };
        let mut survey = Survey::default();
        for file in files.split_whitespace() {
            let parts: Vec<&str> = file.split(':').collect();
            let (inode, size) = ((0, parts[1].parse().unwrap()), parts[2].parse().unwrap());
            let stamp = FileStamp { inode, size, modified: (0, 0), changed: Duration::ZERO };
            let writer =
                parts.get(3).map_or(WritingProcess::None, |mode| WritingProcess::Program { appends: *mode == "a" });
            let used = Use { writer, ..Use::CLOSED };
            survey.add(&source, &Survey::default(), parts[0].as_bytes(), (stamp, used, parts[0].ends_with(".db")));
        }
        survey
    }

    #[test]
    fn checkpoint_is_told_from_files_in_use() {
        for (newest, now, expected) in [
            ("model:1:9", "model:1:3", Open::Nothing),
            ("model:1:9", "model:1:3:w", Open::Checkpoint),
            ("model:1:9", "model:2:3:a", Open::Checkpoint),
            ("log:2:5:a model:1:9", "log:2:6:a model:1:3:w", Open::Checkpoint),
            ("step1:1:9", "step1:1:9 step2:2:3:w", Open::Checkpoint),
            ("", "data:1:3:w", Open::Files),
            ("data:1:9", "data:1:9:w", Open::Files),
            ("data:1:9:w", "data:1:3:w", Open::Files),
            ("one:1:9:w", "one:1:9 two:2:3:w", Open::Files),
            ("lock:1:0", "lock:1:0:w new:2:3:w", Open::Files),
            ("config:1:9", "config:1:9 log:2:3:a", Open::Files),
            ("LOG:1:9 lock:3:0", "LOG:2:3:w LOG.old:1:9 lock:3:0:w", Open::Files),
            ("a.db:1:9 a.db-wal:2:9", "a.db:1:3:w a.db-wal:2:3:w", Open::Files),
            ("config:1:9", "a.db:2:3:w config:1:9", Open::Files),
        ] {
            assert_eq!(survey(now).open(&survey(newest)), expected, "{now} after {newest}");
        }
    }

    #[test]
    fn databases_count_neither_as_open_nor_as_changed() {
        let (before, now) = (survey("a.db:1:1:w notes:2:5"), survey("a.db:1:2:w a.db-wal:3:1:w notes:2:5"));
        assert_eq!((now.writer(), now.changed_since(&before)), (machine::Writer::None, None));
        assert!(now.has_database() && !now.has_only_databases());
        assert_eq!(survey("a.db:1:1:w").changed_since(&before), Some("notes".into()));
    }
}
