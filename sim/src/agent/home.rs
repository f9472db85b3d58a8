//! The state file on a machine's disk, and the mark beside it.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use cairn_client_agent::machine::{Lineage, Mark, Print};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::digest::Digest;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::MemDisk;
use crate::files::Files;

const FOLDER: &str = "home";
pub(super) const STATE: &str = "home/state";
/// Temporary file that is renamed to `STATE`.
const DRAFT: &str = "home/state.new";
/// Where an agent moves a state that it replaces.
const ASIDE: &str = "home/state.replaced";
const MARK: &str = "home/.state.cairn";
/// Temporary file that is renamed to `MARK`.
const MARK_DRAFT: &str = "home/.state.cairn-new";
const LINEAGE: &str = "home/.state.cairn-lineage";
const VOLATILE: &str = "home/.state.cairn-volatile";
/// Timestamp granularity: a second write within this time may leave the modification time unchanged.
const TICK: Duration = Duration::from_millis(50);

/// The directory that contains the state.
pub(super) struct Home {
    disk: MemDisk,
    /// Stands in for the inode number: incremented whenever the file is replaced.
    file: Cell<u64>,
    /// Number of changes to the state.
    changes: Cell<u64>,
    changed_at: Cell<Duration>,
    writers: Rc<Cell<u32>>,
}

/// A copy of that directory.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub(super) state: Option<Vec<u8>>,
    pub(super) mark: Option<Mark>,
    pub(super) lineage: Option<Lineage>,
    pub(super) is_volatile: bool,
}

/// A process's write handle to the state file.
pub(super) struct Open(Rc<Cell<u32>>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.set(self.0.get().saturating_sub(1));
    }
}

impl Home {
    pub(super) fn new(disk: MemDisk) -> Self {
        Self {
            disk,
            file: Cell::default(),
            changes: Cell::default(),
            changed_at: Cell::default(),
            writers: Rc::default(),
        }
    }

    /// Records a boot. A power failure may have changed every file.
    pub(super) fn reboot(&self) {
        self.changed(Duration::ZERO, true);
        self.writers.set(0);
    }

    fn changed(&self, now: Duration, renamed: bool) {
        self.file.set(self.file.get() + u64::from(renamed));
        self.changes.set(self.changes.get() + 1);
        self.changed_at.set(now);
    }

    /// Returns the bytes of the state, or `None` if there is no state.
    pub(super) fn read(&self) -> Option<Vec<u8>> {
        self.disk.with_files(|files| files.open(STATE)).ok().map(|file| file.with(<[u8]>::to_vec))
    }

    /// Returns the [`Print`] of the state, or `None` if there is no state.
    pub(super) fn stat(&self, now: Duration) -> Option<Print> {
        let there = self.disk.with_files(|files| files.exists(STATE));
        let sure = self.changed_at.get() + TICK < now;
        there.then(|| Print { file: self.file.get(), content: self.changes.get(), sure })
    }

    /// Returns the digest of the state.
    pub(super) fn digest(&self) -> Option<Digest> {
        self.read().map(|bytes| Digest::of(&bytes))
    }

    /// Whether a process has the state open for writing.
    pub(super) fn is_open(&self) -> bool {
        self.writers.get() > 0
    }

    /// Opens the state for writing, as a process does.
    pub(super) fn open(&self) -> Open {
        self.writers.set(self.writers.get() + 1);
        Open(self.writers.clone())
    }

    /// Appends to the state in place, as an application does.
    pub(super) fn append(&self, now: Duration, bytes: &[u8], synced: bool) -> io::Result<()> {
        self.disk.with_files(|files| {
            if !files.exists(STATE) {
                files.create(STATE, 0)?;
            }
            add(files, STATE, bytes, synced)
        })?;
        self.changed(now, false);
        Ok(())
    }

    /// Atomically replaces the state.
    pub(super) fn replace(&self, now: Duration, bytes: &[u8], synced: bool) -> io::Result<()> {
        self.disk.with_files(|files| put(files, DRAFT, STATE, bytes, synced))?;
        self.changed(now, true);
        Ok(())
    }

    /// Writes a version to the path durably, as an agent does.
    pub(super) fn deliver(&self, now: Duration, bytes: &[u8]) -> Result<(), Fault> {
        self.replace(now, bytes, true).map_err(|error| fault("write", STATE, &error))
    }

