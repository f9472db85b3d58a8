//! The layout of a data directory, its lock and its identity file.
//!
//! Besides the files listed in the parent module, there are `lock` (held by the running daemon) and the directories
//! `log/` and `catalogue/`. Other components own those two. They are created here so that all directories are created
//! and fsynced in one place.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;

use super::real::RealFileSystem;
use super::small::{Deferred, Unsynced};
use super::stack::{Notes, Registry};
use super::system::{FileSystem, NewFile};
use super::{is_unreadable, plain};
#[cfg(all(feature = "crash-points", debug_assertions))]
use crate::crash::of_file;
use crate::crash_point;
use crate::id::{CopyId, Incarnation};

/// Name of the spool file that holds the node's incarnation as text, without a newline.
///
/// A local client compares it with the incarnation that the node reports, to confirm that the spool belongs to that
/// node.
pub const SPOOL_MARK: &str = ".node";

/// Extension of the file with a copy's bytes.
pub(super) const SEG: &str = "seg";
/// Extension of a published block table.
pub(super) const TOC: &str = "toc";
/// Extension of a block table that is being written.
pub(super) const DRAFT: &str = "toc.tmp";

/// Name of the directory that holds the state of former clusters.
pub const FORMER: &str = "former";

const FOLDERS: [&str; 6] = ["catalogue", "log", "quarantine", "segments", "snapshots", "spool"];

/// A node's data directory. It uses the real file system unless it was created with [`Disk::over`].
#[derive(Debug)]
pub struct Disk {
    dir: PathBuf,
    pub(super) files: Arc<dyn FileSystem>,
    /// Counter for the names of `.toc` drafts, so that concurrent drafts for one copy do not share a file.
    drafts: AtomicU64,
    pub(super) deferred: Deferred,
    pub(super) unsynced: Unsynced,
    pub(super) registry: Registry,
    pub(super) notes: Notes,
    /// The locks of [`Disk::lock_copy`]. Copies share one if a random byte of their ids is equal.
    copy_locks: [Mutex<()>; 256],
}

impl Disk {
    /// Creates the directories durably and writes `mark` into the spool. Existing contents are kept.
    pub fn create(dir: &Path, mark: Incarnation) -> io::Result<Self> {
        let disk = Self::new(dir);
        disk.make_root(dir)?;
        disk.folders().try_for_each(|folder| make_folder(&folder))?;
        // Create all before syncing any, so that the first fsync commits them together.
        disk.folders().try_for_each(|folder| disk.sync_folder(&folder))?;
        disk.sync_folder(dir)?;
        // Applications can write to the spool, so anything under the marker's name is replaced without being opened.
        let path = disk.spool().join(SPOOL_MARK);
        let text = mark.to_string();
        let draft = path.with_extension("tmp");
        move_directory_aside(&path)?;
        move_directory_aside(&draft)?;
        disk.replace(&path, &draft, |file| file.append(text.as_bytes()))?;
        Ok(disk)
    }

