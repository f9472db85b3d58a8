//! The marker beside a [volatile](cairn_client_agent::host::StateMount::is_volatile) state.
//!
//! It is no part of the mark, because an agent continues if it cannot write the mark.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

use cairn_client_files::sync_folder_of;
use cairn_client_files::synced::VOLATILE_SUFFIX;
use cairn_client_protocol::fault::FileFault;

use super::state::StatePath;

#[derive(Clone, Debug)]
pub(super) struct VolatileMarker {
    path: PathBuf,
    state: StatePath,
}

impl VolatileMarker {
    pub(super) fn new(state: &StatePath) -> Self {
        Self { path: state.hidden(VOLATILE_SUFFIX), state: state.clone() }
    }

    pub(super) fn exists(&self) -> bool {
        let is_absent = |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::InvalidFilename);
        !fs::symlink_metadata(&self.path).is_err_and(|error| is_absent(error.kind()))
    }

    /// Creates or removes the marker durably.
    pub(super) fn set(&self, is_volatile: bool) -> Result<(), FileFault> {
        self.state.check_folder()?;
        let changed = match (is_volatile, self.exists()) {
            (true, false) => File::create_new(&self.path).and_then(|file| file.sync_all()),
            (true, true) => Ok(()),
            (false, true) => fs::remove_file(&self.path),
            (false, false) => return Ok(()),
        };
        changed.map_err(|error| FileFault::new("write", &self.path, &error))?;
        sync_folder_of(&self.path)
    }
}