    /// Syncs the state, whether or not the application already has.
    pub(super) fn sync(&self) {
        self.disk.with_files(|files| {
            if let Ok(file) = files.open(STATE) {
                file.sync();
                files.sync_folder(FOLDER);
            }
        });
    }

    /// Marks the state durably as volatile.
    pub(super) fn set_volatile(&self) -> Result<(), Fault> {
        let written = self.disk.with_files(|files| put(files, MARK_DRAFT, VOLATILE, &[], true));
        written.map_err(|error| fault("write", VOLATILE, &error))
    }

    /// Syncs the state, and removes that marker.
    pub(super) fn end_volatile(&self) {
        self.sync();
        self.disk.with_files(|files| files.remove(VOLATILE));
    }

    pub(super) fn is_volatile(&self) -> bool {
        self.disk.with_files(|files| files.exists(VOLATILE))
    }

    /// Moves the state aside, and returns its new path.
    pub(super) fn put_aside(&self, now: Duration) -> Option<PathBuf> {
        self.disk.with_files(|files| files.rename(STATE, ASIDE)).ok()?;
        self.changed(now, true);
        Some(ASIDE.into())
    }

    pub(super) fn backup(&self) -> Backup {
        Backup {
            state: self.read(),
            mark: self.read_mark(),
            lineage: self.read_lineage(),
            is_volatile: self.is_volatile(),
        }
    }

    /// Replaces the files durably. The machine must be off.
    pub(super) fn restore(&self, backup: &Backup) -> io::Result<()> {
        let mark = backup.mark.as_ref().map(serde_json::to_vec).transpose()?;
        let lineage = backup.lineage.as_ref().map(serde_json::to_vec).transpose()?;
        let contents = [
            (STATE, backup.state.clone()),
            (MARK, mark),
            (LINEAGE, lineage),
            (VOLATILE, backup.is_volatile.then(Vec::new)),
        ];
        self.disk.with_files(|files| {
            for (path, bytes) in contents {
                files.remove(path);
                bytes.map(|bytes| put(files, DRAFT, path, &bytes, true)).transpose()?;
            }
            files.sync_folder(FOLDER);
            Ok(())
        })
    }

    /// Reads the mark. A corrupt mark counts as missing.
    pub(super) fn read_mark(&self) -> Option<Mark> {
        self.read_json(MARK)
    }

    /// Writes the mark durably.
    pub(super) fn write_mark(&self, mark: &Mark) -> Result<(), Fault> {
        self.write_json(MARK, mark)
    }

    /// Reads the record that `--to` keeps beside the mark.
    pub(super) fn read_lineage(&self) -> Option<Lineage> {
        self.read_json(LINEAGE)
    }

    /// Writes that record durably.
    pub(super) fn write_lineage(&self, lineage: &Lineage) -> Result<(), Fault> {
        self.write_json(LINEAGE, lineage)
    }

    fn read_json<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        let file = self.disk.with_files(|files| files.open(path)).ok()?;
        file.with(|bytes| serde_json::from_slice(bytes).ok())
    }

    fn write_json(&self, path: &str, value: &impl Serialize) -> Result<(), Fault> {
        let written = serde_json::to_vec(value)
            .map_err(io::Error::from)
            .and_then(|text| self.disk.with_files(|files| put(files, MARK_DRAFT, path, &text, true)));
        written.map_err(|error| fault("write", path, &error))
    }
}

/// Writes a temporary file and renames it to `path`. Common file systems flush a file's data before it replaces
/// another file, so only the rename can be lost.
fn put(files: &mut Files, draft: &str, path: &str, bytes: &[u8], synced: bool) -> io::Result<()> {
    files.remove(draft);
    files.create(draft, 0)?;
    let written = add(files, draft, bytes, true).and_then(|()| files.rename(draft, path));
    if written.is_err() {
        files.remove(draft);
    } else if synced {
        files.sync_folder(FOLDER);
    }
    written
}

fn add(files: &mut Files, path: &str, bytes: &[u8], synced: bool) -> io::Result<()> {
    let file = files.open(path)?;
    files.append(&file, bytes)?;
    if synced {
        file.sync();
        files.sync_folder(FOLDER);
    }
    Ok(())
}

fn fault(doing: &str, path: &str, error: &io::Error) -> Fault {
    FileFault::new(doing, Path::new(path), error).into()
}

/// Returns the fault for a full disk.
pub(super) fn full(doing: &str, path: &str) -> Fault {
    fault(doing, path, &ErrorKind::StorageFull.into())
}
