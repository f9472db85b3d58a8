//! Copies the state into the local node's spool, ready to be saved.
//!
//! - A file is cloned or copied.
//! - The selected entries of a directory become a tar stream.
//! - An SQLite database, on its own or anywhere in the directory, becomes a snapshot with all transactions committed
//!   before it. Its sidecar files are omitted.
//!
//! If a process had any other file open for writing, the copy may contain a partial change: see [`Staged::writers`].

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client::database::{self, Databases, is_database};
use cairn_client::fault::{Fault, FileFault};
use cairn_client::source::SourceFile;
use cairn_client::spool::{Spool, SpoolFile, Spooled};
use cairn_client::tree::{Selection, describe_file, pack_with, walk_selected};
use cairn_client::writers::{self, Writers};
use cairn_store::attributes::Attributes;
use cairn_store::segment::Kind;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

/// A copy of the state in the spool.
#[derive(Debug)]
pub(super) struct Staged {
    /// The copy, for [`Source::Spooled`](cairn_client::save::Source::Spooled). It is removed on drop.
    pub(super) spooled: Spooled,
    /// Size in bytes.
    pub(super) size: u64,
    pub(super) kind: Kind,
    /// Whether a process had any of the files open for writing, before or after they were copied. Databases do not
    /// count.
    pub(super) writers: Writers,
    /// Whether the copy contains only database snapshots, which are consistent even after the application has
    /// crashed.
    pub(super) only_databases: bool,
    /// The attributes of a single file.
    pub(super) attributes: Option<Attributes>,
    /// Warnings about what is not saved.
    pub(super) warnings: Vec<String>,
}

impl Staged {
    /// Gives the copy of a single file the attributes of the file at `path`, if there is one. A snapshot command
    /// creates its output with another mode and owner than the application needs.
    pub(super) async fn with_attributes_of(mut self, path: &Path) -> Result<Self, Fault> {
        let path = path.to_owned();
        let replaced = spawn_blocking(move || {
            if let (Kind::File, Ok(original)) = (self.kind, SourceFile::open(&path)) {
                self.attributes = Some(describe_file(original.file(), &path, &mut self.warnings)?);
            }
            Ok(self)
        });
        replaced.await.unwrap_or_else(|error| Err(FileFault::other(format!("cannot read the state: {error}")).into()))
    }
}

/// Copies the state at `path` into the spool. Dropping the future removes the copy and kills any helper process.
pub(super) async fn stage(spool: &Spool, path: &Path, selection: &Selection) -> Result<Staged, Fault> {
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let stager = Stager { spool: spool.clone(), selection: selection.clone(), runtime: Handle::current(), stop };
    let path = path.to_owned();
    let staged = spawn_blocking(move || stager.stage(&path)).await;
    staged.unwrap_or_else(|error| Err(FileFault::other(format!("cannot copy the state: {error}")).into()))
}

/// Returns the paths of the rollback journal and the write-ahead log if `path` is an SQLite database, and nothing
/// otherwise. A change to the database may affect only these files.
pub(super) fn sidecars(path: &Path) -> Vec<PathBuf> {
    let source = SourceFile::open(path).ok().filter(|source| is_database(path, source.file()));
    let [journal, log, _index] = database::sidecars(path);
    source.map(|_| vec![journal, log]).unwrap_or_default()
}

/// Returns whether a process is writing the state at `path`, and whether the state contains only databases.
pub(super) async fn examine(path: &Path, selection: &Selection) -> (Writers, bool) {
    let (path, selection) = (path.to_owned(), selection.clone());
    let examined = spawn_blocking(move || match File::open(&path) {
        Ok(file) if file.metadata().is_ok_and(|there| there.is_dir()) => examine_dir(&path, &selection),
        Ok(file) if is_database(&path, &file) => (Writers::Absent, true),
        Ok(file) => (writers::of(file), false),
        Err(_) => (Writers::Unknown, false),
    });
    examined.await.unwrap_or((Writers::Unknown, false))
}

/// Returns the file in the state that changed last, or `path` itself if the state has no such file.
pub(super) async fn last_changed(path: &Path, selection: &Selection) -> PathBuf {
    let (root, selection) = (path.to_owned(), selection.clone());
    let found = spawn_blocking(move || {
        let mut last = None;
        // The result only improves a message, so an incomplete walk is enough.
        let _ = walk_selected(&root, &selection, &mut |found| {
            let path = root.join(found.relative());
            let there = if found.is_followed() { fs::metadata(&path) } else { fs::symlink_metadata(&path) };
            let there = there.ok().filter(|there| !there.is_dir());
            last = last.take().max(there.map(|there| (there.ctime(), there.ctime_nsec(), path)));
            ControlFlow::Continue(())
        });
        last
    });
    found.await.ok().flatten().map_or_else(|| path.to_owned(), |(.., path)| path)
}

