//! Keeps the excluded entries of the state while the agent replaces it, and informs the user.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client_files::excluded::{Excluded, Occasion};
use cairn_client_files::{replaced, torn};
use cairn_client_protocol::fault::{Cause, FileFault};

use crate::state::StatePath;

/// The carrier of one state's excluded entries. Its methods block.
#[derive(Clone)]
pub(crate) struct Carrier {
    state: StatePath,
    excluded: Excluded,
    /// Whether the entries were mentioned since the command's last start. A standby carries them over each load.
    has_reported: Arc<AtomicBool>,
}

impl Carrier {
    pub(crate) fn new(state: &StatePath) -> Self {
        let excluded = Excluded::new(state.path(), state.selection());
        Self { state: state.clone(), excluded, has_reported: Arc::default() }
    }

    /// Takes the entries out of a state that is about to be replaced. If that fails, the whole state becomes a protected
    /// copy, whose path is returned.
    pub(crate) fn take_out(&self) -> Result<Option<PathBuf>, FileFault> {
        let path = self.state.path();
        let taken = self.excluded.find().and_then(|groups| match groups.is_empty() {
            true => Ok(()),
            false => self.excluded.take_out(&groups),
        });
        let Err(error) = taken else { return Ok(None) };
        let aside = replaced::keep_aside(path)?;
        if let Some(aside) = &aside {
            let (path, why, aside) = (path.display(), Cause(&error), aside.display());
            tracing::warn!("cannot carry the excluded entries of {path} over: {why}; they stay in {aside}");
        }
        Ok(aside)
    }

    /// Returns the entries after a load. They keep waiting while the state is missing or incomplete, because they must not
    /// be taken for the state.
    pub(crate) fn end_load(&self, occasion: Occasion) {
        if !self.state.is_blank() && !torn::is_marked(self.state.path()) {
            self.put_back(occasion);
        }
    }

    /// Returns all entries before the command starts. Those without a place become a protected copy, whose path is
    /// returned.
    pub(crate) fn begin_run(&self) -> Result<Option<PathBuf>, FileFault> {
        self.put_back(Occasion::Start);
        self.has_reported.store(false, Ordering::Relaxed);
        let aside = self.excluded.keep_rest()?;
        if let Some(aside) = &aside {
            let (path, aside) = (self.state.path().display(), aside.display());
            tracing::warn!("{path} has no place for some of its excluded entries: moved them to {aside}");
        }
        Ok(aside)
    }

    fn put_back(&self, occasion: Occasion) {
        let path = self.state.path().display();
        match self.excluded.put_back(occasion).as_deref() {
            Ok([first, others @ ..]) if !self.has_reported.swap(true, Ordering::Relaxed) => {
                let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
                tracing::warn!(
                    "carried the excluded entry {}{more} over to the new state at {path}",
                    first.display()
                );
            }
            Ok(_) => {}
            Err(error) => tracing::warn!("cannot move the excluded entries back into {path}: {}", Cause(error)),
        }
    }
}