    /// Opens a data directory that [`Disk::create`] made. Fails with `NotFound` if a part is missing, `InvalidInput`
    /// if a file is not a regular file, and `CrossesDevices` if `segments/` and `quarantine/` are on different file
    /// systems.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let disk = Self::new(dir);
        for folder in disk.folders() {
            match fs::metadata(&folder) {
                Ok(found) if found.is_dir() => {}
                Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    return Err(at(&folder)(error));
                }
                _ => {
                    let text = format!("{} is missing: this is not a complete data directory", folder.display());
                    return Err(io::Error::new(ErrorKind::NotFound, text));
                }
            }
        }
        plain::check(dir)?;
        plain::check_together(&dir.join("segments"), &disk.quarantine_folder())?;
        Ok(disk)
    }

    /// Opens a data directory without validating it, for a check that reports its problems.
    pub fn unchecked(dir: &Path) -> Self {
        Self::new(dir)
    }

    /// Opens a data directory on another file system, where all directories must already exist.
    pub fn over(files: Arc<dyn FileSystem>, dir: &Path) -> Self {
        let (deferred, unsynced) = (Deferred::default(), Unsynced::default());
        let (registry, copy_locks) = (Registry::default(), [const { Mutex::new(()) }; 256]);
        Self {
            dir: dir.to_path_buf(),
            files,
            drafts: AtomicU64::new(0),
            deferred,
            unsynced,
            registry,
            notes: Notes::default(),
            copy_locks,
        }
    }

    /// Keeps other threads from replacing or removing a copy's `.toc`, and so from changing the copy's form.
    pub(super) fn lock_copy(&self, copy: CopyId) -> Option<MutexGuard<'_, ()>> {
        let [.., random, _] = *copy.0.as_bytes();
        self.copy_locks.get(usize::from(random)).map(|lock| lock.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the path of the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the spool, where applications write.
    pub fn spool(&self) -> PathBuf {
        self.dir.join("spool")
    }

    /// Locks the data directory exclusively until the returned file is dropped. Fails with `WouldBlock` if a daemon
    /// holds the lock, and with `ResourceBusy` if readers do.
    pub fn lock(&self) -> io::Result<File> {
        let path = self.lock_file();
        let file = plain::open_or_create(&path)?;
        match take_lock(&file, &path, FlockOperation::NonBlockingLockExclusive) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                take_lock(&file, &path, FlockOperation::NonBlockingLockShared)?;
                let text = format!("{}: another process is reading this data directory", path.display());
                Err(io::Error::new(ErrorKind::ResourceBusy, text))
            }
            locked => locked.map(|()| file),
        }
    }

    /// Takes a shared lock for read-only access. Returns `None` on a read-only file system without a lock file, where
    /// no daemon can run.
    pub fn lock_to_read(&self) -> io::Result<Option<File>> {
        let path = self.lock_file();
        let opened = match plain::open_or_create(&path) {
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => plain::open(&path, OFlags::RDONLY),
            opened => opened,
        };
        match opened {
            Ok(file) => take_lock(&file, &path, FlockOperation::NonBlockingLockShared).map(|()| Some(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn lock_file(&self) -> PathBuf {
        self.dir.join("lock")
    }

    /// Returns the text of `node.toml`, or `None` if the node has no identity.
    pub fn read_identity(&self) -> io::Result<Option<String>> {
        let path = self.identity();
        match self.read_text(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    /// Writes `node.toml` durably. An identity is permanent: fails with `AlreadyExists` if a different one exists.
    pub fn write_identity(&self, text: &str) -> io::Result<()> {
        let path = self.identity();
        match self.read_identity()? {
            None => self.replace(&path, &path.with_extension("tmp"), |file| file.append(text.as_bytes())),
            // The attempt that wrote the file may have crashed before it synced the directory.
            Some(old) if old == text => self.sync_folder(&self.dir),
            Some(_) => {
                let text = format!("{}: the data directory already has a different identity", path.display());
                Err(io::Error::new(ErrorKind::AlreadyExists, text))
            }
        }
    }

    /// Durably replaces `node.toml` with the same identity in another version of the file format.
    pub fn rewrite_identity(&self, text: &str) -> io::Result<()> {
        if self.read_identity()?.as_deref() == Some(text) {
            return Ok(());
        }
        let path = self.identity();
        self.replace(&path, &path.with_extension("tmp"), |file| file.append(text.as_bytes()))
    }

    /// Reads a small text file in the data directory.
    pub(super) fn read_text(&self, path: &Path) -> io::Result<String> {
        self.files.read(path, plain::TEXT_BYTES_MAX + 1).and_then(plain::text).map_err(at(path))
    }

    /// Returns whether `path` exists. An unreadable entry counts as existing.
    pub(super) fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.files.exists(path) {
            Err(error) if is_unreadable(&error) => Ok(true),
            found => found.map_err(at(path)),
        }
    }

    /// Returns whether the entry for `path` is unreadable. Such an entry cannot be moved or removed until the file
    /// system is repaired, and it does no harm.
    pub(super) fn is_lost(&self, path: &Path) -> bool {
        self.files.size(path).is_err_and(|error| is_unreadable(&error))
    }

    /// Removes a file and returns whether it was removed.
    pub(super) fn remove(&self, path: &Path) -> io::Result<bool> {
        match self.files.remove(path) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(_) if self.is_lost(path) => Ok(false),
            Err(error) => Err(at(path)(error)),
        }
    }

    /// Makes the entries of a directory durable.
    pub(super) fn sync_folder(&self, path: &Path) -> io::Result<()> {
        self.files.sync_folder(path).map_err(at(path))
    }

    /// Replaces `path` atomically and durably. `draft` must be in the same directory.
    pub(super) fn replace(
        &self,
        path: &Path,
        draft: &Path,
        fill: impl FnOnce(&mut dyn NewFile) -> io::Result<()>,
    ) -> io::Result<()> {
        self.remove(draft)?;
        crash_point!(&of_file(path, "draft"));
        let filled = self.files.draft(draft).and_then(|mut file| {
            fill(file.as_mut())?;
            crash_point!(&of_file(path, "filled"));
            file.sync()
        });
        crash_point!(&of_file(path, "synced"));
        if let Err(error) = filled.and_then(|()| self.files.rename(draft, path)) {
            // Free the draft's space, as the disk may be full. If this fails, the next start removes the draft.
            let _ = self.remove(draft);
            return Err(at(path)(error));
        }
        crash_point!(&of_file(path, "renamed"));
        self.sync_folder(parent(path))?;
        crash_point!(&of_file(path, "durable"));
        Ok(())
    }

    /// Durably creates the data directory and any missing parents.
    fn make_root(&self, dir: &Path) -> io::Result<()> {
        let above = parent(dir);
        match fs::create_dir(dir) {
            Ok(()) => self.sync_folder(above),
            Err(error) if error.kind() == ErrorKind::NotFound && above != dir => {
                self.make_root(above)?;
                make_folder(dir)?;
                self.sync_folder(above)
            }
            // An earlier attempt may have crashed before the fsync. If someone else created the directory, its parent
            // may be unreadable to this process.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => match self.sync_folder(above) {
                Err(error) if error.kind() != ErrorKind::PermissionDenied => Err(error),
                _ => Ok(()),
            },
            Err(error) => Err(at(dir)(error)),
        }
    }

    fn new(dir: &Path) -> Self {
        Self::over(Arc::new(RealFileSystem), dir)
    }

    fn identity(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    fn folders(&self) -> impl Iterator<Item = PathBuf> {
        FOLDERS.iter().map(|name| self.dir.join(name)).chain(self.shards())
    }

    /// Returns the 256 directories that hold copies.
    pub(super) fn shards(&self) -> impl Iterator<Item = PathBuf> {
        (0..=u8::MAX).map(|number| self.numbered_shard(number))
    }

    /// Returns the directory of a copy. It is chosen by the id's last byte, because the first bytes are a timestamp.
    pub(super) fn shard(&self, copy: CopyId) -> PathBuf {
        let [.., last] = *copy.0.as_bytes();
        self.numbered_shard(last)
    }

    fn numbered_shard(&self, number: u8) -> PathBuf {
        self.segments().join(format!("{number:02x}"))
    }

    pub(super) fn segments(&self) -> PathBuf {
        self.dir.join("segments")
    }

    /// Makes the entries of these copies' directories durable.
    pub(super) fn sync_shards(&self, copies: &[CopyId]) -> io::Result<()> {
        let shards: BTreeSet<PathBuf> = copies.iter().map(|copy| self.shard(*copy)).collect();
        shards.iter().try_for_each(|shard| self.sync_folder(shard))
    }

    /// Returns the path of a plain copy's bytes.
    pub fn seg(&self, copy: CopyId) -> PathBuf {
        self.shard(copy).join(format!("{copy}.{SEG}"))
    }

    /// Returns the path of a copy's `.toc`.
    pub fn toc(&self, copy: CopyId) -> PathBuf {
        self.shard(copy).join(format!("{copy}.{TOC}"))
    }

    /// Returns a new path for a draft of a copy's `.toc`.
    pub(super) fn draft(&self, copy: CopyId) -> PathBuf {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        self.shard(copy).join(format!("{copy}.{number}.{DRAFT}"))
    }

    /// Returns the directory for copies that failed verification.
    pub fn quarantine_folder(&self) -> PathBuf {
        self.dir.join("quarantine")
    }

    /// Returns the path in quarantine of a copy's file with the extension `part`.
    pub(super) fn in_quarantine(&self, copy: CopyId, part: &str) -> PathBuf {
        self.quarantine_folder().join(format!("{copy}.{part}"))
    }

    pub(super) fn snapshots(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    /// Returns the path of the snapshot of the replicated state.
    pub fn snapshot(&self) -> PathBuf {
        self.snapshots().join("state")
    }

    /// Returns the path of a snapshot that is being written.
    pub(super) fn snapshot_draft(&self) -> PathBuf {
        self.snapshot().with_extension("tmp")
    }

    /// Removes an unfinished snapshot, because the log may need its space to open. Call it only before any writes.
    pub fn drop_snapshot_draft(&self) -> io::Result<bool> {
        self.remove(&self.snapshot_draft())
    }

    /// Returns whether the state of a former cluster was set aside here. If so, there may be copies that no state
    /// knows.
    pub fn has_former(&self) -> io::Result<bool> {
        self.exists(&self.dir.join(FORMER))
    }
}

/// Adds the path to an error. Maps an exceeded quota to `StorageFull` and a shortage of descriptors to
/// `ResourceBusy`.
pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        let no_descriptor = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
        let kind = match error.kind() {
            _ if error.raw_os_error().is_some_and(|code| no_descriptor.contains(&code)) => ErrorKind::ResourceBusy,
            ErrorKind::QuotaExceeded => ErrorKind::StorageFull,
            kind => kind,
        };
        io::Error::new(kind, format!("{}: {error}", path.display()))
    }
}

/// Takes a lock that is held as long as the file is open.
fn take_lock(file: &File, path: &Path, how: FlockOperation) -> io::Result<()> {
    match rustix::fs::flock(file, how) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => {
            let text = format!("{}: another daemon is running in this data directory", path.display());
            Err(io::Error::new(ErrorKind::WouldBlock, text))
        }
        Err(error) => Err(at(path)(error.into())),
    }
}

/// Renames a directory at `path`, which a file cannot replace. Its contents may be another user's, so they are kept.
fn move_directory_aside(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        // The inode number makes the new name unique.
        Ok(found) if found.is_dir() => {
            fs::rename(path, path.with_file_name(format!("misplaced-{}", found.ino()))).map_err(at(path))
        }
        _ => Ok(()),
    }
}

fn make_folder(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(at(path)(error)),
        _ => Ok(()),
    }
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(above) if above == Path::new("") => Path::new("."),
        Some(above) => above,
        None => path,
    }
}