struct Stager {
    spool: Spool,
    selection: Selection,
    runtime: Handle,
    /// Cancelled when the copy is no longer needed.
    stop: CancellationToken,
}

impl Stager {
    fn stage(&self, path: &Path) -> Result<Staged, Fault> {
        let there = fs::symlink_metadata(path).map_err(|error| FileFault::new("read", path, &error))?;
        if there.is_dir() { self.folder(path) } else { self.file(path) }
    }

    fn file(&self, path: &Path) -> Result<Staged, Fault> {
        let source = SourceFile::open(path)?;
        let mut warnings = Vec::new();
        let attributes = Some(describe_file(source.file(), path, &mut warnings)?);
        let (size, spooled, writers, only_databases) = match self.snapshot(path, source.file())? {
            Some(snapshot) => (size_of(&snapshot)?, snapshot.commit(), Writers::Absent, true),
            None => {
                let before = writers::of(source.file());
                let spooled = self.spool.copy(&source, &mut |_| self.check_cancelled())?;
                (source.size(), spooled, before.max(writers::of(source.file())), false)
            }
        };
        Ok(Staged { spooled, size, kind: Kind::File, writers, only_databases, attributes, warnings })
    }

    fn folder(&self, path: &Path) -> Result<Staged, Fault> {
        let (before, _) = examine_dir(path, &self.selection);
        let target = self.spool.writer()?;
        let (mut databases, mut others) = (0_u64, 0_u64);
        let mut snapshot = |path: &Path, file: &File| {
            let Some(snapshot) = self.snapshot(path, file)? else {
                others += 1;
                return Ok(None);
            };
            databases += 1;
            // The snapshot's file is unlinked when this closure returns; the open descriptor keeps it readable.
            let opened = snapshot.file().try_clone();
            Ok(Some(opened.map_err(|error| FileFault::new("read", snapshot.path(), &error))?))
        };
        let report = &mut |_| self.check_cancelled();
        let warnings = pack_with(path, &self.selection, target.file(), target.path(), report, &mut snapshot)?;
        let (size, writers) = (size_of(&target)?, before.max(examine_dir(path, &self.selection).0));
        let only_databases = databases > 0 && others == 0;
        Ok(Staged {
            spooled: target.commit_tree(),
            size,
            kind: Kind::Tree,
            writers,
            only_databases,
            attributes: None,
            warnings,
        })
    }

    /// Takes a snapshot, if the file is a database.
    #[cfg(feature = "sqlite")]
    fn snapshot(&self, path: &Path, file: &File) -> Result<Option<SpoolFile>, Fault> {
        if !is_database(path, file) {
            return Ok(None);
        }
        let target = self.spool.writer()?;
        let taken = self.stop.run_until_cancelled(super::database::snapshot(path, target.path()));
        let taken = self.runtime.block_on(taken);
        let stopped = || FileFault::other("the snapshot is no longer needed");
        Ok(taken.ok_or_else(stopped)??.then_some(target))
    }

    #[cfg(not(feature = "sqlite"))]
    fn snapshot(&self, _: &Path, _: &File) -> Result<Option<SpoolFile>, Fault> {
        Ok(None)
    }

    /// Returns an error once the copy is cancelled, which aborts it.
    fn check_cancelled(&self) -> io::Result<()> {
        if self.stop.is_cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }
}

/// Returns whether a process has a file in the directory open for writing, and whether it contains only databases.
/// Open databases are ignored, because their snapshots are always consistent.
fn examine_dir(folder: &Path, selection: &Selection) -> (Writers, bool) {
    let (mut databases, mut found, mut others) = (Databases::default(), false, false);
    let writers = writers::in_folder(folder, selection, &mut |path, file| {
        let name = path.as_os_str().as_bytes();
        if is_database(&folder.join(path), file) {
            databases.insert(name);
            found = true;
        }
        let is_database = databases.contains(name) || databases.own(name);
        others |= !is_database;
        is_database
    });
    (writers, found && !others)
}

fn size_of(file: &SpoolFile) -> Result<u64, Fault> {
    let there = file.file().metadata().map_err(|error| FileFault::new("read", file.path(), &error))?;
    Ok(there.len())
}

#[cfg(test)]
mod tests;
