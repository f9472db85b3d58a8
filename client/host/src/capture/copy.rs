//! Copies the state into the local node's spool without a cut, ready to be saved.
//!
//! - A file is cloned or copied.
//! - The selected entries of a directory become a tar stream.
//! - An SQLite database, on its own or anywhere in the directory, becomes a snapshot with all transactions committed
//!   before it. Its sidecar files are omitted. A database gets here only if no cut could be taken.
//!
//! The copy fails if any other file changes meanwhile, and before it begins if it does not fit.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use cairn_client_agent::machine::Writer;
use cairn_client_cut::{Handles, Source, Survey};
use cairn_client_files::BUFFER_BYTES;
use cairn_client_files::room::Reserve;
use cairn_client_files::source::SourceFile;
use cairn_client_files::sqlite::is_database;
use cairn_client_files::tree::{Selection, describe_file, pack_with};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::spool::{Spool, SpoolFile};
use cairn_store::segment::Kind;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::sqlite::attached::lock_together;
use super::staged::{Content, Staged};

/// Copies the state at `path` into the spool. Dropping the future removes the copy and kills any helper process.
/// Unless `may_be_open`, it fails if a process has a file other than a database open for writing.
pub(crate) async fn stage(
    spool: &Spool,
    reserve: Reserve,
    path: &Path,
    selection: &Selection,
    may_be_open: bool,
) -> Result<Staged, Fault> {
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let stager =
        Stager { spool: spool.clone(), reserve, selection: selection.clone(), runtime: Handle::current(), stop };
    let path = path.to_owned();
    let staged = spawn_blocking(move || stager.stage(&path, may_be_open)).await;
    staged.unwrap_or_else(|error| Err(FileFault::other(format!("cannot copy the state: {error}")).into()))
}

struct Stager {
    spool: Spool,
    reserve: Reserve,
    selection: Selection,
    runtime: Handle,
    /// Cancelled when the copy is no longer needed.
    stop: CancellationToken,
}

impl Stager {
    fn stage(&self, path: &Path, may_be_open: bool) -> Result<Staged, Fault> {
        let there = fs::symlink_metadata(path).map_err(|error| FileFault::new("read", path, &error))?;
        let kind = if there.is_dir() { Kind::Tree } else { Kind::File };
        let source = Source { path: path.into(), kind, selection: self.selection.clone() };
        source.check_size()?;
        let survey = || Survey::of(&source, &Handles::of(&[]));
        let before = survey();
        if before.is_partial() {
            source.check_levels()?;
        }
        if there.is_dir() || before.has_database() {
            self.check_room(&source)?;
        }
        let hashes = before.hash_mapped(&source);
        let staged = if there.is_dir() { self.folder(path, before.has_database()) } else { self.file(path) }?;
        let after = survey();
        let is_open = !may_be_open && [&before, &after].iter().any(|survey| survey.writer() == Writer::Open);
        // Packing accepts a file that grew, but the files after it may then refer to bytes that were left out. A single
        // file that was replaced by a rename is consistent, whether the old or the new one was copied.
        let changed = after.changed_since(&before).filter(|_| there.is_dir()).map(|file| path.join(file));
        let mapped = || {
            before.hash_mapped(&source).into_iter().zip(hashes).find(|(now, was)| now != was).map(|(now, _)| now.0)
        };
        let Some(changed) = changed.or_else(mapped).or(is_open.then(|| path.into())) else { return Ok(staged) };
        let message = format!("{} changed while it was saved", changed.display());
        Err(FileFault::other(message).hint("wait: the state is saved once no process writes to it").into())
    }

    /// Checks that the data of the state fits into the spool. Another single file is checked only if it cannot be cloned.
    fn check_room(&self, source: &Source) -> Result<(), FileFault> {
        let check =
            |spool: File| self.reserve.check(&spool, source.data_above(self.reserve.room(&spool)?).unwrap_or(0));
        let dir = self.spool.dir();
        File::open(dir).and_then(check).map_err(|error| FileFault::new("write to", dir, &error))
    }

    fn file(&self, path: &Path) -> Result<Staged, Fault> {
        let source = SourceFile::open_no_follow(path)?.leaving(self.reserve);
        let mut warnings = Vec::new();
        let attributes = Some(describe_file(source.file(), path, &mut warnings)?);
        if let Some(snapshot) = self.snapshot(path, source.file())? {
            return Staged::new(snapshot, Kind::File, attributes, warnings);
        }
        let spooled = self.spool.copy(&source, &mut |_| self.check_cancelled())?;
        Ok(Staged::whole(Content::Spooled(spooled), source.size(), Kind::File, attributes, warnings))
    }

    fn folder(&self, path: &Path, has_database: bool) -> Result<Staged, Fault> {
        let locked = if has_database { lock_together(path, &self.selection)? } else { Vec::new() };
        // These snapshots come first, because commits wait for them.
        let taken =
            locked.into_iter().map(|(path, file)| self.snapshot(&path, &file).map(|snapshot| (path, snapshot)));
        let mut taken = taken.collect::<Result<HashMap<_, _>, _>>()?;
        let target = self.spool.writer()?;
        let mut snapshot = |path: &Path, file: &File| {
            let snapshot = taken.remove(path).map_or_else(|| self.snapshot(path, file), Ok)?;
            let Some(snapshot) = snapshot else { return Ok(None) };
            // The snapshot's file is unlinked when this closure returns; the open descriptor keeps it readable.
            let opened = snapshot.file().try_clone();
            Ok(Some(opened.map_err(|error| FileFault::new("read", snapshot.path(), &error))?))
        };
        let mut checked = 0;
        let report = &mut |written: u64| {
            // The program may take the room meanwhile.
            if written >= checked {
                self.reserve.check(target.file(), 1)?;
                checked = written + BUFFER_BYTES as u64;
            }
            self.check_cancelled()
        };
        let warnings = pack_with(path, &self.selection, target.file(), target.path(), report, &mut snapshot)?;
        Staged::new(target, Kind::Tree, None, warnings)
    }

    /// Takes a snapshot, if the file is a database.
    fn snapshot(&self, path: &Path, file: &File) -> Result<Option<SpoolFile>, Fault> {
        if !is_database(path, file) {
            return Ok(None);
        }
        let target = self.spool.writer()?;
        let taken = self.stop.run_until_cancelled(super::sqlite::snapshot(path, file, target.path()));
        let taken = self.runtime.block_on(taken);
        let stopped = || FileFault::other("the snapshot is no longer needed");
        Ok(taken.ok_or_else(stopped)??.then_some(target))
    }

    /// Returns an error once the copy is cancelled, which aborts it.
    fn check_cancelled(&self) -> io::Result<()> {
        if self.stop.is_cancelled() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
