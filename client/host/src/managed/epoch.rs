//! `PATH.epoch`, the file from which the application reads its epoch. It exists while the agent is promoted.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use cairn_client_agent::machine::{Machine, Role};

/// The epoch file and its last known content.
pub(super) struct EpochFile {
    path: PathBuf,
    draft: PathBuf,
    /// The epoch last written. `Some(None)` means that the file was removed, and `None` that its content is unknown.
    written: Option<Option<u64>>,
}

impl EpochFile {
    pub(super) fn new(state: &Path) -> Self {
        let beside = |end: &str| {
            let mut path = OsString::from(state);
            path.push(end);
            PathBuf::from(path)
        };
        Self { path: beside(".epoch"), draft: beside(".epoch.new"), written: None }
    }

    /// Brings the file up to date.
    pub(super) fn update(&mut self, machine: &Machine) -> io::Result<()> {
        let wanted = match machine.role() {
            Role::Unpromoted => None,
            // The file holds 0 until the first version exists.
            Role::Promoted => {
                Some(machine.owned().filter(|(_, head)| head.is_some()).map_or(0, |(epoch, _)| epoch.0))
            }
            Role::Promoting | Role::Demoting | Role::Lost => return Ok(()),
        };
        if self.written != Some(wanted) {
            match wanted {
                Some(epoch) => self.write(epoch)?,
                None => self.remove(),
            }
            self.written = Some(wanted);
        }
        Ok(())
    }

    fn write(&self, epoch: u64) -> io::Result<()> {
        // Another process may have put a link there, which must not be followed.
        let _ = fs::remove_file(&self.draft);
        let mut file = OpenOptions::new().write(true).create_new(true).open(&self.draft)?;
        writeln!(file, "{epoch}")?;
        fs::rename(&self.draft, &self.path)
    }

    fn remove(&self) {
        let _ = fs::remove_file(&self.draft);
        let _ = fs::remove_file(&self.path);
    }
}

impl Drop for EpochFile {
    fn drop(&mut self) {
        self.remove();
    }
}
